"""Which task `exec SERVICE` and the like choose, and how the manager passes on what its node says."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from swarm.basics.names import STACK_LABEL
from swarm.identity.peers import Peer, Role
from swarm.rpc import servers
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types
from swarm.v1.inside_pb2_grpc import NodeInsideServicer, add_NodeInsideServicer_to_server
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.api.nodes.inside import InsideService, running_task
from orchestrator.core.store import Create, Snapshot
from tests.support.managers.api import Api, web
from tests.support.members import with_rights
from tests.support.waiting import idle


def test_a_service_means_a_task_that_serves_on_a_node_that_is_up() -> None:
    service = types.Service(id="s", spec=types.ServiceSpec(name="web"))
    nodes = [
        types.Node(id=id_, number=number, status=types.NodeStatus(state=state))
        for number, (id_, state) in enumerate([("lost", types.NODE_STATE_DOWN), ("up", types.NODE_STATE_READY)], 1)
    ]
    running = types.TaskStatus(state=types.TASK_STATE_RUNNING)

    def task(id_: str, slot: int, node: str, desired: types.TaskState.ValueType = types.TASK_STATE_RUNNING) -> Create:
        return Create(
            types.Task(id=id_, service_id="s", slot=slot, node_id=node, status=running, desired_state=desired)
        )

    lost, leaving = task("a", 1, "lost"), task("b", 1, "up", types.TASK_STATE_SHUTDOWN)
    snapshot = Snapshot().with_changes([Create(service), *map(Create, nodes), lost])
    with pytest.raises(FailedPrecondition, match="has no task that runs"):
        running_task(snapshot, "web")
    unready = task("e", 1, "up")
    unready.object.status.CopyFrom(
        types.TaskStatus(state=types.TASK_STATE_STARTING, health=types.HEALTH_STATE_STARTING)
    )
    snapshot = snapshot.with_changes([unready])
    assert running_task(snapshot, "web").id == running_task(snapshot, "e").id == "e", (
        "users must see why it is not ready"
    )
    snapshot = snapshot.with_changes([leaving])
    assert running_task(snapshot, "web").id == "b", "better than none"
    snapshot = snapshot.with_changes([task("c", 2, "up"), task("d", 3, "up")])
    assert running_task(snapshot, "web").id == "c"


async def test_a_node_that_refuses_has_got_the_first_request_only(tmp_path: Path) -> None:
    """With a second request on the way, gRPC at times reported a broken connection instead of the refusal."""
    early = []

    class Refusing(NodeInsideServicer):
        async def Connect(
            self, requests: AsyncIterator[inside.ConnectRequest], context: Any
        ) -> AsyncIterator[inside.ConnectResponse]:
            await anext(requests)
            with suppress(TimeoutError):
                early.append(await asyncio.wait_for(anext(requests), 0.2))
            raise InvalidArgument('user "nobody" is not there')
            yield

    async def requests() -> AsyncIterator[inside.ConnectRequest]:
        yield inside.ConnectRequest(opening=inside.Opening(reference="t1", resume=True))
        yield inside.ConnectRequest(data=b"more")

    api = await Api().start()
    await api.transactions.commit([Create(types.Task(id="t1", node_id=next(iter(api.snapshot.nodes)).id))])
    agent = RpcServer()
    add_NodeInsideServicer_to_server(Refusing(), agent.server)
    agent.listen_unix(tmp_path / "agent.sock")
    await agent.start()
    manager: Any = InsideService(api.store, api.log, lambda _: open_local(tmp_path / "agent.sock"), None)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match='user "nobody" is not there'):
        await anext(manager.Connect(requests(), None))
    await agent.stop(0)
    assert early == []


async def test_passwords_in_command_lines_are_for_administrators(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Viewers see which programs run, and the log says who ran which program."""

    class Node(NodeInsideServicer):
        async def Connect(self, requests: Any, context: Any) -> AsyncIterator[inside.ConnectResponse]:
            yield inside.ConnectResponse(opened=inside.Opened())

    async def requests() -> AsyncIterator[inside.ConnectRequest]:
        opening = inside.Opening(reference="t1")
        opening.exec.arguments.extend(["psql", "--password", "secret"])
        yield inside.ConnectRequest(opening=opening)

    async def record(event: types.Event) -> None:
        raise Unavailable("there is no leader")

    api = await Api().start()
    task = types.Task(id="t1", node_id=next(iter(api.snapshot.nodes)).id)
    task.status.state = types.TASK_STATE_RUNNING
    await api.transactions.commit([Create(task)])
    agent = RpcServer()
    add_NodeInsideServicer_to_server(Node(), agent.server)
    agent.listen_unix(tmp_path / "agent.sock")
    await agent.start()
    manager: Any = InsideService(api.store, api.log, lambda _: open_local(tmp_path / "agent.sock"), record)
    servers._peer.set(Peer("ann", Role.ADMIN, "cluster1"))
    with caplog.at_level("INFO"):
        assert [answer async for answer in manager.Connect(requests(), None)]
        await idle()
    await agent.stop(0)
    assert "ann: exec_start: psql in task t1" in caplog.text and "ann used exec_start: psql: " in caplog.text
    assert "secret" not in caplog.text


async def test_a_member_resumes_only_sessions_of_the_task_that_was_checked(tmp_path: Path) -> None:
    class Node(NodeInsideServicer):
        async def Connect(self, requests: Any, context: Any) -> AsyncIterator[inside.ConnectResponse]:
            yield inside.ConnectResponse(data=(await anext(requests)).opening.session_id.encode())

    async def session_on_node(task_id: str) -> list[bytes]:
        async def requests() -> AsyncIterator[inside.ConnectRequest]:
            yield inside.ConnectRequest(opening=inside.Opening(reference=task_id, session_id="1" * 32, resume=True))

        return [answer.data async for answer in manager.Connect(requests(), None)]

    api = await Api().start()
    node_id = next(iter(api.snapshot.nodes)).id
    team = Team(id="t", spec=TeamSpec(name="shop", networks=["default"]))
    revision = types.ServiceRevision(id="r", spec=web("shop-web"))
    tasks = [types.Task(id=id_, service_name="shop-web", revision_id="r", node_id=node_id) for id_ in ("t1", "t2")]
    await api.transactions.commit([Create(each) for each in (team, revision, *tasks)])
    agent = RpcServer()
    add_NodeInsideServicer_to_server(Node(), agent.server)
    agent.listen_unix(tmp_path / "agent.sock")
    await agent.start()
    manager: Any = InsideService(api.store, api.log, lambda _: open_local(tmp_path / "agent.sock"), None)  # type: ignore[arg-type]
    servers._peer.set(with_rights(Peer("ann", Role.USER, "cluster1")))
    first, again, other = [await session_on_node(id_) for id_ in ("t1", "t1", "t2")]
    await agent.stop(0)
    assert first == again != other and len(first[0]) == 32


async def test_nodes_without_tasks_say_what_they_use_too(tmp_path: Path) -> None:
    class Node(NodeInsideServicer):
        async def Look(self, request: inside.LookRequest, context: Any) -> inside.LookResponse:
            return inside.LookResponse(hosts=[inside.HostUsage(cpus=4)] if request.hosts else ())

    api = await Api().start()
    agent = RpcServer()
    add_NodeInsideServicer_to_server(Node(), agent.server)
    agent.listen_unix(tmp_path / "agent.sock")
    await agent.start()
    manager: Any = InsideService(api.store, api.log, lambda _: open_local(tmp_path / "agent.sock"), None)  # type: ignore[arg-type]
    servers._peer.set(Peer("ann", Role.ADMIN, "cluster1"))
    answer = await manager.Look(inside.LookRequest(hosts=True), None)
    assert list(answer.hosts) == [inside.HostUsage(node_id=next(iter(api.snapshot.nodes)).id, cpus=4)]
    assert not (await manager.Look(inside.LookRequest(), None)).hosts
    await agent.stop(0)


async def test_a_node_gives_only_the_usage_of_its_own_tasks(tmp_path: Path) -> None:
    class Node(NodeInsideServicer):
        async def Look(self, request: inside.LookRequest, context: Any) -> inside.LookResponse:
            return inside.LookResponse(tasks=[{"task_id": "t1"}, {"task_id": "t2"}])

    api, running = await Api().start(), types.TaskStatus(state=types.TASK_STATE_RUNNING)
    tasks = [types.Task(id=id_, node_id=node_id, status=running) for id_, node_id in (("t1", "m1"), ("t2", "w1"))]
    await api.transactions.commit([Create(each) for each in (types.Node(id="w1", number=2), *tasks)])
    agent = RpcServer()
    add_NodeInsideServicer_to_server(Node(), agent.server)
    agent.listen_unix(tmp_path / "agent.sock")
    await agent.start()
    manager: Any = InsideService(api.store, api.log, lambda _: open_local(tmp_path / "agent.sock"), None)  # type: ignore[arg-type]
    servers._peer.set(Peer("ann", Role.ADMIN, "cluster1"))
    response = await manager.Look(inside.LookRequest(references=["t1", "t2"]), None)
    await agent.stop(0)
    assert sorted(usage.task_id for usage in response.tasks) == ["t1", "t2"]


async def test_a_stack_means_the_running_tasks_of_its_services(tmp_path: Path) -> None:
    class Node(NodeInsideServicer):
        async def Look(self, request: inside.LookRequest, context: Any) -> inside.LookResponse:
            return inside.LookResponse(tasks=[{"task_id": each} for each in request.references])

    api = await Api().start()
    changes = [Create(Team(id="team1", spec=TeamSpec(name="blog")))]
    for name, stack in (
        ("shop_api", "shop"),
        ("shop_db", "shop"),
        ("shop_job", "shop"),
        ("blog_web", "blog"),
        ("blog", ""),
    ):
        spec = types.ServiceSpec(name=name, labels={STACK_LABEL: stack} if stack else {})
        task = types.Task(id=f"t-{name}", service_id=f"s-{name}", service_name=name, slot=1, node_id="m1")
        task.status.state = types.TASK_STATE_COMPLETE if name == "shop_job" else types.TASK_STATE_RUNNING
        changes += [Create(types.Service(id=f"s-{name}", spec=spec)), Create(task)]
    await api.transactions.commit(changes)
    agent = RpcServer()
    add_NodeInsideServicer_to_server(Node(), agent.server)
    agent.listen_unix(tmp_path / "agent.sock")
    await agent.start()
    manager: Any = InsideService(api.store, api.log, lambda _: open_local(tmp_path / "agent.sock"), None)  # type: ignore[arg-type]

    async def tasks_of(name: str) -> list[str]:
        return sorted(
            usage.task_name for usage in (await manager.Look(inside.LookRequest(references=[name]), None)).tasks
        )

    servers._peer.set(Peer("ann", Role.ADMIN, "cluster1"))
    assert await tasks_of("shop") == ["shop_api.1", "shop_db.1"]
    assert await tasks_of("blog") == ["blog.1"], "the service wins"
    servers._peer.set(with_rights(Peer("bob", Role.USER, "cluster1")))
    with pytest.raises(NotFound):
        await tasks_of("shop")
    await agent.stop(0)
