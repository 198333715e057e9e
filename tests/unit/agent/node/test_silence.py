"""A node looks for the cause when its session ends."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait

from agent.node.silence import SilenceWatch
from tests.support.clock import ManualClock
from tests.support.waiting import until


@pytest.mark.virtual_time
async def test_each_lost_session_is_examined() -> None:
    has_session, examine = Mock(), AsyncMock(return_value=Mock(explained=lambda *_: ("blocked", "open it")))
    watch = SilenceWatch(lambda: ["192.0.2.1:2378"], has_session, Mock(), ManualClock(0.0))
    running = asyncio.create_task(watch.run(examine))
    for _ in range(2):
        has_session.return_value = True
        await asyncio.sleep(100)
        has_session.return_value = False
        assert watch.cause is None
        watch.session_over()
        assert await until(lambda: watch.cause) == ("blocked", "open it")
    await cancel_and_wait(running)
