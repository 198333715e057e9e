"""Runs the work that only the leader does.

`LeaderWork.run` follows the leadership. The work begins when this manager leads and has applied all entries of earlier
terms. First the bootstrap transaction is committed, then the leader's loops run, for example the control loop. They are
cancelled when the leadership ends. The supervisor restarts a loop that fails.

If the host's clock is set, the work restarts as after an election, because the loops keep wall-clock times in memory.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from swarm.basics.clock import Clock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.supervision import Loop, Supervisor
from swarm.concurrency.timers import until_clock_is_set

from orchestrator.core.consensus import Leadership
from orchestrator.manager.bootstrap import ClusterLost

log = logging.getLogger(__name__)


@dataclass(eq=False)
class LeaderWork:
    """Runs `prepare` to completion, then `loops`."""

    leadership: Callable[[], Leadership]
    prepare: Callable[[], Awaitable[None]]
    loops: Mapping[str, Loop]
    supervisor: Supervisor
    clock: Clock

    def __post_init__(self) -> None:
        self._changed = asyncio.Event()

    def leadership_changed(self, _: Leadership | None = None) -> None:
        self._changed.set()

    async def run(self) -> None:
        """Runs the leader's work whenever this manager leads, until cancelled.

        Raises ClusterLost if `prepare` does, because this manager then cannot lead."""
        while True:
            await self._until(leading=True)
            work = asyncio.create_task(self._work())
            ended = asyncio.create_task(self._until(leading=False))
            stepped = asyncio.create_task(until_clock_is_set(self.clock))
            try:
                await asyncio.wait({work, ended, stepped}, return_when=asyncio.FIRST_COMPLETED)
                if work.done():
                    work.result()
                await asyncio.wait({ended, stepped}, return_when=asyncio.FIRST_COMPLETED)
                if stepped.done():
                    log.warning("this host's clock was set by %+.0f s, so the leader's work restarts", stepped.result())
            finally:
                await cancel_and_wait(work, ended, stepped)

    async def _work(self) -> None:
        log.info("this manager leads (term %d)", self.leadership().term)
        await self.supervisor.supervise("bootstrap", self.prepare, fatal=(ClusterLost,))
        await self.supervisor.run(self.loops)

    async def _until(self, *, leading: bool) -> None:
        """Waits until this manager leads and is ready, or until its leadership or term ends."""
        term = self.leadership().term
        while True:
            now = self.leadership()
            if (now.is_leader and now.ready) == leading or (not leading and now.term != term):
                return
            self._changed.clear()
            await self._changed.wait()
