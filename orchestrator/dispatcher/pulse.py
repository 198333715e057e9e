"""Waits for a condition on shared state without polling."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class Pulse:
    """Code that changes the state calls `beat`. Waiting code then checks its condition again."""

    def __init__(self) -> None:
        self._beat = asyncio.Event()

    def beat(self) -> None:
        self._beat.set()
        self._beat = asyncio.Event()

    async def wait_until(self, condition: Callable[[], bool], timeout: float) -> bool:
        """Whether `condition` became true within `timeout` seconds."""
        if condition():
            return True
        try:
            async with asyncio.timeout(timeout):
                while not condition():
                    await self._beat.wait()
        except TimeoutError:
            return condition()
        return True
