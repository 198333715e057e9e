"""Runs the work that only the leader does.

`LeaderWork.run` follows the leadership. The work begins when this manager leads and has applied all entries of earlier
terms. First the bootstrap transaction is committed, then the leader's tasks run, for example the control loop. They are
cancelled when the leadership ends. If a task fails, the error is logged and the work restarts after a pause.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any

from swarm.errors import SwarmError
from swarm.rpc.cancellation import cancelled
from swarm.rpc.retry import Backoff

from orchestrator.consensus import Leadership
from orchestrator.manager.bootstrap import ClusterLost

log = logging.getLogger(__name__)

_BACKOFF = Backoff(first=0.2, maximum=10.0)
BACKOFF_RESET = 60.0  # seconds of work after which the backoff is reset


@dataclass(eq=False)
class LeaderWork:
    """Runs `prepare` to completion, then one run of each of `tasks`."""

    leadership: Callable[[], Leadership]
    prepare: Callable[[], Awaitable[None]]
    tasks: Sequence[Callable[[], Coroutine[Any, Any, None]]]
    _: KW_ONLY
    monotonic: Callable[[], float]
    rng: random.Random

    def __post_init__(self) -> None:
        self._changed = asyncio.Event()

    def leadership_changed(self, _: Leadership | None = None) -> None:
        self._changed.set()

    async def run(self) -> None:
        """Runs until cancelled. Raises ClusterLost if `prepare` does, because this manager then cannot lead."""
        delays = _BACKOFF.delays(self.rng)
        while True:
            await self._until(leading=True)
            began = self.monotonic()
            work = asyncio.create_task(self._work())
            ended = asyncio.create_task(self._until(leading=False))
            try:
                await asyncio.wait({work, ended}, return_when=asyncio.FIRST_COMPLETED)
                failed = work.done()
            finally:
                results = await cancelled(work, ended)
            if not failed:
                continue
            self._log_failure(results[0])
            if self.monotonic() - began > BACKOFF_RESET:
                delays = _BACKOFF.delays(self.rng)
            await asyncio.sleep(next(delays))

    async def _work(self) -> None:
        term = self.leadership().term
        log.info("this manager leads (term %d)", term)
        await self.prepare()
        async with asyncio.TaskGroup() as group:
            for task in self.tasks:
                group.create_task(task())

    async def _until(self, *, leading: bool) -> None:
        """Waits until this manager leads and is ready, or until its leadership or term ends."""
        term = self.leadership().term
        while True:
            now = self.leadership()
            if (now.is_leader and now.ready) == leading or (not leading and now.term != term):
                return
            self._changed.clear()
            await self._changed.wait()

    @staticmethod
    def _log_failure(result: object) -> None:
        if isinstance(result, ClusterLost):
            raise result
        if isinstance(result, SwarmError):
            log.warning("the leader's work restarts: %s", result)
        elif isinstance(result, BaseException) and not isinstance(result, asyncio.CancelledError):
            log.error("the leader's work failed and restarts", exc_info=result)
