"""Runs a LinuxDataPlane and its StandaloneNetworks in a host's namespace. Reads calls from standard input and writes their
results to standard output.

`nsenter --net=…` starts it, like the daemons of a lab. Killing it simulates a crash of the data plane.
"""

import asyncio
import base64
import contextlib
import functools
import logging
import pickle
import random
import sys
from pathlib import Path
from typing import Any

from swarm.basics.clock import SystemClock
from swarm.basics.errors import SwarmError

from agent.images.build.run.network import BuildNetworks
from agent.network import drift
from agent.network.bridge.networks import StandaloneNetworks
from agent.network.plane import LinuxDataPlane


class Drift:
    """The drift watch, as the daemon runs it."""

    def __init__(self, plane: LinuxDataPlane, run_dir: Path, resolv_conf: Path) -> None:
        self._plane = plane
        self._run_dir = run_dir
        self._builds = BuildNetworks(run_dir / "builds", resolv_conf)
        self._build = contextlib.AsyncExitStack()
        self._reports: asyncio.Queue[str] = asyncio.Queue()
        self.repaired = self._reports.get
        self.close_build = self._build.aclose
        self._repairing = asyncio.Lock()
        self.pause, self.resume = self._repairing.acquire, self._repairing.release

    @functools.cached_property
    def _changes(self) -> drift.HostChanges:
        return drift.HostChanges()

    def changes(self) -> str | None:
        return self._changes.take().name

    def start(self) -> None:
        async def repair() -> list[str]:
            async with self._repairing:
                return await self._plane.verify(repair=True, containers=False) + await self._builds.repair()

        self._watch = asyncio.create_task(
            drift.watch(self._changes, lambda _: [repair], self._reports.put_nowait, SystemClock())
        )

    async def open_build(self) -> Path:
        self._run_dir.mkdir(exist_ok=True)
        return await self._build.enter_async_context(self._builds.open(self._run_dir))


async def main(state_dir: Path, run_dir: Path, resolv_conf: Path) -> None:
    plane = LinuxDataPlane(state_dir, run_dir, resolv_conf_path=resolv_conf)
    local = StandaloneNetworks(state_dir / "engine" / "networks", plane, SystemClock(), random.Random(0))
    parts = {"": plane, "local": local, "drift": Drift(plane, run_dir, resolv_conf)}
    reader = asyncio.StreamReader(limit=64 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)

    async def call(number: int, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        try:
            part, _, name = method.rpartition(".")
            called = getattr(parts[part], name)
            found = called(*args, **kwargs)
            result: tuple[int, bool, Any] = (number, True, await found if asyncio.iscoroutine(found) else found)
            cleaned = asyncio.Event()  # the tests expect the flows to follow the call at once
            plane.after_clean_up(cleaned.set)
            await cleaned.wait()
        except Exception as error:
            logging.error("%s failed: %s", method, error, exc_info=not isinstance(error, SwarmError))
            result = (number, False, f"{type(error).__name__}: {error}")
        sys.stdout.buffer.write(base64.b64encode(pickle.dumps(result)) + b"\n")
        sys.stdout.buffer.flush()

    async with asyncio.TaskGroup() as group:
        while line := await reader.readline():
            group.create_task(call(*pickle.loads(base64.b64decode(line))))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    asyncio.run(main(*(Path(argument) for argument in sys.argv[1:4])))
