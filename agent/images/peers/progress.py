"""Tells those who wait for an image how far its transfer is."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from typing import Any

from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.syntax.wording import memory

# The managers store each update of each waiting task, so updates get rarer during a long transfer.
MIN_INTERVAL = 2.0  # seconds
INTERVAL_SHARE = 0.1  # of the time so far

type OnProgress = Callable[[str], None]


class FetchProgress:
    """Reports how far the fetch of an image has come.

    `done` and `total` are bytes of the missing layers. `transferred` counts those that crossed the network."""

    def __init__(self, emit: OnProgress, now: Callable[[], float]) -> None:
        self.done = self.total = self.transferred = 0
        self._emit, self._now = emit, now
        self._began = self._emitted = now()

    def advance(self, size: int) -> None:
        self.done += size
        now = self._now()
        if self.done == self.total or now - self._emitted >= max(MIN_INTERVAL, INTERVAL_SHARE * (now - self._began)):
            self._emitted = now
            done, total, transferred = map(memory, (self.done, self.total, self.transferred))
            self._emit(f"{done} of {total}, {transferred} transferred")


async def with_progress[T](work: Callable[[Callable[[T], None]], Coroutine[Any, Any, None]]) -> AsyncGenerator[T]:
    """Runs `work`, and yields its progress."""
    steps = asyncio.Queue[T | None]()
    task = asyncio.create_task(work(steps.put_nowait))
    task.add_done_callback(lambda _: steps.put_nowait(None))
    try:
        while (step := await steps.get()) is not None:
            yield step
        task.result()
    finally:
        await cancel_and_wait(task)
