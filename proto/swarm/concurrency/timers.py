"""Lets the periodic checks of a process share their wake-ups. In an idle daemon, waking costs more than most checks."""

import asyncio
import math
from collections.abc import Callable
from contextvars import copy_context
from functools import lru_cache

from swarm.basics.clock import TOLERANCE, Clock

_EARLY = 1e-3  # seconds by which a timer may fire before its time


def aligned(seconds: float) -> float:
    """A delay of at most `seconds` that ends at a whole second of the loop's clock, or else at a multiple of `seconds`.

    It is for checks that must not be late. If each follows the last, they are `seconds` apart."""
    now, step = asyncio.get_running_loop().time(), min(seconds, 1.0)
    return math.floor((now + seconds + _EARLY) / step) * step - now if step > _EARLY else seconds


def about(seconds: float) -> float:
    """Adjusts a wait of a second or more, so that it ends at the nearest whole second of the loop's clock."""
    now = asyncio.get_running_loop().time()
    return round(now + seconds) - now if seconds >= 1 else seconds


async def sleep_about(seconds: float) -> None:
    """Sleeps for `about(seconds)`. All tasks that wake at the same whole second share one timer."""
    if seconds < 1:
        await asyncio.sleep(seconds)
    else:
        loop = asyncio.get_running_loop()
        await _alarm(loop, round(loop.time() + seconds)).wait()


@lru_cache(maxsize=32)
def _alarm(loop: asyncio.AbstractEventLoop, second: int) -> asyncio.Event:
    """An event that is set at this second of the loop's clock."""
    rang = asyncio.Event()
    loop.call_at(second, rang.set)
    return rang


class Alarm:
    """Calls `ring` on the event loop when its time is up. It suits a timeout that each message renews, as it needs no task."""

    def __init__(self, ring: Callable[[], object]) -> None:
        self._ring = ring
        self._context = copy_context()  # or the timer would keep the variables of the call that has set it
        self._timer: asyncio.TimerHandle | None = None

    def set(self, seconds: float) -> None:
        """Rings once in `seconds`, instead of at the time that was set before."""
        self.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, self._ring, context=self._context)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()


async def until_clock_is_set(clock: Clock) -> float:
    """Waits until the wall clock jumps. Returns the seconds, which are negative if it went back."""
    before = clock.wall() - clock.monotonic()
    while abs(step := clock.wall() - clock.monotonic() - before) <= TOLERANCE:
        await sleep_about(1.0)
    return step
