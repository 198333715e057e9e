"""Supervisors for tests: one that hides no failure, and one that causes failures."""

import asyncio
import errno
import random
from collections import Counter
from collections.abc import Collection
from fnmatch import fnmatchcase

from swarm.basics.clock import SystemClock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.supervision import Errors, Loop, Supervisor

from tests.support.registered_loops import registered_loops
from tests.support.waiting import until


class StrictSupervisor(Supervisor):
    """Restarts nothing."""

    def __init__(self) -> None:
        super().__init__("test", SystemClock(), random.Random(1))

    async def supervise(self, name: str, loop: Loop, *, fatal: Errors = ()) -> None:
        await loop()


class FaultySupervisor(Supervisor):
    """Can interrupt each running loop with an error. The `brief` loops soon return, so they fail at their first start."""

    def __init__(self, program: str, brief: Collection[str] = ()) -> None:
        super().__init__(program, SystemClock(), random.Random(1))
        self.starts: Counter[str] = Counter()
        self.running: dict[str, asyncio.Future[None]] = {}
        self.returned: set[str] = set()
        self._brief = set(brief)
        self._reported: list[str] = []  # a loop's name for each failure that became a problem

    async def supervise(self, name: str, loop: Loop, *, fatal: Errors = ()) -> None:
        async def interruptible() -> None:
            self.starts[name] += 1
            fault = self.running[name] = asyncio.get_running_loop().create_future()
            work = asyncio.ensure_future(loop())
            if name in self._brief and self.starts[name] == 1:
                self._interrupt(name)
            try:
                done, _ = await asyncio.wait({work, fault}, return_when=asyncio.FIRST_COMPLETED)
                (fault if fault in done else work).result()
            finally:
                del self.running[name]
                await cancel_and_wait(work)

        await super().supervise(name, interruptible, fatal=fatal)
        self.returned.add(name)

    async def fail(self, name: str, inner: Collection[str] = ()) -> None:
        """Fails a loop, and waits for its restart. No other loop may restart, but the `inner` ones that it runs."""
        await until(lambda: name in self.running and self._brief <= self.returned)
        before = self.starts.copy()
        self._interrupt(name)
        await until(lambda: all(self.starts[each] > before[each] for each in (name, *inner)))
        assert self.starts - before == Counter([name, *inner])
        assert name in self.running and name in self._reported

    def assert_failed_all_of(self, source: str) -> None:
        """Each loop that the file registers has failed exactly once, and was reported. See tests/unit/test_loops.py."""
        left = Counter(self._reported)
        for pattern in sorted(registered_loops(source), key=len, reverse=True):
            name = next((each for each in left if fnmatchcase(each, pattern)), "")
            assert left.pop(name, 0) == 1, f'the loop "{pattern}" of {source} must fail once: {self._reported}'

    def _interrupt(self, name: str) -> None:
        self.running[name].set_exception(OSError(errno.EIO, "Input/output error"))

    def _count(self, name: str, error: BaseException) -> float:
        self._failures.clear()  # the problem names only the first loop
        delay = super()._count(name, error)
        if any(f'"{name}"' in each.problem for each in self.problems()):
            self._reported.append(name)
        return delay / 10
