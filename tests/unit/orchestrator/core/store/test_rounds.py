"""Periodic work rests while no object needs it."""

import asyncio

import pytest
from swarm.concurrency.cancellation import cancel_and_wait

from orchestrator.core.store import Create, Remove, kinds
from orchestrator.core.store.rounds import Rounds
from tests.support.managers.dispatcher_worlds import World, service
from tests.support.waiting import idle


@pytest.mark.virtual_time
async def test_rounds_begin_with_the_first_object_and_end_after_the_last() -> None:
    world, seen = World(), []
    await world.initialize(1)

    async def work() -> None:
        rounds = Rounds(world.store, [kinds.SERVICE], lambda each: each.id == "wanted", 10)
        while True:
            await rounds.wait()
            seen.append("wanted" in world.store.snapshot().services)

    working = asyncio.create_task(work())
    await asyncio.sleep(100)
    await world.commit(Create(service("other")))
    await asyncio.sleep(100)
    assert seen == [False]
    await world.commit(Create(service("wanted")))
    await idle()
    assert seen == [False, True]
    await asyncio.sleep(25)
    await world.commit(Remove(kinds.SERVICE, "wanted"))
    await asyncio.sleep(100)
    assert seen == [False, True, True, True, False]
    await cancel_and_wait(working)
