"""`python -m agent.node.succession PYTHON RUN STATE` hands the host's processes to the version that PYTHON imports.

`swarm upgrade --rollback` runs this from the newer version while no `swarmd` runs.
"""

import asyncio
import sys
from pathlib import Path

from swarm.host import logs

from agent.node.children import raise_open_files
from agent.node.succession.replacement import replace_outdated

if __name__ == "__main__":
    interpreter, run, state = sys.argv[1:]
    logs.set_up()
    raise_open_files()
    asyncio.run(replace_outdated(Path(run), Path(state), interpreter))
