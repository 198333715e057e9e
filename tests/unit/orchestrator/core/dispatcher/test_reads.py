"""Reads through real sessions. The leader asks; it has the session of n1, and a follower that of n2."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc import reads
from swarm.rpc.channels import open_channel, open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import node_pb2
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2_grpc import NodeAgentServicer, add_NodeAgentServicer_to_server

from agent.session.client import SessionClient
from orchestrator.api.nodes.reads import AgentReader
from orchestrator.core.dispatcher.reads import local, service
from orchestrator.core.store import Update, copy_of
from orchestrator.core.store.tables import node_name
from tests.support.managers.dispatcher_worlds import World
from tests.support.managers.dispatchers import Swarm, swarm_of
from tests.support.waiting import until

pytestmark = pytest.mark.slow

NODES = ("n1", "n2")
IN_SESSIONS = {"n1": "session of n1", "n2": "session of n2"}
AT_PORTS = {"n1": "port", "n2": "port"}


class Port(NodeAgentServicer):
    async def FindLogs(self, request: Any, context: Any) -> node_pb2.FindLogsResponse:
        if request.reference == "fail":
            raise FailedPrecondition("the disk is broken")
        return node_pb2.FindLogsResponse(task_names={"from": "port"})


class Host:
    """The agent's own session client. A request's `reference` says what the read does."""

    def __init__(self, swarm: Swarm, node_id: str, manager: str) -> None:
        self.node_id, self.waiting, self.may_finish = node_id, 0, asyncio.Event()
        hello = dispatcher.SessionHello(boot_id=node_id, boot_counter=1, description={"hostname": node_id})
        self.handler = Mock(hello=lambda: hello, assignments=AsyncMock(), settings=AsyncMock(), lease_request=lambda: 0)
        self.handlers: dict[Any, Any] = {reads.FIND_LOGS: self.find_logs}
        tls = swarm.certificate(node_id, types.NODE_ROLE_WORKER)
        managers = [swarm.managers[manager].address]
        self.client = SessionClient(
            self.handler,
            lambda: managers,
            lambda: tls,
            swarm.clock,
            random.Random(1),
            read_handlers=lambda: self.handlers,
        )
        self.task = asyncio.create_task(self.client.run())

    async def find_logs(self, request: node_pb2.FindLogsRequest, context: None) -> node_pb2.FindLogsResponse:
        if request.reference == "fail":
            raise FailedPrecondition("the disk is broken")
        if request.reference == "wait":
            self.waiting += 1
            try:
                await self.may_finish.wait()
            finally:
                self.waiting -= 1
        padding = "x" * reads.MAX_RESULT_BYTES if request.reference == "large" else ""
        return node_pb2.FindLogsResponse(task_names={"from": f"session of {self.node_id}{padding}"})


class Asking:
    def __init__(self, swarm: Swarm, reader: AgentReader) -> None:
        self.swarm, self.reader = swarm, reader
        self.hosts = {"n1": Host(swarm, "n1", "m1"), "n2": Host(swarm, "n2", "m2")}

    async def ask(self, reference: str = "", timeout: float = 60) -> dict[str, Any]:
        """Returns the origin of each node's response, or the class of its error."""
        request, nodes = node_pb2.FindLogsRequest(reference=reference), self.swarm.store.snapshot().nodes
        found, missing = await self.reader.read(reads.FIND_LOGS, [(nodes[id_], request) for id_ in NODES], timeout)
        assert not missing
        return {node.id: type(each) if isinstance(each, Exception) else each.task_names["from"] for node, each in found}

    async def until_waiting(self, count: int) -> None:
        await until(lambda: all(host.waiting == count for host in self.hosts.values()))


@pytest.fixture
async def asking(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Asking]:
    monkeypatch.setattr(local, "SILENCE_TIMEOUT", 30)  # so that a busy machine changes no result
    monkeypatch.setattr(service, "MANAGER_TIMEOUT", 30)
    world, port = World(), RpcServer()
    await world.initialize(2)
    add_NodeAgentServicer_to_server(Port(), port.server)
    port.listen_unix(tmp_path / "port")
    async with swarm_of(world.store, "m1", "m2") as swarm, AsyncExitStack() as stack:
        await port.start()
        stack.push_async_callback(port.stop, 0)
        to_port = await stack.enter_async_context(open_local(tmp_path / "port"))
        leader, tls = swarm.managers["m1"], swarm.certificate("m1", types.NODE_ROLE_MANAGER)
        leader.others.append(await stack.enter_async_context(open_channel(swarm.managers["m2"].address, tls, "m2")))
        made = Asking(swarm, AgentReader(world.store, lambda _: to_port, leader.reads.ask))
        stack.push_async_callback(cancel_and_wait, *(host.task for host in made.hosts.values()))
        await until(lambda: all(host.client.connected_to for host in made.hosts.values()))
        yield made


async def test_the_sessions_of_all_managers_carry_reads(asking: Asking) -> None:
    assert await asking.ask() == IN_SESSIONS


async def test_a_reported_list_of_volumes_saves_asking_the_node(asking: Asking) -> None:
    def listing(name: str) -> node_pb2.ListNodeVolumesResponse:
        return node_pb2.ListNodeVolumesResponse(volumes=[{"spec": {"name": name}}])

    async def names(read: Any = reads.REPORTED_VOLUMES) -> list[str]:
        nodes = asking.swarm.store.snapshot().nodes
        found, _ = await asking.reader.read(read, [(nodes[id_], read.request()) for id_ in NODES], 60)
        return [response.volumes[0].spec.name for _, response in found]

    def sessions() -> list[Any]:
        return [each for manager in asking.swarm.managers.values() for each in manager.service.hub.sessions()]

    async def report(listed: bytes | None, *, kept: bytes | None) -> None:
        for host in asking.hosts.values():
            host.client.report_volumes(dispatcher.VolumeReport(listed=listed))
        await until(lambda: [each.volumes for each in sessions()] == [kept, kept])

    for host in asking.hosts.values():
        host.handlers[reads.VOLUMES] = AsyncMock(return_value=listing("asked"))
    reported = listing("reported").SerializeToString()
    await report(reported, kept=reported)
    assert await names() == ["reported", "reported"]
    assert await names(reads.VOLUMES) == ["asked", "asked"]

    for host in asking.hosts.values():
        host.client.reopen()
    await until(lambda: all(host.client.started == 2 for host in asking.hosts.values()))
    assert await names() == ["reported", "reported"]

    for unusable in (None, b"x" * (reads.MAX_VOLUME_REPORT_BYTES + 1)):
        await report(reported, kept=reported)
        await report(unusable, kept=None)
        assert await names() == ["asked", "asked"]


async def test_a_few_nodes_are_called_at_their_ports(asking: Asking) -> None:
    asking.swarm.managers["m1"].reads.few = len(NODES)
    assert await asking.ask() == AT_PORTS


async def test_errors_and_large_results_come_from_the_port(asking: Asking) -> None:
    assert await asking.ask("fail") == dict.fromkeys(NODES, FailedPrecondition)
    assert await asking.ask("large") == AT_PORTS
    assert [host.client.started for host in asking.hosts.values()] == [1, 1]


async def test_agents_that_decline_a_method_are_called_at_their_ports(asking: Asking) -> None:
    for host in asking.hosts.values():
        host.handlers.clear()
    assert await asking.ask() == AT_PORTS


async def test_the_nodes_of_a_manager_that_is_gone_are_called_at_their_ports(asking: Asking) -> None:
    await asking.swarm.managers["m2"].stop()
    assert await asking.ask() == IN_SESSIONS | {"n2": "port"}


async def test_the_session_of_a_barred_node_is_not_asked(asking: Asking) -> None:
    asking.swarm.barred.update(NODES)
    assert await asking.ask() == AT_PORTS


async def test_a_silent_agent_does_not_get_the_time_of_a_slow_read(
    asking: Asking, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local, "SILENCE_TIMEOUT", 0.1)
    for manager in asking.swarm.managers.values():
        (session,) = manager.service.hub.sessions()
        monkeypatch.setattr(session, "deliver_read_result", Mock())
    assert await asking.ask(timeout=3600) == AT_PORTS


async def test_a_slow_read_stays_in_the_session(asking: Asking, monkeypatch: pytest.MonkeyPatch) -> None:
    sessions = [each for manager in asking.swarm.managers.values() for each in manager.service.hub.sessions()]
    for session in sessions:
        monkeypatch.setattr(session, "deliver_read_result", Mock(wraps=session.deliver_read_result))
    reading = asyncio.create_task(asking.ask("wait"))
    await until(lambda: all(session.deliver_read_result.called for session in sessions))  # type: ignore[attr-defined]
    for host in asking.hosts.values():
        host.may_finish.set()
    assert await reading == IN_SESSIONS


async def test_a_hanging_agent_is_given_up_when_its_node_goes_down() -> None:
    world, asked = World(), asyncio.Event()
    await world.initialize(2)
    nodes = [world.store.snapshot().nodes[id_] for id_ in NODES]

    async def ask(node: types.Node) -> str:
        if node.id == "n2":
            asked.set()
            await asyncio.Event().wait()
        return "answer"

    calling = asyncio.create_task(AgentReader(world.store, Mock()).call(nodes, ask))
    await asked.wait()
    down = copy_of(nodes[1])
    down.status.state = types.NODE_STATE_DOWN
    await world.commit(Update(down))
    assert await calling == ([(nodes[0], "answer")], [f'node "{node_name(down)}" does not answer: it is down'])


async def test_a_read_that_times_out_is_not_repeated(asking: Asking) -> None:
    assert await asking.ask("wait", timeout=0.05) == dict.fromkeys(NODES, DeadlineExceeded)


async def test_the_port_takes_over_if_a_session_ends(asking: Asking) -> None:
    reading = asyncio.create_task(asking.ask("wait", timeout=3600))
    await asking.until_waiting(1)
    for host in asking.hosts.values():
        host.client.reopen()
    assert await reading == AT_PORTS
    await asking.until_waiting(0)


async def test_the_agents_stop_reading_if_the_caller_leaves(asking: Asking) -> None:
    reading = asyncio.create_task(asking.ask("wait", timeout=3600))
    await asking.until_waiting(1)
    await cancel_and_wait(reading)
    await asking.until_waiting(0)
    assert not any(each.reads for manager in asking.swarm.managers.values() for each in manager.service.hub.sessions())


async def test_a_flood_of_reads_leaves_the_session_to_its_heartbeats(asking: Asking) -> None:
    results = await asyncio.gather(*(asking.ask() for _ in range(2 * int(local.RATE[1]))))
    assert {result["n1"] for result in results} == {"session of n1", "port"}
