"""Sessions over real connections: with the leader, with a follower, and across a change of leadership."""

import gc
import sys
import weakref
from contextlib import AsyncExitStack
from unittest.mock import patch

import grpc
import pytest
from swarm.basics.names import HOST_SHUT_DOWN, MANAGER_TLS_NAME, NODE_LEFT
from swarm.rpc.channels import open_channel
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2_grpc import DispatcherRelayStub

from orchestrator.core.dispatcher import session_service
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.leader.fitness import UnfitNodeDetector
from orchestrator.core.dispatcher.leader.watermark import SILENT_TICKS, AcknowledgementTable
from orchestrator.core.dispatcher.session_service import NodeRateLimits
from orchestrator.core.store import Create, Remove, SetDesiredState, SetTaskStatus, Update, copy_of, kinds
from orchestrator.core.store.tables import NodeTable
from tests.support.managers.dispatcher_worlds import BACK, node, task
from tests.support.managers.dispatchers import Agent, Swarm, initialized, state_of, swarm_of
from tests.support.waiting import until

TASK = dispatcher.ASSIGNED_KIND_TASK


def task_state(swarm: Swarm, task_id: str) -> int:
    return swarm.store.snapshot().tasks[task_id].status.state


async def test_a_session_makes_its_node_ready_with_what_the_agent_says_of_its_host() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm, AsyncExitStack() as stack:
        agent = Agent(swarm, "n1")
        agent.hello.description.address = "192.0.2.77"  # the host has moved
        await stack.enter_async_context(agent.connected(swarm.managers["m1"]))
        await until(lambda: agent.mirror.position > (0, 0))
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        stored = swarm.store.snapshot().nodes["n1"]
        assert stored.description.address == "192.0.2.77"
        assert stored.status.boot_id == "boot-1"
        assert agent.settings is not None
        assert agent.settings.heartbeat_period.ToSeconds() == 1
        assert agent.settings.ca_pem == b"the CA"
        assert agent.settings.node.id == "n1"


@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_a_description_may_change_during_a_session(manager: str) -> None:
    """Through the leader, and through a follower. What others could take for a task is refused."""
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers[manager]) as agent:
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            for container_id in ("a" * 64, "t1"):
                description = types.NodeDescription(hostname="n1")
                description.attachments.add(container_id=container_id, network="back")
                agent.say(dispatcher.AgentMessage(description=description))
                await until(lambda: bool(swarm.store.snapshot().nodes["n1"].description.attachments))
            await until(lambda: agent.ended is not None)
            assert agent.ended is not None and "'t1' is not the id of a standalone container" in agent.ended.message
        (kept,) = swarm.store.snapshot().nodes["n1"].description.attachments
        assert kept.container_id == "a" * 64


async def test_tasks_go_out_and_statuses_come_in_through_the_leader() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        await _one_task(swarm, "m1")


async def test_tasks_go_out_and_statuses_come_in_through_a_follower() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        await _one_task(swarm, "m2")


async def _one_task(swarm: Swarm, manager: str) -> None:
    async with Agent(swarm, "n1").connected(swarm.managers[manager]) as agent:
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        await swarm.transactions.commit([Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED))])
        await until(lambda: agent.mirror.names(TASK) == {"t1"})
        agent.report(1, t1=types.TASK_STATE_ACCEPTED)
        agent.report(2, t1=types.TASK_STATE_RUNNING)
        await until(lambda: agent.acknowledged == 2)
        assert task_state(swarm, "t1") == types.TASK_STATE_RUNNING

        # It is stopped: the watermark reaches the index of its withdrawal once every node has programmed it.
        result = await swarm.transactions.commit([SetDesiredState("t1", types.TASK_STATE_SHUTDOWN)])
        await until(lambda: agent.watermark >= result.index)
        agent.report(3, t1=types.TASK_STATE_SHUTDOWN)
        await until(lambda: agent.acknowledged == 3)
        await swarm.transactions.commit([Remove(kinds.TASK, "t1")])
        await until(lambda: agent.mirror.names(TASK) == set())


async def test_a_large_batch_of_statuses_is_queued_in_parts_and_acknowledged_whole(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(session_service, "STATUSES_PER_TURN", 2)
    world, names = await initialized(), [f"t{number}" for number in range(5)]
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        await swarm.transactions.commit([Create(task(name, "n1", state=types.TASK_STATE_ASSIGNED)) for name in names])
        with patch.object(Dispatcher, "queue_statuses", autospec=True, side_effect=Dispatcher.queue_statuses) as report:
            agent.report(7, **dict.fromkeys(names, types.TASK_STATE_RUNNING))
            await until(lambda: agent.acknowledged == 7)
        parts = [each.args[-1] for each in report.call_args_list]
        assert [(len(each.updates), each.sequence) for each in parts] == [(2, 0), (2, 0), (1, 7)]
        assert {task_state(swarm, name) for name in names} == {types.TASK_STATE_RUNNING}


async def test_the_watermark_waits_for_every_node_on_the_network() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        slow = Agent(swarm, "n2")
        async with (
            Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent,
            slow.connected(swarm.managers["m2"]),
        ):
            for node_id in ("n1", "n2"):
                await until(lambda node_id=node_id: state_of(swarm, node_id) == types.NODE_STATE_READY)
            await swarm.transactions.commit([Create(task("t1", "n1", BACK)), Create(task("t2", "n2", BACK, address=6))])
            await until(lambda: slow.mirror.names(TASK) == {"t2"})
            slow.acknowledging = False
            result = await swarm.transactions.commit([SetDesiredState("t1", types.TASK_STATE_SHUTDOWN)])
            await until(lambda: slow.mirror.position[1] >= result.index)
            await until(lambda: agent.mirror.position[1] >= result.index)
            # A status of another task goes the whole way; had the watermark moved, the agent would have heard.
            agent.report(1, t1=types.TASK_STATE_RUNNING)
            await until(lambda: agent.acknowledged == 1)
            assert agent.watermark < result.index
            slow.say(dispatcher.AgentMessage(network_ack=dispatcher.NetworkAck(index=result.index)))
            await until(lambda: agent.watermark >= result.index)


@pytest.mark.slow
async def test_the_watermark_waits_for_a_node_only_while_it_sends_heartbeats() -> None:
    world = await initialized()
    async with (
        swarm_of(world.store, "m1", "m2") as swarm,
        Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent,
        Agent(swarm, "n2").connected(swarm.managers["m2"]) as slow,
    ):
        await until(lambda: state_of(swarm, "n1") == state_of(swarm, "n2") == types.NODE_STATE_READY)
        await swarm.transactions.commit([Create(task("t1", "n1", BACK)), Create(task("t2", "n2", BACK, address=6))])
        await until(lambda: slow.mirror.names(TASK) == {"t2"})
        slow.acknowledging = False
        with patch.object(
            AcknowledgementTable, "count_tick", autospec=True, side_effect=AcknowledgementTable.count_tick
        ) as tick:
            result = await swarm.transactions.commit([SetDesiredState("t1", types.TASK_STATE_SHUTDOWN)])
            await until(lambda: tick.call_count > SILENT_TICKS + 3)
        assert agent.watermark < result.index
        slow.settings = None  # it beats no more
        await until(lambda: agent.watermark >= result.index)


async def test_a_change_of_leadership_disturbs_no_session_and_loses_no_status() -> None:
    world = await initialized()
    await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED)))
    async with swarm_of(world.store, "m1", "m2", "m3") as swarm:
        agents = {"n1": Agent(swarm, "n1"), "n2": Agent(swarm, "n2")}
        async with (
            agents["n1"].connected(swarm.managers["m2"]) as first,
            agents["n2"].connected(swarm.managers["m1"]) as second,
        ):
            for node_id in agents:
                await until(lambda node_id=node_id: state_of(swarm, node_id) == types.NODE_STATE_READY)
            swarm.log.elect("")
            first.report(1, t1=types.TASK_STATE_RUNNING)
            swarm.log.elect("m3")
            await until(lambda: first.acknowledged == 1)
            swarm.log.elect("m2")  # where the session is
            first.report(2, t1=types.TASK_STATE_FAILED)
            await until(lambda: first.acknowledged == 2)
            assert task_state(swarm, "t1") == types.TASK_STATE_FAILED
            assert (first.ended, second.ended) == (None, None)
            assert state_of(swarm, "n2") == types.NODE_STATE_READY


async def test_a_leader_that_leads_again_at_once_keeps_the_sessions_of_its_followers() -> None:
    world = await initialized()
    await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED)))
    async with swarm_of(world.store, "m1", "m2") as swarm, Agent(swarm, "n1").connected(swarm.managers["m2"]) as agent:
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        swarm.log.elect("m1")  # a new term, of the same leader: its followers see no change
        agent.report(1, t1=types.TASK_STATE_RUNNING)
        await until(lambda: agent.acknowledged == 1 or agent.ended is not None)
        assert agent.ended is None
        assert task_state(swarm, "t1") == types.TASK_STATE_RUNNING


@pytest.mark.slow
async def test_a_silent_node_is_down_and_one_that_comes_back_is_ready() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_DOWN)
        assert "no heartbeat" in swarm.store.snapshot().nodes["n1"].status.message
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        assert swarm.store.snapshot().nodes["n1"].status.message == ""


async def test_a_change_of_one_node_does_not_read_all_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        UnfitNodeDetector, "judge_nodes", lambda *_: {}
    )  # it reads them by the clock, however many have changed
    world = await initialized()
    async with (
        swarm_of(world.store, "m1") as swarm,
        Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent,
        Agent(swarm, "n2").connected(swarm.managers["m1"]),
    ):
        for node_id in ("n1", "n2"):
            await until(lambda node_id=node_id: state_of(swarm, node_id) == types.NODE_STATE_READY)
        readings = []
        monkeypatch.setattr(
            NodeTable, "__iter__", lambda table: readings.append(table) or iter(table._objects.values())
        )
        changed = copy_of(swarm.store.snapshot().nodes["n1"])
        changed.spec.labels["disk"] = "ssd"
        await swarm.transactions.commit([Update(changed)])
        await until(lambda: agent.settings is not None and agent.settings.node.spec.labels["disk"] == "ssd")
        assert readings == []


async def test_a_newer_boot_ends_the_session_at_another_manager() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm, Agent(swarm, "n1").connected(swarm.managers["m2"]) as old:
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        async with Agent(swarm, "n1", "boot-2", 2).connected(swarm.managers["m1"]):
            await until(lambda: old.ended is not None)
            assert old.ended is not None
            assert old.ended.reason == dispatcher.SESSION_END_REASON_SUPERSEDED
            await until(lambda: swarm.store.snapshot().nodes["n1"].status.boot_id == "boot-2")


async def test_a_cloned_state_directory_is_reported() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        manager = swarm.managers["m1"]
        async with Agent(swarm, "n1", "boot-a", 4).connected(manager) as original:
            await until(lambda: original.settings is not None)
            async with Agent(swarm, "n1", "boot-b", 4).connected(manager) as clone:
                await until(lambda: original.ended is not None)
                async with Agent(swarm, "n1", "boot-a", 4).connected(manager) as again:
                    await until(lambda: again.ended is not None)
                    assert again.ended is not None
                    assert again.ended.reason == dispatcher.SESSION_END_REASON_CLONED
                    await until(lambda: "two hosts" in swarm.store.snapshot().nodes["n1"].status.message)
                    assert clone.ended is None


@pytest.mark.slow
async def test_sessions_end_where_no_leader_is_known_for_too_long() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers["m2"]) as agent:
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            swarm.log.elect("")
            await until(lambda: agent.ended is not None)
            assert agent.ended is not None
            assert agent.ended.reason == dispatcher.SESSION_END_REASON_NO_LEADER
        async with Agent(swarm, "n1").connected(swarm.managers["m2"]) as again:
            await until(lambda: again.ended is not None)
            assert again.ended is not None
            assert again.ended.reason == dispatcher.SESSION_END_REASON_NO_LEADER


@pytest.mark.slow
async def test_a_manager_that_is_catching_up_sends_agents_nothing() -> None:
    """An agent that receives an old role deletes the locked keys of its manager."""
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        behind = swarm.managers["m2"]
        behind.view.current = False
        async with Agent(swarm, "n1").connected(behind) as agent:
            await until(lambda: agent.ended is not None or agent.settings is not None)
            assert agent.settings is None
        behind.view.current = True
        async with Agent(swarm, "n1").connected(behind) as agent:
            await until(lambda: agent.settings is not None)


async def test_a_demoted_manager_sends_its_agents_away_at_once() -> None:
    world = await initialized()
    cluster = copy_of(world.store.snapshot().cluster)
    cluster.spec.heartbeat_period.FromSeconds(60)  # so that it does not miss its leader
    await world.commit(Update(cluster))
    async with swarm_of(world.store, "m1", "m2") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers["m2"]) as agent:
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            swarm.demoted.add("m2")
            swarm.log.elect("m1")  # a new term: the relay is opened again, and refused
            await until(lambda: agent.ended is not None)
            assert agent.ended is not None
            assert agent.ended.reason == dispatcher.SESSION_END_REASON_NO_LEADER
            assert "no longer a manager" in agent.ended.message
        async with Agent(swarm, "n1").connected(swarm.managers["m2"]) as agent:
            await until(lambda: agent.ended is not None)
            assert agent.settings is None


@pytest.mark.slow
async def test_an_agent_that_has_seen_more_is_sent_elsewhere() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        agent = Agent(swarm, "n1")
        agent.hello.seen_epoch, agent.hello.seen_index = 1, 10_000
        async with agent.connected(swarm.managers["m1"]):
            await until(lambda: agent.ended is not None)
            assert agent.ended is not None
            assert agent.ended.reason == dispatcher.SESSION_END_REASON_STALE


@pytest.mark.slow
async def test_a_removed_node_is_notified() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            await swarm.transactions.commit([Remove(kinds.NODE, "n1")])
            await until(lambda: agent.ended is not None)
            assert agent.ended is not None
            assert agent.ended.reason == dispatcher.SESSION_END_REASON_REMOVED
        # Gone, but not on the list of those removed: this replica might only be behind.
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]) as stranger:
            await until(lambda: stranger.ended is not None)
            assert stranger.ended is not None
            assert stranger.ended.reason == dispatcher.SESSION_END_REASON_STALE
        revoked = copy_of(swarm.store.snapshot().cluster or types.Cluster())
        revoked.revoked_nodes.add(node_id="n1")
        await swarm.transactions.commit([Update(revoked)])
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]) as returned:
            await until(lambda: returned.ended is not None)
            assert returned.ended is not None
            assert returned.ended.reason == dispatcher.SESSION_END_REASON_REMOVED


async def test_a_node_that_was_down_before_it_was_removed_is_forgotten() -> None:
    """A leader grew with every node that had come and gone: what it remembers of one was forgotten only where the node was
    removed while it lived."""
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        async with Agent(swarm, "n2").connected(swarm.managers["m1"]):
            await until(lambda: state_of(swarm, "n2") == types.NODE_STATE_READY)
        leader = swarm.managers["m1"].service._leader
        assert leader is not None
        leader._liveness.forget_node("n2")  # as when it is judged to be down
        leader._down.add("n2")
        await swarm.transactions.commit([Remove(kinds.NODE, "n2")])
        await until(lambda: "n2" not in leader._down and (not leader._registry._nodes))


async def test_a_node_of_another_cluster_is_refused() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        agent = Agent(swarm, "n1")
        agent.hello.cluster_id = "another"
        async with agent.connected(swarm.managers["m1"]):
            await until(lambda: agent.error is not None)
            assert agent.error is not None
            assert agent.error.code() is grpc.StatusCode.UNAUTHENTICATED


async def test_settings_follow_the_store() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        await until(lambda: agent.settings is not None)
        await swarm.transactions.commit([Create(node(9, manager=True))])
        await until(lambda: [m.node_id for m in agent.settings.managers] == ["n9"])  # type: ignore[union-attr]
        promoted = copy_of(swarm.store.snapshot().nodes["n1"])
        promoted.spec.desired_role = types.NODE_ROLE_MANAGER
        await swarm.transactions.commit([Update(promoted)])
        await until(
            lambda: agent.settings.node.spec.desired_role == types.NODE_ROLE_MANAGER  # type: ignore[union-attr]
        )


async def test_a_manager_that_cannot_take_more_in_says_so() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        await until(lambda: agent.settings is not None)
        swarm.managers["m1"].service.hub.statuses.capacity = 0
        agent.report(1, t1=types.TASK_STATE_RUNNING)
        await until(lambda: agent.ended is not None)
        assert agent.ended is not None
        assert agent.ended.reason == dispatcher.SESSION_END_REASON_OVERLOADED


async def test_a_second_hello_ends_the_session() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        agent.say(dispatcher.AgentMessage(hello=agent.hello))
        await until(lambda: agent.ended is not None)


async def test_a_relay_speaks_only_for_itself_and_only_to_the_leader() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        tls = swarm.certificate("m2", types.NODE_ROLE_MANAGER)

        async def refused(manager: str, name: str) -> grpc.StatusCode:
            async with open_channel(swarm.managers[manager].address, tls, MANAGER_TLS_NAME) as channel:
                call = DispatcherRelayStub(channel).Relay()
                await call.write(dispatcher.RelayUp(hello=dispatcher.RelayHello(manager_id=name)))
                await call.read()
                return await call.code()

        with pytest.raises(grpc.aio.AioRpcError) as error:
            await refused("m1", "m1")
        assert error.value.code() is grpc.StatusCode.PERMISSION_DENIED
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await refused("m2", "m2")
        assert error.value.code() is grpc.StatusCode.UNAVAILABLE


async def test_a_worker_is_no_relay() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        tls = swarm.certificate("n1", types.NODE_ROLE_WORKER)
        async with open_channel(swarm.managers["m1"].address, tls, MANAGER_TLS_NAME) as channel:
            call = DispatcherRelayStub(channel).Relay()
            with pytest.raises(grpc.aio.AioRpcError) as error:
                await call.read()
            assert error.value.code() is grpc.StatusCode.PERMISSION_DENIED


async def test_an_agent_writes_only_statuses_of_its_own_tasks() -> None:
    world = await initialized()
    await world.commit(Create(task("theirs", "n2", state=types.TASK_STATE_PREPARING)))
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        agent.report(1, theirs=types.TASK_STATE_FAILED)
        await until(lambda: agent.acknowledged == 1)
        assert task_state(swarm, "theirs") == types.TASK_STATE_PREPARING
        await swarm.transactions.commit([SetTaskStatus("theirs", types.TaskStatus(state=types.TASK_STATE_RUNNING))])


async def test_an_agent_cannot_displace_what_another_one_says_of_its_task() -> None:
    """A failed task stayed RUNNING for ever, and was not replaced, where another node spoke of it in the same moment: that was
    not believed, but its own node's word had made way for it in the queue, and was acknowledged."""
    world = await initialized()
    await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED)))
    async with swarm_of(world.store, "m1") as swarm:
        manager = swarm.managers["m1"]
        async with Agent(swarm, "n1").connected(manager) as own, Agent(swarm, "n2").connected(manager) as stranger:
            for node_id in ("n1", "n2"):
                await until(lambda node_id=node_id: state_of(swarm, node_id) == types.NODE_STATE_READY)
            swarm.log.elect("")  # what is reported waits
            for number, agent in ((1, own), (2, stranger)):
                agent.report(1, t1=types.TASK_STATE_FAILED if agent is own else types.TASK_STATE_REJECTED)
                await until(lambda number=number: len(manager.service.hub.statuses._sequences) >= number)
            swarm.log.elect("m1")
            await until(lambda: own.acknowledged == 1)
            assert task_state(swarm, "t1") == types.TASK_STATE_FAILED


@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_a_node_that_leaves_is_down_at_once_although_its_session_continues(manager: str) -> None:
    world = await initialized()
    await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_RUNNING)))
    async with swarm_of(world.store, "m1", "m2") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers[manager]) as agent:
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            agent.say(dispatcher.AgentMessage(leaving=dispatcher.Leaving()))
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_DOWN)
            assert swarm.store.snapshot().nodes["n1"].status.message == NODE_LEFT
            # What it still has to say is heard, and its heartbeats make it no member again.
            agent.say(dispatcher.AgentMessage(heartbeat=dispatcher.Heartbeat()))
            agent.report(1, t1=types.TASK_STATE_SHUTDOWN)
            await until(lambda: agent.acknowledged == 1)
            assert task_state(swarm, "t1") == types.TASK_STATE_SHUTDOWN
            assert state_of(swarm, "n1") == types.NODE_STATE_DOWN
            # Nor does the next leader, which hears of the session from the manager that holds it.
            swarm.log.elect("m2" if manager == "m1" else "m1")
            agent.report(2, t1=types.TASK_STATE_SHUTDOWN)
            await until(lambda: agent.acknowledged == 2)
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_DOWN)
        # It stayed after all: a new session says so.
        async with Agent(swarm, "n1").connected(swarm.managers[manager]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            assert swarm.store.snapshot().nodes["n1"].status.message == ""


@pytest.mark.slow
@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_a_shutdown_is_confirmed_and_lasts_until_the_next_session(manager: str) -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1", "m2") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers[manager]) as agent:
            agent.say(dispatcher.AgentMessage(description=types.NodeDescription(hostname="n1", shutting_down=True)))
            await until(lambda: agent.settings is not None and agent.settings.node.description.shutting_down)
        await until(lambda: swarm.store.snapshot().nodes["n1"].status.message == HOST_SHUT_DOWN)
        async with Agent(swarm, "n1").connected(swarm.managers[manager]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            assert not swarm.store.snapshot().nodes["n1"].description.shutting_down


@pytest.mark.parametrize("manager", ["m1", "m2"])
async def test_the_failure_of_a_task_does_not_overtake_the_description_of_its_node(
    manager: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("orchestrator.core.dispatcher.leader.hub.NODE_BATCH_DELAY", 0.2)
    world = await initialized()
    async with (
        swarm_of(world.store, "m1", "m2") as swarm,
        Agent(swarm, "n1").connected(swarm.managers[manager]) as agent,
    ):
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        await swarm.transactions.commit([Create(task("t1", "n1", BACK, state=types.TASK_STATE_RUNNING))])
        await until(lambda: agent.mirror.names(TASK) == {"t1"})
        dead = types.VolumeDriver(name="rclone", error="does not answer")
        agent.say(dispatcher.AgentMessage(description=types.NodeDescription(hostname="n1", volume_drivers=[dead])))
        agent.report(1, t1=types.TASK_STATE_FAILED)
        await until(lambda: task_state(swarm, "t1") == types.TASK_STATE_FAILED)
        assert swarm.store.snapshot().nodes["n1"].description.volume_drivers == [dead]


async def test_a_session_that_just_ends_leaves_its_node_the_time_to_come_back() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        seen = swarm.store.snapshot().index
        async with Agent(swarm, "n1", boot_id="boot-2", counter=2).connected(swarm.managers["m1"]):
            await until(lambda: swarm.store.snapshot().nodes["n1"].status.boot_id == "boot-2")
            node_now = swarm.store.snapshot().nodes["n1"]
            assert node_now.status.state == types.NODE_STATE_READY
            assert (
                node_now.status.since.ToNanoseconds() == world.store.snapshot().nodes["n1"].status.since.ToNanoseconds()
            )
            assert swarm.store.snapshot().index > seen


async def test_a_node_cannot_claim_another_nodes_address() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        thief = Agent(swarm, "n1")
        thief.hello.description.address = swarm.store.snapshot().nodes["n2"].description.address
        async with thief.connected(swarm.managers["m1"]):
            await until(lambda: thief.error is not None)
            assert "has that address" in str(thief.error)
        assert swarm.store.snapshot().nodes["n1"].description.address != thief.hello.description.address


async def test_a_node_cannot_claim_another_nodes_address_during_its_session() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        address = swarm.store.snapshot().nodes["n2"].description.address
        agent.say(dispatcher.AgentMessage(description=types.NodeDescription(hostname="n1", address=address)))
        await until(lambda: bool(agent.ended) or swarm.store.snapshot().nodes["n1"].description.address == address)
        assert agent.ended is not None and "has that address" in agent.ended.message


async def test_a_node_that_begins_sessions_all_the_time_is_slowed_down() -> None:
    """Each session with another host name was written to the log, and every node's data plane rebuilt."""
    world = await initialized()
    async with swarm_of(world.store, "m1", rates=NodeRateLimits(sessions=(0.001, 2))) as swarm:
        for number in range(3):
            flood = Agent(swarm, "n1", boot_id=f"boot-{number}", counter=number)
            async with flood.connected(swarm.managers["m1"]):
                await until(lambda flood=flood: flood.settings is not None or flood.error is not None)
        assert flood.error is not None and flood.error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        async with Agent(swarm, "n2").connected(swarm.managers["m1"]) as other:
            await until(lambda: other.settings is not None)


async def test_a_node_that_sends_all_the_time_is_read_slowly() -> None:
    world = await initialized()
    await world.commit(Create(task("t1", "n1", BACK, state=types.TASK_STATE_ASSIGNED)))
    await world.commit(Create(task("t2", "n2", BACK, address=6, state=types.TASK_STATE_ASSIGNED)))
    async with (
        swarm_of(world.store, "m1", rates=NodeRateLimits(messages=(0.001, 100))) as swarm,
        Agent(swarm, "n1").connected(swarm.managers["m1"]) as flood,
    ):
        for sequence in range(1, 200):
            flood.report(sequence, t1=types.TASK_STATE_RUNNING)
        await until(lambda: flood.acknowledged > 50)
        async with Agent(swarm, "n2").connected(swarm.managers["m1"]) as other:
            for sequence in range(1, 4):  # each goes the whole way: time enough for the flood, were it read
                other.report(sequence, t2=types.TASK_STATE_RUNNING)
                await until(lambda sequence=sequence: other.acknowledged == sequence)
        assert flood.acknowledged <= 100


async def test_a_manager_that_shuts_down_takes_no_new_session() -> None:
    async with swarm_of((await initialized()).store, "m1") as swarm:
        swarm.managers["m1"].service.shut_down()
        async with Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
            await until(lambda: agent.ended is not None)
            assert agent.ended.reason == dispatcher.SESSION_END_REASON_SHUTTING_DOWN


async def test_a_manager_does_not_keep_the_state_that_it_began_with() -> None:
    world = await initialized()
    await world.commit(Create(task("t1", "n1")))
    first = world.store.snapshot().tasks
    async with swarm_of(world.store, "m1") as swarm:
        await swarm.transactions.commit([Remove(kinds.TASK, "t1")])
        hub = swarm.managers["m1"].service.hub
        assert await hub.pulse.wait_until(lambda: "t1" not in hub.snapshot.tasks, 30)
        gc.collect()
        unshared = object()
        assert sys.getrefcount(first) == sys.getrefcount(unshared)


async def test_a_session_that_has_ended_needs_no_garbage_collection() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm:
        hub = swarm.managers["m1"].service.hub
        session = hub.begin_session("n1", Agent(swarm, "n1").hello)
        alive = weakref.ref(session)
        hub.finish_session(session)
        del session
        assert alive() is None


@pytest.mark.slow
async def test_an_idle_session_gets_the_keepalives_that_its_settings_announce() -> None:
    world = await initialized()
    async with swarm_of(world.store, "m1") as swarm, Agent(swarm, "n1").connected(swarm.managers["m1"]) as agent:
        await until(lambda: agent.keepalives)
        assert agent.settings.keepalive_period.ToSeconds() == 3 and agent.ended is None
