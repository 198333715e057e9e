"""Slows down the loops that look at all volumes of a node after each change.

A drain changes each volume many times. Without a limit, its cost would grow with the square of their number.
"""

import asyncio

from swarm.rpc.limits import RateLimit

BURST = 8.0  # seconds of the rate that a quiet time saves up, so a single move is not delayed
MAX_PAUSE = 2.0  # seconds, however many volumes there are


class ScanRateLimiter:
    """Limits a loop over all volumes to `rate` volumes a second on average.

    No change is lost in a pause, because the next iteration looks at all volumes again."""

    def __init__(self, rate: float) -> None:
        self._limit = RateLimit(rate, BURST * rate)

    async def pause(self, volumes: int) -> None:
        """Sleeps until the rate allows the loop to scan `volumes` more volumes, but at most MAX_PAUSE seconds."""
        cost = min(volumes, MAX_PAUSE * self._limit.rate)
        now = asyncio.get_running_loop().time()
        if wait := self._limit.take(None, now, cost):
            self._limit.take(None, now + wait, cost)
            await asyncio.sleep(wait)
