"""The gRPC services behind the API."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, NotFound, NotManager, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1.containers_pb2 import CreateContainerRequest
from swarm.v1.node_pb2 import LocalState

from orchestrator.client.aio import resumed
from orchestrator.client.target import Endpoint
from orchestrator.docker_api.remote import LocalDaemon, ManagersHere, RemoteManagers
from tests.support.managers.api import ServedApi, web


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as served:
        yield served


async def test_a_lost_manager_is_replaced_by_another_one(served: ServedApi, tmp_path: Path) -> None:
    dead = Endpoint("m1", str(tmp_path / "none"))
    alive = Endpoint("m2", served.host.removeprefix("unix://"))
    managers = RemoteManagers(lambda: [dead, alive])
    created = await managers.control.CreateService(control.CreateServiceRequest(spec=web()))
    assert [each.id for each in served.api.snapshot.services] == [created.service.id]
    assert managers.caller.endpoints() == [alive, dead]
    with pytest.raises(NotFound):
        await managers.control.GetService(control.GetRequest(reference="none"))
    await managers.caller.close()


async def test_a_host_without_a_manager_says_so(tmp_path: Path) -> None:
    class Membership:
        async def GetState(self, _: object) -> object:
            return LocalState(state="active")

    node = LocalDaemon(Endpoint("swarmd", str(tmp_path / "swarmd.sock")))
    node.__dict__["membership"] = Membership()
    with pytest.raises(NotManager, match="is not a swarm manager"):
        await ManagersHere(tmp_path / "control.sock", node).control.GetInfo(control.GetInfoRequest())


async def test_a_call_waits_for_a_manager_that_is_starting(served: ServedApi, tmp_path: Path) -> None:
    """Right after a boot, `docker swarm unlock` was told that the swarm is not locked."""
    socket = tmp_path / "starting.sock"

    class Membership:
        async def GetState(self, _: object) -> LocalState:
            asyncio.get_running_loop().call_soon(socket.symlink_to, served.host.removeprefix("unix://"))
            return LocalState(state="active", control_socket=str(socket))

    node = LocalDaemon(Endpoint("swarmd", str(tmp_path / "swarmd.sock")))
    node.__dict__["membership"] = Membership()
    managers = ManagersHere(socket, node)
    assert (await managers.control.GetInfo(control.GetInfoRequest())).cluster_id == served.api.snapshot.cluster.id
    await managers.caller.close()


async def test_a_broken_stream_resumes_where_it_was() -> None:
    async def count(request: list[int]) -> AsyncIterator[int]:
        yield len(request)
        if len(request) < 3:
            raise Unavailable("the manager ended")

    request: list[int] = []
    async with asyncio.timeout(10):
        async for number in resumed(count, request):
            request.append(number)
    assert request == [0, 1, 2]


async def test_a_request_that_no_daemon_would_take_is_the_clients_mistake(tmp_path: Path) -> None:
    node = LocalDaemon(Endpoint("swarmd", str(tmp_path / "none")))
    with pytest.raises(InvalidArgument, match="at most 4194304 are allowed"):
        await node.containers.Create(CreateContainerRequest(name="x" * (5 << 20)))
    await node.caller.close()


async def test_unused_channels_are_closed_and_those_of_a_stream_stay(served: ServedApi) -> None:
    endpoint = Endpoint("m1", served.host.removeprefix("unix://"))
    managers = RemoteManagers(lambda: [endpoint])
    await managers.control.CreateService(control.CreateServiceRequest(spec=web()))
    channel = managers.caller.channel(endpoint)

    async with aclosing(managers.control.WatchService(control.WatchServiceRequest(reference="web"))) as progress:
        await anext(progress)
        await managers.caller.close_if_unused()
        assert managers.caller.channel(endpoint) is channel
    await managers.caller.close_if_unused()

    assert managers.caller.channel(endpoint) is not channel
    assert (await managers.control.GetService(control.GetRequest(reference="web"))).summary.service.spec.name == "web"
    await managers.caller.close()
