"""The checks of all streams share one timer."""

import asyncio
from unittest.mock import Mock

import pytest
from swarm.basics.errors import NodeRemoved
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.rechecks import Rechecks

pytestmark = pytest.mark.virtual_time


async def test_a_check_that_fails_ends_only_its_own_wait_within_a_period() -> None:
    rechecks, removed, kept = Rechecks(1.0), Mock(), Mock()
    failing, passing = (asyncio.create_task(rechecks.until_failed(each)) for each in (removed, kept))
    await asyncio.sleep(3.5)
    removed.side_effect = NodeRemoved("gone")
    await asyncio.sleep(1.0)
    assert isinstance(failing.exception(), NodeRemoved)
    kept.reset_mock()
    await asyncio.sleep(3.0)
    assert kept.call_count == 3 and not passing.done()
    await cancel_and_wait(passing)


async def test_new_streams_delay_no_check_and_ended_ones_get_none() -> None:
    rechecks, lasting, brief = Rechecks(1.0), Mock(), Mock()
    waiting = asyncio.create_task(rechecks.until_failed(lasting))
    for _ in range(10):
        other = asyncio.create_task(rechecks.until_failed(brief))
        await asyncio.sleep(0.31)
        await cancel_and_wait(other)
    assert lasting.call_count >= 3
    brief.reset_mock()
    await asyncio.sleep(2.0)
    brief.assert_not_called()
    await cancel_and_wait(waiting)
