"""Takes the options of `swarmd`, and `--volumes`. Prints a sentence for each thing that stays."""

import asyncio
import sys
from dataclasses import replace

from swarm.basics.errors import SwarmError

from agent.node.children import lock_state
from agent.node.options import Options, parse
from agent.removal import files, network, programs


async def remove(options: Options, *, volumes: bool) -> list[str]:
    with lock_state(options.state):
        await programs.stop_containers(options)
        await programs.kill_the_rest(options)
        notes = await network.remove(options.run)
        # The kernel lists mounts by their real paths.
        real = replace(options, state=options.state.resolve(), run=options.run.resolve())
        return notes + await files.remove(real, volumes=volumes)


def main(arguments: list[str]) -> None:
    options = parse([word for word in arguments if word != "--volumes"])
    try:
        notes = asyncio.run(remove(options, volumes="--volumes" in arguments))
    except (SwarmError, OSError) as error:
        sys.exit(str(error))
    sys.stdout.writelines(f"{note}\n" for note in notes)


if __name__ == "__main__":
    main(sys.argv[1:])
