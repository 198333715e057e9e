"""Waiting in asynchronous tests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


async def until(condition: Callable[[], object]) -> None:
    """Raises TimeoutError if the condition does not hold within a minute."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 – there is no event to wait for
            await asyncio.sleep(0.005)
