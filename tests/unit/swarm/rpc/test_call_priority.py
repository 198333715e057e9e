"""Work in slices waits for short calls, and for nothing else."""

import asyncio

import pytest
from swarm.rpc import call_priority
from swarm.rpc.call_priority import CallPriority

pytestmark = pytest.mark.virtual_time


async def call(priority: CallPriority, ended: asyncio.Event) -> None:
    with priority.serving():
        await ended.wait()


async def test_work_waits_for_a_call_but_not_for_those_that_came_later() -> None:
    priority, first, later = CallPriority(short=3600.0), asyncio.Event(), asyncio.Event()
    async with asyncio.TaskGroup() as group:
        group.create_task(call(priority, first))
        work = group.create_task(priority.yield_to_calls())
        for _ in range(5):
            await asyncio.sleep(call_priority.ARRIVAL_DELAY)
        assert not work.done()
        group.create_task(call(priority, later))
        first.set()
        await work
        later.set()


async def test_work_does_not_wait_for_a_long_call() -> None:
    priority, ended = CallPriority(), asyncio.Event()
    long_call = asyncio.create_task(call(priority, ended))
    await priority.yield_to_calls()
    assert not long_call.done()
    ended.set()
    await long_call
