"""Runs the manager's offline commands, which work on its files: `init`, `recover`, `restore`, `rejoin` and `inspect`."""

import json
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument
from swarm.host.process import run
from swarm.host.python import python

from agent.node.options import Options

TIMEOUT = 300.0  # seconds to make keys on a slow host, or to read and write the whole state


async def run_offline(
    command: str, options: Options, address: str, *arguments: str | Path, stdin: str = ""
) -> dict[str, Any]:
    """Runs `command` for this host's manager at `address`. Returns its JSON output. Raises InvalidArgument,
    FailedPrecondition."""
    host = ("--state-dir", options.state, "--run-dir", options.run, "--advertise", address)
    return await _run(command, *arguments, *host, "--hostname", options.hostname, stdin=stdin)


async def inspect_snapshot(path: str) -> dict[str, Any]:
    """Checks a snapshot, and returns its summary. Raises InvalidArgument, FailedPrecondition."""
    return await _run("inspect", path)


async def _run(*words: str | Path, stdin: str = "") -> dict[str, Any]:
    done = await run(
        [*python("-m", "orchestrator.manager"), *words], timeout=TIMEOUT, check=False, stdin=stdin.encode()
    )
    if done.exit_code != 0:
        kind = InvalidArgument if done.exit_code == InvalidArgument.exit_code else FailedPrecondition
        raise kind(done.complaint.removeprefix("error: "))
    try:
        made: dict[str, Any] = json.loads(done.stdout)
    except ValueError as error:
        raise InternalError(f"the manager printed no valid result: {done.text!r}") from error
    return made
