"""Periodic checks share their wake-ups."""

import asyncio

import pytest
from swarm.concurrency.timers import sleep_about


@pytest.mark.virtual_time
@pytest.mark.parametrize(("began", "seconds", "ended"), [(0.1, 1, 1), (0.4, 2, 2), (0.9, 1, 2), (0.1, 0.3, 0.4)])
async def test_long_sleeps_end_at_whole_seconds(began: float, seconds: float, ended: float) -> None:
    now = asyncio.get_running_loop().time
    whole = now() // 1 + 1
    await asyncio.sleep(whole + began - now())
    await sleep_about(seconds)
    assert now() - whole == pytest.approx(ended, abs=0.01)
