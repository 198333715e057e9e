"""The gRPC services behind Docker's API: those of `swarmd` on this host, and those of the managers.

`await node.containers.Get(request)` and `async for event in node.containers.Events(request)` look like calls of the
generated stubs. But they raise SwarmError and follow `orchestrator.client.failover`. Nothing connects, and no
stub is imported, before the first call.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from contextvars import ContextVar
from functools import cached_property, partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf import descriptor_pool
from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument, NotManager
from swarm.host.summary import SUMMARY_FILE, NodeSummary, read_summary
from swarm.identity.authorization import ActionTarget, authorize
from swarm.identity.peers import LOCAL_PEER, Peer
from swarm.identity.redaction import redacted
from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.rules.feature_levels import OLDEST, SUPPORTED, check_managers, needed_level
from swarm.rules.upgrade_routes import check_swarm
from swarm.v1.control_pb2 import GetClusterRequest
from swarm.v1.node_pb2 import GetStateRequest

from orchestrator.client.aio import AsyncCaller
from orchestrator.client.failover import Policy, has_field
from orchestrator.client.target import THIS_HOST, Endpoint

if TYPE_CHECKING:
    from swarm.v1.containers_pb2_grpc import NodeContainersAsyncStub
    from swarm.v1.control_pb2_grpc import ControlAsyncStub, ManagerLockAsyncStub
    from swarm.v1.inside_pb2_grpc import InsideAsyncStub, NodeInsideAsyncStub
    from swarm.v1.node_pb2 import LocalState
    from swarm.v1.node_pb2_grpc import ImagesAsyncStub, LocalNodeAsyncStub, NodeAgentAsyncStub, NodeVolumesAsyncStub
    from swarm.v1.overview_pb2_grpc import OverviewAsyncStub
    from swarm.v1.users_pb2_grpc import UsersAsyncStub


class Service:
    """One gRPC service. It has the methods of its stub."""

    def __init__(
        self,
        caller: AsyncCaller,
        make_stub: Callable[[grpc.aio.Channel], Any],
        check: Callable[[Any], Awaitable[None]] | None = None,
    ) -> None:
        """`check` raises SwarmError for requests that must not be sent."""
        service = f"swarm.v1.{make_stub.__name__.removesuffix('Stub')}"
        self._caller, self._prefix = caller, f"/{service}/"
        self._methods = descriptor_pool.Default().FindServiceByName(service).methods_by_name
        self._make_stub = make_stub
        self._check = check

    def __getattr__(self, name: str) -> Callable[..., Any]:
        self._authorize(name)  # now, so that the client gets the refusal before a streamed response begins
        return partial(self._stream if self._methods[name].server_streaming else self._call, name)

    def _authorize(self, name: str, request: Any = None) -> None:
        kind = getattr(request, "kind", "")
        authorize(acting.get(), self._prefix + name, ActionTarget(kind) if kind else None)

    def _method(self, name: str, channel: grpc.aio.Channel) -> Any:
        return getattr(self._caller.stub(self._make_stub, channel), name)

    async def _admit(self, name: str, request: Any) -> None:
        self._authorize(name, request)
        if isinstance(request, Message) and (size := request.ByteSize()) > MAX_MESSAGE_BYTES:
            raise InvalidArgument(
                f"the request takes {size} bytes, and at most {MAX_MESSAGE_BYTES} are allowed; send less"
            )
        if self._check is not None:
            await self._check(request)

    async def _call(self, name: str, request: Any, *, timeout: float | None = None) -> Any:
        await self._admit(name, request)
        response = await self._caller.call(partial(self._method, name), request, timeout)
        return redacted(acting.get(), self._prefix + name, response)

    async def _stream(self, name: str, request: Any, *, timeout: float | None = None) -> AsyncGenerator[Any]:
        await self._admit(name, request)
        async with aclosing(self._caller.stream(partial(self._method, name), request, timeout)) as responses:
            async for response in responses:
                yield redacted(acting.get(), self._prefix + name, response)


# The client whose request is being handled. The local sockets let this process do everything, so `Service` applies the
# client's rights to each call and to its responses.
acting: ContextVar[Peer] = ContextVar("acting", default=LOCAL_PEER)


def _lazy(module: str, stub: str) -> Any:
    """An attribute that imports a stub of `swarm.v1` and makes its `Service` when it is first used."""
    return cached_property(lambda self: self._service(getattr(import_module(f"swarm.v1.{module}"), stub)))


class LocalDaemon:
    """The client of this host's `swarmd`."""

    # Containers and local networks, and the creation of volumes.
    containers: NodeContainersAsyncStub = _lazy("containers_pb2_grpc", "NodeContainersStub")
    images: ImagesAsyncStub = _lazy("node_pb2_grpc", "ImagesStub")
    volumes: NodeVolumesAsyncStub = _lazy("node_pb2_grpc", "NodeVolumesStub")
    # Commands in containers, and what containers use.
    inside: NodeInsideAsyncStub = _lazy("inside_pb2_grpc", "NodeInsideStub")
    logs: NodeAgentAsyncStub = _lazy("node_pb2_grpc", "NodeAgentStub")
    # Whether this host is in a swarm, and how it joins and leaves.
    membership: LocalNodeAsyncStub = _lazy("node_pb2_grpc", "LocalNodeStub")

    def __init__(self, endpoint: Endpoint) -> None:
        self.caller = AsyncCaller(lambda: [endpoint], Policy("node daemon", at_most_once=True))
        self._summary_file = Path(endpoint.address).with_name(SUMMARY_FILE)

    async def summary(self) -> NodeSummary:
        """Whether this host is a member of a swarm, and in which role. It costs a call only after a change."""
        return read_summary(self._summary_file) or NodeSummary.of(await state_of(self))

    def _service(self, make_stub: Callable[[grpc.aio.Channel], Any]) -> Any:
        return Service(self.caller, make_stub)


async def state_of(node: LocalDaemon) -> LocalState:
    """Asks for the node's whole state. For most requests, `LocalDaemon.summary` is enough."""
    return await node.membership.GetState(GetStateRequest())


class RemoteManagers:
    """The managers of the swarm, if this host can ask them."""

    control: ControlAsyncStub = _lazy("control_pb2_grpc", "ControlStub")
    overview: OverviewAsyncStub = _lazy("overview_pb2_grpc", "OverviewStub")  # events
    users: UsersAsyncStub = _lazy("users_pb2_grpc", "UsersStub")
    # Commands in tasks on any node, and what tasks use.
    inside: InsideAsyncStub = _lazy("inside_pb2_grpc", "InsideStub")
    # Of a manager on this host that waits for the unlock key.
    lock: ManagerLockAsyncStub = _lazy("control_pb2_grpc", "ManagerLockStub")

    def __init__(self, find: Callable[[], Sequence[Endpoint]]) -> None:
        self.caller = AsyncCaller(find)
        self._level = 0  # as far as it is known; it never decreases

    def _service(self, make_stub: Callable[[grpc.aio.Channel], Any]) -> Any:
        return Service(self.caller, make_stub, self.check)

    async def check(self, request: Any) -> None:
        """Raises FailedPrecondition if some managers of the swarm would drop a field of the request, or if it writes
        to a swarm that is too old."""
        if self._level >= SUPPORTED or not isinstance(request, Message):
            return
        floor = OLDEST if has_field(request, "request_id") else 0
        if max(floor, needed_level(request).level) > self._level:
            self._level = (await self.control.GetCluster(GetClusterRequest())).cluster.feature_level
            if floor:
                check_swarm(self._level)
            check_managers(request, self._level)


class ManagersHere(RemoteManagers):
    """The manager on this host, which forwards what only the leader can do. There may be none."""

    def __init__(self, socket: Path, node: LocalDaemon) -> None:
        endpoint = Endpoint(THIS_HOST, str(socket))
        super().__init__(lambda: [endpoint])
        self._socket, self._node = socket, node

    async def check(self, request: Any) -> None:
        """Raises NotManager if this host has no manager. A call waits for one that is still starting."""
        if not self._socket.exists() and not (state := await self._node.summary()).control_socket:
            raise NotManager(_WORKER if state.state == "active" else _NO_SWARM)
        await super().check(request)


# Clients match these messages.
_WORKER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on "
    "a manager node or promote the current node to a manager."
)
_NO_SWARM = (
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try '
    "again."
)
