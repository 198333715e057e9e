"""Leases of volumes: who gets them, and that the leader checks first that it still leads."""

import asyncio

import pytest
from swarm.basics.clock import duration, timestamp
from swarm.basics.errors import Unavailable
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.leader.leases import LeaseGranter, volume_ids_to_lease
from orchestrator.core.store import Create, Snapshot
from tests.support.managers.dispatcher_worlds import World
from tests.support.managers.dispatchers import Agent, swarm_of
from tests.support.waiting import until


def volume(id_: str, primary: str, *, failover: bool = True, leaving: bool = False) -> types.Volume:
    made = types.Volume(id=id_, spec=types.VolumeSpec(name=id_), home=types.VolumeHome(node_id=primary, generation=1))
    made.spec.copies.count = 1
    if failover:
        made.spec.copies.failover.CopyFrom(duration(60))
    if leaving:
        made.home.leaving_since.CopyFrom(timestamp(1000.0))
    return made


def test_only_the_primary_gets_a_lease_and_not_while_the_volume_leaves() -> None:
    volumes = volume("a", "n1"), volume("b", "n2"), volume("c", "n1", leaving=True), volume("d", "n1", failover=False)
    snapshot = Snapshot().with_changes([Create(each) for each in volumes])
    assert [volume_ids_to_lease(snapshot, node_id) for node_id in ("n1", "n2", "n3")] == [["a"], ["b"], []]


async def test_each_request_is_answered_after_a_check_that_began_later() -> None:
    checks: asyncio.Queue[asyncio.Future[None]] = asyncio.Queue()
    answers: asyncio.Queue[int] = asyncio.Queue()

    async def barrier(_: float) -> None:
        check = asyncio.get_running_loop().create_future()
        checks.put_nowait(check)
        await check

    def answer(given: dispatcher.Leases) -> None:
        answers.put_nowait(given.request)

    office = LeaseGranter(barrier, Snapshot)
    running = asyncio.create_task(office.run())
    office.queue_request("n1", 1, answer)
    first = await checks.get()
    office.queue_request("n1", 2, answer)
    office.queue_request("n2", 7, answer)
    first.set_result(None)
    second = await checks.get()
    assert await answers.get() == 1 and answers.empty()
    second.set_exception(Unavailable("another manager leads"))
    office.queue_request("n1", 3, answer)
    (await checks.get()).set_result(None)
    assert await answers.get() == 3, "those that could not be checked get no answer"
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


@pytest.mark.slow
@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_an_agent_gets_its_leases_from_the_leader_and_through_a_follower(manager: str) -> None:
    world = World()
    await world.initialize()
    await world.commit(Create(volume("a", "n1")))
    async with swarm_of(world.store, "m1", "m2") as swarm:
        agent = Agent(swarm, "n1")
        async with agent.connected(swarm.managers[manager]):
            await until(lambda: bool(agent.mirror.objects))
            agent.lease_request = 5  # asked with each heartbeat, because an early one may be lost
            await until(lambda: agent.leases is not None)
            assert agent.leases == dispatcher.Leases(request=5, volume_ids=["a"])
