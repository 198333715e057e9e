"""Managers sum the counters of all proxies, and merge their access logs."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import MappingProxyType
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import LogRecord, ServiceLogsRequest
from swarm.v1.monitoring_pb2 import UsageHistory, UsageHistoryRequest, UsagePoint
from swarm.v1.monitoring_pb2_grpc import NodeUsageServicer, add_NodeUsageServicer_to_server
from swarm.v1.node_pb2 import TaskLogsRequest
from swarm.v1.node_pb2_grpc import NodeAgentServicer, add_NodeAgentServicer_to_server
from swarm.v1.traffic_pb2 import Responses, ServiceTraffic, Traffic, TrafficRequest
from swarm.v1.traffic_pb2_grpc import NodeProxyServicer, add_NodeProxyServicer_to_server

from orchestrator.core.store import Create, Update, copy_of
from tests.support.managers.api import CONTEXT, Api, web


class Agent(NodeAgentServicer, NodeProxyServicer, NodeUsageServicer):
    unrecorded: Sequence[int] = ()
    proxies: Mapping[int, int] = MappingProxyType({})

    async def GetTraffic(self, request: TrafficRequest, context: Any) -> Traffic:
        counted = ServiceTraffic(revisions={"r": Responses(classes={2: 3}, latency={5: 3})})
        return Traffic(services={"s1": counted}, seconds=request.seconds)

    async def GetUsageHistory(self, request: UsageHistoryRequest, context: Any) -> UsageHistory:
        used = {"cpu_seconds": 1, "memory_bytes": 10, "responses": Responses(classes={2: 3})}
        return UsageHistory(
            points=[UsagePoint(at=at, **used) for at in (60, 1_700_000_000 - 61)],
            unrecorded=self.unrecorded,
            proxies=self.proxies,
        )

    async def TaskLogs(self, request: TaskLogsRequest, context: Any) -> AsyncIterator[LogRecord]:
        yield LogRecord(
            at=timestamp(1), task_id="s1", line=f"{request.access.service_id}|{request.access.domain}".encode()
        )


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    """The managers m1 and m2 run proxies, m3 is down, and w1 is a worker."""
    async with AsyncExitStack() as stack:
        server = RpcServer()
        add_NodeAgentServicer_to_server(Agent(), server.server)
        add_NodeProxyServicer_to_server(Agent(), server.server)
        add_NodeUsageServicer_to_server(Agent(), server.server)
        server.listen_unix(tmp_path / "agent")
        await server.start()
        stack.push_async_callback(server.stop, 0)
        up, down = [await stack.enter_async_context(open_local(tmp_path / name)) for name in ("agent", "none")]
        made = await Api(lambda node: down if node.id == "m3" else up).start()
        nodes = [types.Node(id=name, number=number) for number, name in enumerate(("m2", "m3", "w1"), 2)]
        for node in nodes:
            node.spec.name = node.id
            node.role = types.NODE_ROLE_WORKER if node.id == "w1" else types.NODE_ROLE_MANAGER
            node.spec.desired_role = node.role
        nodes[1].status.state = types.NODE_STATE_DOWN
        service = types.Service(id="s1", spec=web())
        service.spec.routes.add(domain="*.app.test")
        await made.transactions.commit([*map(Create, nodes), Create(service)])
        yield made


async def test_a_proxy_that_is_down_is_named_and_the_others_are_summed(api: Api) -> None:
    traffic = await api.overview.GetTraffic(TrafficRequest(seconds=7), CONTEXT)
    assert traffic.services["s1"].revisions["r"] == Responses(classes={2: 6}, latency={5: 6})
    assert (traffic.seconds, traffic.missing) == (7, ['node "m3" does not answer: it is down'])


async def test_the_usage_history_sums_the_minutes_that_all_nodes_have_finished(api: Api) -> None:
    history = await api.overview.GetUsageHistory(UsageHistoryRequest(service_id="s1"), CONTEXT)
    assert history.points == [UsagePoint(at=60, cpu_seconds=2, memory_bytes=20, responses=Responses(classes={2: 6}))]
    assert history.missing == ['node "m3" does not answer: it is down']
    with pytest.raises(NotFound):
        await api.overview.GetUsageHistory(UsageHistoryRequest(service_id="other"), CONTEXT)


async def test_minutes_that_lack_the_part_of_a_lost_node_are_named(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    api.clock.advance(600)
    minute = int(api.clock.wall()) // 60 * 60

    async def partial(*changed: types.Node | types.Cluster) -> list[list[int]]:
        """How many minutes ago, for the responses and for the tasks."""
        await api.transactions.commit([Update(each) for each in changed])
        history = await api.overview.GetUsageHistory(UsageHistoryRequest(service_id="s1"), CONTEXT)
        named = history.partial_responses, history.partial_usage
        return [[(minute - at) // 60 for at in each if at >= minute - 600] for each in named]

    task = types.Task(id="t1", service_id="s1", slot=1, node_id="m2")
    task.status.state = types.TASK_STATE_RUNNING
    task.status.running_since.FromSeconds(minute - 330)
    await api.transactions.commit([Create(task)])
    assert await partial() == [list(range(10, 0, -1)), []]  # without their own count, there were three proxies
    monkeypatch.setattr(Agent, "proxies", {minute - 60 * ago: 3 if ago > 8 else 2 for ago in range(11)})
    assert await partial() == [[10, 9], []]  # the others have served all requests since m3 was lost

    monkeypatch.setattr(Agent, "unrecorded", [minute - 60 * ago for ago in (20, 7, 2)])
    assert await partial() == [[10, 9, 7, 2], [2]]

    assert api.snapshot.cluster is not None
    cluster = copy_of(api.snapshot.cluster)
    cluster.revoked_nodes.add(node_id="gone", at=timestamp(minute - 200))
    assert await partial(cluster) == [[10, 9, 7, 2], [10, 9, 8, 7, 6, 2]]  # it was no proxy, but may have had tasks

    demoted = copy_of(api.snapshot.nodes["m1"])
    demoted.role = demoted.spec.desired_role = types.NODE_ROLE_WORKER
    assert (await partial(demoted))[0] == list(range(10, 0, -1))


async def test_access_logs_by_domain_or_service(api: Api) -> None:
    async def lines(reference: str) -> list[str]:
        records = api.service.ServiceLogs(ServiceLogsRequest(reference=reference, access=True, tail=-1), CONTEXT)
        return sorted(
            [f"{each.task_name} {each.line.decode()}{each.missing * each.node_name}" async for each in records]
        )

    with pytest.raises(FailedPrecondition, match="--proxy-access-log"):
        await lines("")
    assert api.snapshot.cluster is not None
    cluster = copy_of(api.snapshot.cluster)
    cluster.spec.proxy.access_log = True
    await api.transactions.commit([Update(cluster)])
    assert await lines("") == [" m3", "web |", "web |"]
    assert (await lines("web"))[1] == "web s1|"
    assert (await lines("X.app.test"))[1] == "web |x.app.test"
    with pytest.raises(NotFound, match=r'no domain and no service "app\.test"'):
        await lines("app.test")
