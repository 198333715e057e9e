"""The gRPC services behind Docker's API: those of `swarmd` on this host, and those of the managers.

`await node.containers.Get(request)` and `async for event in node.containers.Events(request)` look like calls of the
generated stubs. But they raise SwarmError, have a deadline, and try another endpoint if one is lost. Nothing connects, and no
stub is imported, before the first call.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from contextvars import ContextVar
from functools import cached_property, lru_cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import grpc
from google.protobuf.message import Message
from swarm.errors import (
    KIND_METADATA_KEY,
    DeadlineExceeded,
    InvalidArgument,
    ManagerLocked,
    NotManager,
    OutcomeUnknown,
    SwarmError,
    Unavailable,
    from_rpc,
)
from swarm.feature_levels import FIRST, check_managers, needed_level
from swarm.identity.authorization import Target, authorize
from swarm.identity.peers import LOCAL_PEER, Peer, TlsFiles
from swarm.identity.redaction import redacted
from swarm.ids import id_source
from swarm.names import MANAGER_TLS_NAME
from swarm.rpc.cancellation import raise_if_cancelled
from swarm.rpc.channels import MAX_MESSAGE_BYTES, open_channel, open_local
from swarm.rpc.retry import Backoff

if TYPE_CHECKING:
    from swarm.v1.containers_pb2_grpc import NodeContainersAsyncStub
    from swarm.v1.control_pb2_grpc import ControlAsyncStub, ManagerLockAsyncStub
    from swarm.v1.inside_pb2_grpc import InsideAsyncStub, NodeInsideAsyncStub
    from swarm.v1.node_pb2 import LocalState
    from swarm.v1.node_pb2_grpc import ImagesAsyncStub, LocalNodeAsyncStub, NodeAgentAsyncStub, NodeVolumesAsyncStub
    from swarm.v1.overview_pb2_grpc import OverviewAsyncStub
    from swarm.v1.system_pb2_grpc import NodeSystemAsyncStub

TIMEOUT = 60.0  # seconds for an answer, unless the caller says more
ATTEMPT_TIMEOUT = 8.0  # seconds for one manager, if there are others
PATIENCE = 10.0  # seconds to find a daemon that answers
RESUME_PAUSE = 0.2  # seconds before a broken stream is resumed
BACKOFF = Backoff(first=0.05, maximum=1.0)
_new_id = id_source()


class Endpoint(NamedTuple):
    """A place where a daemon may answer: a Unix socket, or HOST:PORT with the certificate in `tls`. `name` is for messages."""

    name: str
    address: str
    tls: Path | None = None

    def open(self) -> grpc.aio.Channel:
        if self.tls is None:
            return open_local(Path(self.address))
        return open_channel(self.address, TlsFiles(self.tls).read(), MANAGER_TLS_NAME)


class Places:
    """Endpoints that serve the same. `find` says which there are now."""

    def __init__(self, find: Callable[[], Sequence[Endpoint]]) -> None:
        self._find = find
        self._best: Endpoint | None = None  # that answered last
        self._channels: dict[Endpoint, grpc.aio.Channel] = {}

    def endpoints(self) -> list[Endpoint]:
        """The one that answered last comes first. Raises SwarmError if there is none."""
        found = list(self._find())
        if not found:
            raise Unavailable("no manager is running here")
        return sorted(found, key=lambda endpoint: endpoint != self._best)

    def channel(self, endpoint: Endpoint) -> grpc.aio.Channel:
        if endpoint not in self._channels:
            self._channels[endpoint] = endpoint.open()
        return self._channels[endpoint]

    def keep_to(self, endpoint: Endpoint) -> None:
        self._best = endpoint

    def forget(self, endpoint: Endpoint) -> None:
        """The next call connects anew, with the certificate that is there then. Calls that are under way go on."""
        self._channels.pop(endpoint, None)

    async def attempts(self) -> AsyncGenerator[Endpoint, None]:
        """Each endpoint, again and again with growing pauses, until our patience ends."""
        deadline = time.monotonic() + PATIENCE
        for pause in BACKOFF.delays(random.Random()):
            for endpoint in self.endpoints():
                yield endpoint
            if time.monotonic() + pause > deadline:
                return
            await asyncio.sleep(pause)

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()


class Service:
    """One gRPC service. It has the methods of its stub."""

    def __init__(
        self,
        places: Places,
        make_stub: Callable[[grpc.aio.Channel], Any],
        *,
        replicated: bool = False,
        check: Callable[[Any], Awaitable[None]] | None = None,
    ) -> None:
        """`replicated`: a request may be repeated at another endpoint, because managers recognise it by its id. `check`
        raises SwarmError for requests that must not be sent."""
        self._places, self._prefix = places, f"/swarm.v1.{make_stub.__name__.removesuffix('Stub')}/"
        self._make_stub = lru_cache(maxsize=1)(make_stub)  # a new stub costs more than a call
        self._replicated, self._check = replicated, check

    def __getattr__(self, name: str) -> Callable[..., Any]:
        self._authorize(name)  # now, so that the client gets the refusal before a streamed answer begins
        method = self._method(self._places.endpoints()[0], name)
        streams = (grpc.aio.UnaryStreamMultiCallable, grpc.aio.StreamStreamMultiCallable)
        return partial(self._stream if isinstance(method, streams) else self._call, name)

    def _authorize(self, name: str, request: Any = None) -> None:
        kind = getattr(request, "kind", "")
        authorize(acting.get(), self._prefix + name, Target(kind) if kind else None)

    def _method(self, endpoint: Endpoint, name: str) -> Any:
        return getattr(self._make_stub(self._places.channel(endpoint)), name)

    async def _call(self, name: str, request: Any, *, timeout: float | None = None) -> Any:
        self._authorize(name, request)
        if isinstance(request, Message) and "request_id" in request.DESCRIPTOR.fields_by_name:
            cast(Any, request).request_id = cast(Any, request).request_id or _new_id()
        if isinstance(request, Message) and (size := request.ByteSize()) > MAX_MESSAGE_BYTES:
            raise InvalidArgument(
                f"the request takes {size} bytes, and at most {MAX_MESSAGE_BYTES} are allowed; send less"
            )
        if self._check is not None:
            await self._check(request)
        several = len(self._places.endpoints()) > 1
        seconds = timeout or (ATTEMPT_TIMEOUT if several else TIMEOUT)
        failure: SwarmError = Unavailable("nothing answers")
        async for endpoint in self._places.attempts():
            try:
                answer = await self._method(endpoint, name)(request, timeout=seconds)
            except grpc.aio.AioRpcError as error:
                failure = self._failure(error, endpoint, request)
            else:
                self._places.keep_to(endpoint)
                return redacted(acting.get(), self._prefix + name, answer)
        raise failure

    async def _stream(self, name: str, request: Any, *, timeout: float | None = None) -> AsyncGenerator[Any, None]:
        """Once the first answer has come, a lost connection is an error."""
        self._authorize(name, request)
        if self._check is not None:
            await self._check(request)
        failure: SwarmError = Unavailable("nothing answers")
        async for endpoint in self._places.attempts():
            call = self._method(endpoint, name)(request, timeout=timeout)
            begun = False
            try:
                async for answer in call:
                    begun = True
                    yield redacted(acting.get(), self._prefix + name, answer)
            except grpc.aio.AioRpcError as error:
                failure = self._failure(error, endpoint, request)
                if begun:
                    raise failure from error
            else:
                self._places.keep_to(endpoint)
                return
            finally:
                call.cancel()
        raise failure

    def _failure(self, error: grpc.aio.AioRpcError, endpoint: Endpoint, request: Any) -> SwarmError:
        """Raises the error if it is final. Returns it if another attempt may succeed."""
        raise_if_cancelled()
        failure = from_rpc(error, endpoint.name)
        was_answered = any(key == KIND_METADATA_KEY for key, _ in error.trailing_metadata() or ())
        if not was_answered:
            self._places.forget(endpoint)
        was_sent = was_answered or "failed to connect" not in (error.details() or "").lower()
        retried = (Unavailable, OutcomeUnknown, ManagerLocked, *(() if was_answered else (DeadlineExceeded,)))
        may_repeat = not was_sent or (self._replicated and isinstance(failure, retried))
        if isinstance(failure, ManagerLocked | NotManager):  # only another manager can help
            may_repeat = endpoint != self._places.endpoints()[-1]
        if not may_repeat or not isinstance(request, Message):  # a stream of requests can be read only once
            raise failure from error
        return failure


# The client whose request is being answered. The local sockets let this process do everything, so `Service` applies the
# client's rights to each call and to its answers.
acting: ContextVar[Peer] = ContextVar("acting", default=LOCAL_PEER)


async def resumed(
    method: Callable[[Any], AsyncIterable[Any]], request: Any, patience: float = PATIENCE
) -> AsyncIterator[Any]:
    """The answers of a stream. After a lost connection it asks again, with what the caller has changed in `request` since.
    Gives up if no answer comes for `patience` seconds."""
    lost_at = 0.0
    while True:
        try:
            async for answer in method(request):
                lost_at = 0.0
                yield answer
            return
        except Unavailable:
            lost_at = lost_at or time.monotonic()
            if time.monotonic() - lost_at > patience:
                raise
        await asyncio.sleep(RESUME_PAUSE)


class Node:
    """`swarmd` of this host."""

    def __init__(self, endpoint: Endpoint, hostname: str = "") -> None:
        self.hostname = hostname
        self.places = Places(lambda: [endpoint])

    def _service(self, make_stub: Callable[[grpc.aio.Channel], Any]) -> Any:
        return Service(self.places, make_stub)

    @cached_property
    def containers(self) -> NodeContainersAsyncStub:
        """Containers and local networks, and the creation of volumes."""
        from swarm.v1.containers_pb2_grpc import NodeContainersStub

        from orchestrator.docker_api.node_tasks import ContainersWithTasks

        return cast("NodeContainersAsyncStub", ContainersWithTasks(self._service(NodeContainersStub), self.membership))

    @cached_property
    def images(self) -> ImagesAsyncStub:
        from swarm.v1.node_pb2_grpc import ImagesStub

        return cast("ImagesAsyncStub", self._service(ImagesStub))

    @cached_property
    def volumes(self) -> NodeVolumesAsyncStub:
        from swarm.v1.node_pb2_grpc import NodeVolumesStub

        return cast("NodeVolumesAsyncStub", self._service(NodeVolumesStub))

    @cached_property
    def inside(self) -> NodeInsideAsyncStub:
        """Commands in containers, and what containers use."""
        from swarm.v1.inside_pb2_grpc import NodeInsideStub

        return cast("NodeInsideAsyncStub", self._service(NodeInsideStub))

    @cached_property
    def logs(self) -> NodeAgentAsyncStub:
        from swarm.v1.node_pb2_grpc import NodeAgentStub

        return cast("NodeAgentAsyncStub", self._service(NodeAgentStub))

    @cached_property
    def system(self) -> NodeSystemAsyncStub:
        """The use of disks, and cleaning up."""
        from swarm.v1.system_pb2_grpc import NodeSystemStub

        return cast("NodeSystemAsyncStub", self._service(NodeSystemStub))

    @cached_property
    def membership(self) -> LocalNodeAsyncStub:
        """Whether this host is in a swarm, and how it joins and leaves."""
        from swarm.v1.node_pb2_grpc import LocalNodeStub

        return cast("LocalNodeAsyncStub", self._service(LocalNodeStub))


async def state_of(node: Node) -> LocalState:
    """Whether this host is a member of a swarm, and in which role."""
    from swarm.v1.node_pb2 import GetStateRequest

    return await node.membership.GetState(GetStateRequest())


class Managers:
    """The managers of the swarm, if this host can ask them."""

    def __init__(self, find: Callable[[], Sequence[Endpoint]]) -> None:
        self.places = Places(find)
        self._level = FIRST  # as far as it is known; it never decreases

    def _service(self, make_stub: Callable[[grpc.aio.Channel], Any]) -> Any:
        return Service(self.places, make_stub, replicated=True, check=self.check)

    async def check(self, request: Any) -> None:
        """Raises FailedPrecondition if some managers of the swarm would drop a field of the request."""
        if isinstance(request, Message) and needed_level(request).level > self._level:
            from swarm.v1.control_pb2 import GetClusterRequest

            self._level = (await self.control.GetCluster(GetClusterRequest())).cluster.feature_level
            check_managers(request, self._level)

    @cached_property
    def control(self) -> ControlAsyncStub:
        from swarm.v1.control_pb2_grpc import ControlStub

        return cast("ControlAsyncStub", self._service(ControlStub))

    @cached_property
    def overview(self) -> OverviewAsyncStub:
        """Events."""
        from swarm.v1.overview_pb2_grpc import OverviewStub

        return cast("OverviewAsyncStub", self._service(OverviewStub))

    @cached_property
    def inside(self) -> InsideAsyncStub:
        """Commands in tasks on any node, and what tasks use."""
        from swarm.v1.inside_pb2_grpc import InsideStub

        return cast("InsideAsyncStub", self._service(InsideStub))

    @cached_property
    def lock(self) -> ManagerLockAsyncStub:
        """Of a manager on this host that waits for the unlock key."""
        from swarm.v1.control_pb2_grpc import ManagerLockStub

        return cast("ManagerLockAsyncStub", self._service(ManagerLockStub))


class ManagersHere(Managers):
    """The manager on this host, which passes on what only the leader can do. There may be none."""

    def __init__(self, socket: Path, node: Node) -> None:
        super().__init__(lambda: [Endpoint("the manager of this host", str(socket))])
        self._socket, self._node = socket, node

    async def check(self, request: Any) -> None:
        if not self._socket.exists():
            state = await state_of(self._node)
            raise NotManager(_WORKER if state.state == "active" else _NO_SWARM)
        await super().check(request)


# Clients know these sentences.
_WORKER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on "
    "a manager node or promote the current node to a manager."
)
_NO_SWARM = (
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and try '
    "again."
)
