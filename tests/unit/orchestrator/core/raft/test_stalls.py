"""The tick thread learns of a hung event loop, however long it has slept itself."""

import asyncio
from types import SimpleNamespace

import pytest

from orchestrator.core.raft import stalls


@pytest.mark.virtual_time
async def test_a_loop_counts_as_hung_from_its_last_check_on(monkeypatch: pytest.MonkeyPatch) -> None:
    blocked = 0.0  # seconds
    now = asyncio.get_running_loop().time
    monkeypatch.setattr(stalls, "time", SimpleNamespace(monotonic=lambda: now() + blocked))
    watch = stalls.StallWatch(lambda: None)
    watch.start()
    await asyncio.sleep(60)
    blocked = stalls.MAX_LOOP_STALL - 0.1
    assert not watch.is_loop_hung()
    blocked += stalls.INTERVAL + 0.2
    assert watch.is_loop_hung()
    await asyncio.sleep(stalls.INTERVAL)
    assert not watch.is_loop_hung()
    watch.stop()
