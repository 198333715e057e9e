"""Lets the periodic checks of a process share their wake-ups. In an idle daemon, waking costs more than most checks."""

from __future__ import annotations

import asyncio


async def sleep_about(seconds: float) -> None:
    """Like `asyncio.sleep`, but a sleep of a second or more ends at the nearest whole second of the loop's clock."""
    now = asyncio.get_running_loop().time()
    await asyncio.sleep(round(now + seconds) - now if seconds >= 1 else seconds)
