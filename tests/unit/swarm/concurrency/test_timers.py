"""Periodic checks share their wake-ups."""

import asyncio

import pytest
from swarm.concurrency.timers import aligned, sleep_about


@pytest.mark.virtual_time
@pytest.mark.parametrize(("began", "seconds", "ended"), [(0.1, 1, 1), (0.4, 2, 2), (0.9, 1, 2), (0.1, 0.3, 0.4)])
async def test_long_sleeps_end_at_whole_seconds(began: float, seconds: float, ended: float) -> None:
    now = asyncio.get_running_loop().time
    whole = now() // 1 + 1
    await asyncio.sleep(whole + began - now())
    await sleep_about(seconds)
    assert now() - whole == pytest.approx(ended, abs=0.01)


@pytest.mark.virtual_time
async def test_a_cancelled_sleep_leaves_the_others_of_its_second_alone() -> None:
    now = asyncio.get_running_loop().time
    began = now()
    cancelled, other = asyncio.create_task(sleep_about(2)), asyncio.create_task(sleep_about(2))
    await sleep_about(1)
    cancelled.cancel()
    await other
    assert now() - began == pytest.approx(2)


@pytest.mark.virtual_time
@pytest.mark.parametrize(("seconds", "ends"), [(1, [1, 2, 3]), (3, [3, 6, 9]), (0.25, [1, 1.25, 1.5])])
async def test_aligned_checks_are_never_late_and_keep_their_period(seconds: float, ends: list[float]) -> None:
    now = asyncio.get_running_loop().time
    whole = now() // 1 + 1
    await asyncio.sleep(whole + 0.9 - now())
    for end in ends:
        await asyncio.sleep(aligned(seconds))
        assert now() - whole == pytest.approx(end, abs=0.01)
