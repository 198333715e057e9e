"""Slows down a loop that sends what has collected, so that its messages merge under load but do not wait otherwise."""

import asyncio
import math

BURST = 4  # rounds without a pause, after a quiet time


class Pace:
    """Limits a loop to one round for each `interval` seconds, in the long run."""

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._next_round = -math.inf

    async def pause(self) -> None:
        """Waits until the next round is due. Call it after each round."""
        now = asyncio.get_running_loop().time()
        self._next_round = max(self._next_round, now - (BURST - 1) * self._interval) + self._interval
        await asyncio.sleep(max(0.0, self._next_round - now))
