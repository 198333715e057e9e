"""The one retry policy: exponential backoff with jitter, limited by a number of attempts or a deadline.

`Backoff.delays` yields the waits, and `retry` repeats an operation. `keep_trying` never gives up, and `retry_blocking` is for
commands. Daemons pass their random generator in.
"""

import asyncio
import math
import random
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass

from swarm.basics.errors import SwarmError, Unavailable
from swarm.concurrency.cancellation import raise_if_cancelled


@dataclass(frozen=True)
class Backoff:
    """Waits in seconds. The n-th is drawn from [0.5, 1] × min(maximum, first × 2**n)."""

    first: float = 0.1
    maximum: float = 5.0
    attempts: int | None = None
    timeout: float = math.inf  # seconds from the first attempt until the last one begins

    def delays(self, rng: random.Random) -> Iterator[float]:
        """The waits between attempts. Call it before the first attempt. Without a limit, they never end."""
        return self._delays_until(time.monotonic() + self.timeout, rng)

    def _delays_until(self, deadline: float, rng: random.Random) -> Iterator[float]:
        wait, count = self.first, 1
        while (self.attempts is None or count < self.attempts) and (left := deadline - time.monotonic()) > 0:
            yield min(left, wait * rng.uniform(0.5, 1.0))
            wait, count = min(self.maximum, wait * 2), count + 1


async def retry[T](
    operation: Callable[[], Awaitable[T]],
    *,
    backoff: Backoff,
    rng: random.Random,
    on: tuple[type[Exception], ...] = (Unavailable,),
    report: Callable[[Exception], None] = lambda _: None,
    sleep: Callable[[float], Awaitable[None]] | None = None,  # None: asyncio.sleep
) -> T:
    """Repeats `operation` while it fails with an error in `on`, and raises the last failure. It interrupts no attempt, so
    use it inside a timeout. `report` gets each failure that another attempt follows."""
    delays = backoff.delays(rng)
    while True:
        try:
            return await operation()
        except on as error:
            raise_if_cancelled()
            wait = next(delays, None)
            if wait is None:
                raise
            report(error)
            await (sleep or asyncio.sleep)(wait)


def retry_blocking[T](
    operation: Callable[[], T],
    *,
    backoff: Backoff,
    on: tuple[type[Exception], ...],
    report: Callable[[Exception], None] = lambda _: None,
) -> T:
    """Like `retry`, without an event loop."""
    delays = backoff.delays(random.Random())
    while True:
        try:
            return operation()
        except on as error:
            if (wait := next(delays, None)) is None:
                raise
            report(error)
            time.sleep(wait)


async def keep_trying[T](
    operation: Callable[[], Awaitable[T]],
    report: Callable[[Exception], None],
    *,
    rng: random.Random,
    backoff: Backoff = Backoff(first=0.5, maximum=10.0),
    on: tuple[type[Exception], ...] = (SwarmError, OSError),
    sleep: Callable[[float], Awaitable[None]] | None = None,
) -> T:
    """Repeats `operation` until it succeeds. Use it for work that nothing else would repeat. This work usually fails
    because the host is short of disk space, memory or file descriptors. `report` gets each failure."""
    return await retry(operation, backoff=backoff, rng=rng, on=on, report=report, sleep=sleep)
