"""How users' calls reach a node, and which node builds for users outside the swarm."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, from_rpc
from swarm.basics.names import DISK_FULL, NODE_METADATA_KEY
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.v1 import node_pb2, types_pb2
from swarm.v1.container_calls_pb2_grpc import ContainersStub
from swarm.v1.containers_pb2 import ContainerRequest, CreateContainerRequest, CreateContainerResponse, LocalContainer
from swarm.v1.containers_pb2_grpc import NodeContainersServicer, add_NodeContainersServicer_to_server
from swarm.v1.inside_pb2 import LookRequest, LookResponse
from swarm.v1.inside_pb2_grpc import NodeInsideServicer, add_NodeInsideServicer_to_server
from swarm.v1.node_pb2_grpc import BuildHostStub, ImagesServicer, add_ImagesServicer_to_server

from orchestrator.api.nodes.image_hosts import build_host
from orchestrator.api.nodes.proxy import NodeCalls
from orchestrator.core.store import Create, Snapshot
from tests.support.managers.api import Api

ACTIVE, DRAIN = types_pb2.AVAILABILITY_ACTIVE, types_pb2.AVAILABILITY_DRAIN


def node(id_: str, number: int, *, manager: bool = False, drained: bool = False, full: bool = False) -> types_pb2.Node:
    made = types_pb2.Node(id=id_, number=number)
    made.role = types_pb2.NODE_ROLE_MANAGER if manager else types_pb2.NODE_ROLE_WORKER
    made.spec.availability = DRAIN if drained else ACTIVE
    made.status.state = types_pb2.NODE_STATE_READY
    if full:
        made.description.problems.add(kind=DISK_FULL)
    return made


async def state(*nodes: types_pb2.Node) -> Snapshot:
    api = await Api().start()
    present = [Create(one) for one in nodes]
    await api.transactions.commit(present)
    return api.snapshot


async def test_the_first_worker_with_room_builds() -> None:
    workers = node("w1", 12, full=True), node("w2", 13, drained=True), node("w3", 14), node("w4", 15)
    assert build_host([node("m9", 11, manager=True), *workers]).id == "w3"
    assert build_host([node("m9", 11, manager=True), *workers[:2]]).id == "m9"
    with pytest.raises(FailedPrecondition, match="no node can build images"):
        build_host(workers[:2])


class Images(ImagesServicer):
    async def Load(self, requests: AsyncIterator[node_pb2.ImageChunk], context: Any) -> Any:  # type: ignore[override]
        sizes = [len(request.data) async for request in requests]
        yield node_pb2.ImageProgress(line=f"{len(sizes)} parts")
        yield node_pb2.ImageProgress(image_id=str(sum(sizes)))

    async def List(self, request: node_pb2.ListImagesRequest, context: Any) -> Any:
        return node_pb2.ListImagesResponse(images=[node_pb2.ImageInfo(id="x")])

    async def Remove(self, request: node_pb2.RemoveImageRequest, context: Any) -> Any:
        raise InvalidArgument("no such name")


async def test_calls_are_passed_on_to_its_agent(tmp_path: Path) -> None:
    agent, manager = RpcServer(), RpcServer()
    add_ImagesServicer_to_server(Images(), agent.server)
    agent.listen_unix(tmp_path / "agent")
    found = await state(node("w1", 12))
    channel = open_local(tmp_path / "agent")
    manager.server.add_generic_rpc_handlers((NodeCalls(lambda: found, lambda _: channel),))
    manager.listen_unix(tmp_path / "manager")
    await agent.start()
    await manager.start()
    async with open_local(tmp_path / "manager") as outside:
        stub = BuildHostStub(outside)
        parts = [node_pb2.ImageChunk(data=b"x" * 1000) for _ in range(50)]
        answers = [answer async for answer in stub.Load(iter(parts))]  # type: ignore[attr-defined]
        assert (answers[0].line, answers[-1].image_id) == ("50 parts", "50000")
        assert (await stub.List(node_pb2.ListImagesRequest())).images[0].id == "x"  # type: ignore[misc]
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Remove(node_pb2.RemoveImageRequest())  # type: ignore[misc]
        assert isinstance(from_rpc(refused.value), InvalidArgument) and "no such name" in str(from_rpc(refused.value))
    await channel.close()
    await manager.stop(0)
    await agent.stop(0)


class Containers(NodeContainersServicer):
    async def Get(self, request: ContainerRequest, context: Any) -> LocalContainer:
        return LocalContainer(name=request.reference)

    async def Create(self, request: CreateContainerRequest, context: Any) -> CreateContainerResponse:
        return CreateContainerResponse(id="made")


class Inside(NodeInsideServicer):
    async def Look(self, request: LookRequest, context: Any) -> LookResponse:
        return LookResponse(notices=["from inside"])


async def test_calls_for_containers_go_to_the_node_that_they_name(tmp_path: Path) -> None:
    agent, manager = RpcServer(), RpcServer()
    add_NodeContainersServicer_to_server(Containers(), agent.server)
    add_NodeInsideServicer_to_server(Inside(), agent.server)
    agent.listen_unix(tmp_path / "agent")
    found, asked = await state(node("w1", 12), node("w2", 13)), []

    def channel_of(chosen: types_pb2.Node) -> grpc.aio.Channel:
        asked.append(chosen.id)
        return channel

    channel = open_local(tmp_path / "agent")
    manager.server.add_generic_rpc_handlers((NodeCalls(lambda: found, channel_of),))
    manager.listen_unix(tmp_path / "manager")
    await agent.start()
    await manager.start()
    async with open_local(tmp_path / "manager") as outside:
        stub: Any = ContainersStub(outside)
        named = ((NODE_METADATA_KEY, b"w2"),)
        assert (await stub.Get(ContainerRequest(reference="x"), metadata=named)).name == "x"
        assert (await stub.Look(LookRequest(), metadata=named)).notices == ["from inside"]
        assert asked == ["w2", "w2"]
        for metadata, sentence in (
            (((NODE_METADATA_KEY, "é".encode()),), '"é" was not found'),
            ((), "choose with --node: "),
        ):
            with pytest.raises(grpc.aio.AioRpcError, match=sentence):
                await stub.Get(ContainerRequest(reference="x"), metadata=metadata)
    await channel.close()
    await manager.stop(0)
    await agent.stop(0)


async def test_an_older_node_gets_no_container_whose_check_it_cannot_run(tmp_path: Path) -> None:
    agent, manager = RpcServer(), RpcServer()
    add_NodeContainersServicer_to_server(Containers(), agent.server)
    agent.listen_unix(tmp_path / "agent")
    old, new = node("old", 12), node("new", 13)
    old.description.feature_level, new.description.feature_level = OLDEST, SUPPORTED
    found, channel = await state(old, new), open_local(tmp_path / "agent")
    manager.server.add_generic_rpc_handlers((NodeCalls(lambda: found, lambda _: channel),))
    manager.listen_unix(tmp_path / "manager")
    await agent.start()
    await manager.start()
    async with channel, open_local(tmp_path / "manager") as outside:
        stub: Any = ContainersStub(outside)

        async def create(on: bytes, url: str) -> str:
            request = CreateContainerRequest()
            request.spec.task.container.health.url = url
            return str((await stub.Create(request, metadata=((NODE_METADATA_KEY, on),))).id)

        assert await create(b"old", "tcp://:1") == await create(b"new", "grpc://:1") == "made"
        with pytest.raises(grpc.aio.AioRpcError, match=r"does not know task\.container\.health\.url with grpc:"):
            await create(b"old", "grpc://:1")
    await manager.stop(0)
    await agent.stop(0)
