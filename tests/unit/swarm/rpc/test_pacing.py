"""Pauses between the rounds of a loop."""

import asyncio

import pytest
from swarm.rpc.pacing import Pace


@pytest.mark.virtual_time
async def test_only_rounds_after_a_burst_wait() -> None:
    pace, now = Pace(1.0), asyncio.get_running_loop().time
    for _ in range(2):
        began, rounds = now(), []
        for _ in range(6):
            rounds.append(now() - began)
            await pace.pause()
        assert rounds == pytest.approx([0, 0, 0, 0, 1, 2], abs=0.01)
        await asyncio.sleep(60)
