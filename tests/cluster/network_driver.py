"""Runs a LinuxDataPlane and its StandaloneNetworks in a host's namespace. Reads calls from standard input and writes their
results to standard output.

`nsenter --net=…` starts it, like the daemons of a lab. Killing it simulates a crash of the data plane.
"""

from __future__ import annotations

import asyncio
import base64
import logging
import pickle
import random
import sys
from pathlib import Path
from typing import Any

from swarm.clock import SystemClock

from agent.network.bridge.networks import StandaloneNetworks
from agent.network.plane import LinuxDataPlane


async def main(state_dir: Path, run_dir: Path, resolv_conf: Path) -> None:
    plane = LinuxDataPlane(state_dir, run_dir, resolv_conf_path=resolv_conf)
    local = StandaloneNetworks(state_dir / "engine" / "networks", plane, SystemClock(), random.Random())
    reader = asyncio.StreamReader(limit=64 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)

    async def call(number: int, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        try:
            called = getattr(local if method.startswith("local.") else plane, method.removeprefix("local."))
            found = called(*args, **kwargs)
            result: tuple[int, bool, Any] = (number, True, await found if asyncio.iscoroutine(found) else found)
        except Exception as error:
            logging.exception("%s failed", method)
            result = (number, False, f"{type(error).__name__}: {error}")
        sys.stdout.buffer.write(base64.b64encode(pickle.dumps(result)) + b"\n")
        sys.stdout.buffer.flush()

    async with asyncio.TaskGroup() as group:
        while line := await reader.readline():
            group.create_task(call(*pickle.loads(base64.b64decode(line))))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(*(Path(argument) for argument in sys.argv[1:4])))
