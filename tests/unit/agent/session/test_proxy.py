"""What the proxy gets of the assignments, and how acknowledgements wait for it."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from google.protobuf.message import Message
from swarm.basics.errors import InternalError
from swarm.basics.packing import packed
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.proxy_pb2 import ProxySettings, RoutedService
from swarm.v1.routes_pb2 import Route, RouteSecret

from agent.proxy.snapshot import ProxySnapshot
from agent.session.assigned import Assigned
from agent.session.mirror import Self
from agent.session.proxy import ProxyApplier, routed_large_services
from tests.support.agents.fakes import FakeDataPlane
from tests.support.waiting import until

Object = dispatcher.AssignedObject


def other(message: Message) -> Object:
    return Object(other=packed(message), memory_only=True)


def endpoint(task_id: str, service_id: str = "web", network_id: str = "in") -> Object:
    return Object(endpoint=dispatcher.Endpoint(network_id=network_id, task_id=task_id, service_id=service_id))


def routed(domain: str) -> Object:
    return other(RoutedService(id="web", routes=[Route(domain=domain, basic_auth=RouteSecret(id="s1", name="users"))]))


PROXY_NODE = (
    Object(network=types.Network(id="in", spec=types.NetworkSpec(ingress=True))),
    other(ProxySettings(id="proxy")),
    routed("a.test"),
    *(other(types.Secret(id=id_, spec=types.FileSpec(data=b"data"))) for id_ in ("s1", "of a task")),
    endpoint("t1"),
    endpoint("t1", network_id="back"),
    endpoint("t2", "db"),
)


class Node:
    """Its proxy blocks while `may_finish` is clear."""

    def __init__(self, path: Path) -> None:
        self.snapshots: list[ProxySnapshot | None] = []
        self.acknowledged = 0
        self.may_finish = asyncio.Event()
        self.may_finish.set()
        self.assigned = Assigned(
            path / "assignments",
            FakeDataPlane(),
            random.Random(1),
            lambda: Self("n1", 1, "10.0.0.1"),
            apply_tasks=lambda _: None,
            apply_proxy=self.apply,
            acknowledge=lambda index: setattr(self, "acknowledged", index),
            proxy_timeout=600,
        )

    async def apply(self, snapshot: ProxySnapshot | None) -> None:
        self.snapshots.append(snapshot)
        await self.may_finish.wait()

    async def receive(self, index: int, *changes: Object, complete: bool = False) -> None:
        await self.assigned.receive(dispatcher.Assignments(epoch=1, index=index, changes=changes, complete=complete))
        await until(lambda: self.assigned.networks.applied_index == index)
        await until(lambda: self.acknowledged == index or not self.may_finish.is_set())


@contextlib.asynccontextmanager
async def running(path: Path) -> AsyncIterator[Node]:
    node = Node(path)
    await node.assigned.load()
    tasks = [asyncio.create_task(part.run()) for part in (node.assigned.networks, node.assigned.proxy)]
    try:
        yield node
    finally:
        await cancel_and_wait(*tasks)


async def test_the_proxy_skips_the_tasks_of_a_node_that_cannot_encrypt(tmp_path: Path) -> None:
    ingress = types.Network(id="in", encrypted=True, spec=types.NetworkSpec(ingress=True))
    far = dispatcher.Endpoint(network_id="in", task_id="t1", service_id="web", node_id="n2", serving=True)
    changes = Object(network=ingress), Object(endpoint=far), Object(peer=dispatcher.NodePeer(node_id="n2", number=2))
    async with running(tmp_path) as node:
        await node.receive(1, *PROXY_NODE, *changes, complete=True)
        await node.receive(2, Object(mesh=types.Mesh(cut_off=[2])))
        await node.receive(3, Object(mesh=types.Mesh()))
        assert [each.endpoints[0].serving for each in node.snapshots] == [True, False, True]


async def test_the_proxy_gets_only_what_its_routes_need_and_each_change_of_that(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        await node.receive(1, *PROXY_NODE, complete=True)
        (first,) = node.snapshots
        assert first is not None and first.secrets == {"s1": b"data"}
        assert [(each.network_id, each.task_id) for each in first.endpoints] == [("in", "t1")]

        await node.receive(2, endpoint("t3", "db"))
        await node.receive(3, routed("b.test"))
        assert [each and each.services[0].routes[0].domain for each in node.snapshots] == ["a.test", "b.test"]

        large = [dispatcher.LargeService(network_id=a, service_id=b) for a in ("in", "back") for b in ("web", "db")]
        await node.receive(4, *(Object(large_service=each) for each in large))
        assert routed_large_services(node.assigned.mirror) == {"in/web"}

        await node.receive(5, complete=True)
        await node.receive(6, endpoint("t4"))
        assert node.snapshots[2:] == [None]


async def test_a_restarted_agent_leaves_its_proxy_alone_until_a_session_brings_the_routes(tmp_path: Path) -> None:
    async with running(tmp_path) as before:
        await before.receive(1, *PROXY_NODE, complete=True)
    async with running(tmp_path) as node:
        await until(lambda: node.assigned.networks.applied_index == 1)
        await node.receive(2, *PROXY_NODE, complete=True)
        assert node.snapshots == before.snapshots


async def test_the_proxy_does_not_start_before_the_first_view_however_slow_it_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.session.assigned.NETWORKS_TIMEOUT", 0)
    snapshots_before_the_view = []

    async def fail_slowly(*_: object) -> None:
        await asyncio.sleep(0.05)
        snapshots_before_the_view.append(len(node.snapshots))
        raise InternalError("the mesh cannot be set up")

    monkeypatch.setattr(FakeDataPlane, "apply", fail_slowly)
    async with running(tmp_path) as node:
        await node.assigned.receive(dispatcher.Assignments(epoch=1, index=1, changes=PROXY_NODE, complete=True))
        await until(lambda: node.snapshots and snapshots_before_the_view)
        assert snapshots_before_the_view[0] == 0


async def test_acknowledgements_wait_for_the_proxy_and_networks_do_not(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        await node.receive(1, *PROXY_NODE, complete=True)
        node.may_finish.clear()
        await node.receive(2, endpoint("t3"))
        await node.receive(3, endpoint("t4"))
        assert node.acknowledged == 1
        node.may_finish.set()
        await until(lambda: node.acknowledged == 3)


async def test_a_proxy_that_hangs_holds_acknowledgements_back_only_for_a_while(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.may_finish.clear()
    node.assigned.mirror.receive(dispatcher.Assignments(epoch=1, index=1, changes=PROXY_NODE, complete=True))
    progress = asyncio.Event()
    applier = ProxyApplier(lambda: Self("n1", 1, ""), node.apply, lambda _: asyncio.sleep(0), progress.set, timeout=0)
    applier.submit(node.assigned.mirror)
    assert applier.confirmed(1) == 0
    task = asyncio.create_task(applier.run())
    await progress.wait()
    assert applier.confirmed(7) == 7
    await cancel_and_wait(task)
