"""A planned move of the floating addresses."""

import asyncio

import pytest

from agent.proxy.floating import handover


@pytest.mark.virtual_time
async def test_new_connections_are_still_dropped_while_the_next_holder_announces_itself(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise firewalld rejects them, and the clients give up instead of trying again."""
    now, runs = asyncio.get_running_loop().time, []

    async def run(commands: str) -> None:
        runs.append((now(), "drop" in commands))

    monkeypatch.setattr(handover, "_run", run)
    async with handover.new_connections_delayed(["192.0.2.100"]):
        released = now()
    assert runs == [(released, True), (pytest.approx(released + handover.TAKEOVER_PERIOD), False)]
