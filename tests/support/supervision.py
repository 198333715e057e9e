"""Supervisors for tests: one that hides no failure, and one that causes failures."""

from __future__ import annotations

import asyncio
import errno
import random
from collections import Counter

from swarm.clock import SystemClock
from swarm.rpc.cancellation import cancelled
from swarm.supervision import Errors, Loop, Supervisor

from tests.support.waiting import until


class StrictSupervisor(Supervisor):
    """Restarts nothing."""

    def __init__(self) -> None:
        super().__init__("test", SystemClock(), random.Random(1))

    async def supervise(self, name: str, loop: Loop, *, fatal: Errors = ()) -> None:
        await loop()


class FaultySupervisor(Supervisor):
    """Can interrupt each running loop with an error."""

    def __init__(self, program: str) -> None:
        super().__init__(program, SystemClock(), random.Random(1))
        self.starts: Counter[str] = Counter()
        self.running: dict[str, asyncio.Future[None]] = {}

    async def supervise(self, name: str, loop: Loop, *, fatal: Errors = ()) -> None:
        async def interruptible() -> None:
            self.starts[name] += 1
            fault = self.running[name] = asyncio.get_running_loop().create_future()
            work = asyncio.ensure_future(loop())
            try:
                done, _ = await asyncio.wait({work, fault}, return_when=asyncio.FIRST_COMPLETED)
                (fault if fault in done else work).result()
            finally:
                del self.running[name]
                await cancelled(work)

        await super().supervise(name, interruptible, fatal=fatal)

    async def fail(self, name: str) -> set[str]:
        """Fails a loop, and waits for its restart. Returns all loops that have started meanwhile."""
        before = self.starts.copy()
        self.running[name].set_exception(OSError(errno.EIO, "Input/output error"))
        await until(lambda: self.starts[name] > before[name])
        return set(self.starts - before)
