"""Wakes all tasks that wait for a change of shared state.

Unlike `asyncio.Condition` it has no lock, so synchronous code can notify. Unlike `asyncio.Event` it is never reset.
"""

import asyncio
from collections.abc import Callable


class Pulse:
    """Tells waiting code that some state has changed.

    Code that changes the state calls `beat`. Waiting code then checks its condition again."""

    def __init__(self) -> None:
        self._beat = asyncio.Event()

    def beat(self) -> None:
        self._beat.set()
        self._beat = asyncio.Event()

    @property
    def upcoming(self) -> asyncio.Event:
        """An event that the next beat sets. Take it before a check that awaits, so that no beat is missed."""
        return self._beat

    async def wait(self) -> None:
        """Returns at the next beat. It misses a beat that comes before it is awaited; `wait_until` does not."""
        await self._beat.wait()

    async def within(self, timeout: float) -> bool:
        """Whether the next beat comes within `timeout` seconds."""
        return await self.wait_until(self._beat.is_set, timeout)

    async def wait_until(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Whether `condition` became true within `timeout` seconds. Without a timeout, it waits until then."""
        if condition():
            return True
        try:
            async with asyncio.timeout(timeout):
                while not condition():
                    await self.wait()
        except TimeoutError:
            return bool(condition())
        return True
