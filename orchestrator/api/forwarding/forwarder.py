"""Forwards calls to the leader, so that clients can call any manager.

`Forwarder.register` wraps each method of a servicer. On the leader, the servicer responds. Other managers forward the
unchanged request to the leader and add the caller's name (`swarm.rpc.servers.forwarded_peer_metadata`). A forwarded call is
never forwarded again.

The leader may fail during a call, or there may be no leader yet. The manager retries the call if this is safe:

* The call certainly wrote nothing: no leader was known, the connection failed, or the error was `NotLeader`.
* The method never writes, or the request has a request id.

Otherwise the caller gets OutcomeUnknown. If there is no leader within ELECTION_TIMEOUT, the caller gets an error that says how
many managers are reachable.

A request is refused if it has a field that older managers of the swarm would drop (`swarm.rules.feature_levels`).

The leader replaces the client's request id by the id that the store remembers (`request_ids`).
"""

import asyncio
import enum
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Any

import grpc
from swarm.audit.calls import current_call
from swarm.basics.errors import (
    NotFound,
    NotLeader,
    OutcomeUnknown,
    SwarmError,
    Unavailable,
)
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.rpc.cancellable_stream import CancellableStream
from swarm.rpc.large import off_loop_if_large
from swarm.rpc.servers import RpcServer, current_peer, forwarded_peer_metadata, is_forwarded
from swarm.rules.feature_levels import SUPPORTED, check_managers

from orchestrator.api.forwarding.leader_search import LeaderLost, LeaderSearch, final_error, lost_or_refused
from orchestrator.api.forwarding.request_ids import remembered_id
from orchestrator.core.consensus import Consensus, Member

ELECTION_TIMEOUT = 3.0  # seconds to find a leader; long enough for several elections
CALL_TIMEOUT = 60.0  # seconds for a unary call if the caller set no deadline
CONNECT_TIMEOUT = 2.0  # seconds to connect to the leader before the search for a leader begins again
_Context = grpc.aio.ServicerContext[Any, Any]
type Admit = Callable[[Any], Awaitable[None]]  # raises an error for invalid requests, before they reach the leader


class ServedBy(enum.Enum):
    """Which manager serves a method."""

    LEADER = "leader"
    LEADER_RESUMED = "leader, resumed"  # a stream that continues with the next leader
    ANYWHERE = "anywhere"
    ANYWHERE_IF_FOUND = "anywhere if found"  # asks the leader after NotFound, because a follower may be outdated


@dataclass(frozen=True)
class _Method:
    path: str  # /swarm.v1.Control/CreateService
    handler: Any
    route: ServedBy
    admit: Admit | None


def _serialized(method: _Method, response: Any) -> bytes:
    """The bytes of this manager's own response. Those of another manager are passed on as they are."""
    return bytes(method.handler.response_serializer(response))


class _Recorder:
    """Collects the method handlers that a generated `add_…Servicer_to_server` function would add to a server."""

    def __init__(self) -> None:
        self.services: dict[str, Mapping[str, Any]] = {}

    def add_generic_rpc_handlers(self, handlers: object) -> None:
        """Does nothing: `add_registered_method_handlers` gets the same handlers."""

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        self.services[service] = handlers


@dataclass(eq=False)
class Forwarder:
    """Forwards calls to the leader. `channel_to` returns the connection to another manager. `level` returns the swarm's
    feature level."""

    consensus: Consensus
    channel_to: Callable[[Member], grpc.aio.Channel]
    _: KW_ONLY
    rng: random.Random
    level: Callable[[], int] = lambda: SUPPORTED
    election_timeout: float = ELECTION_TIMEOUT
    connect_timeout: float = CONNECT_TIMEOUT

    def __post_init__(self) -> None:
        self._changed = Pulse()
        self.consensus.on_leadership(lambda _: self._changed.beat())

    def register(
        self,
        server: RpcServer,
        add_to_server: Callable[[Any, Any], None],
        servicer: object,
        routes: Mapping[str, ServedBy] | None = None,
        *,
        admit: Admit | None = None,
    ) -> None:
        """Serves `servicer` on `server`.

        `add_to_server` is the generated function `add_…Servicer_to_server`. `routes` lists the methods whose route is not
        LEADER. `admit` checks each request from a client, but no forwarded requests. So a flood of invalid requests never
        reaches the leader."""
        recorder = _Recorder()
        add_to_server(servicer, recorder)
        for service, handlers in recorder.services.items():
            wrapped = {
                name: self._wrap(
                    _Method(f"/{service}/{name}", handler, (routes or {}).get(name, ServedBy.LEADER), admit)
                )
                for name, handler in handlers.items()
            }
            server.server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, wrapped),))

    async def leader_channel(self) -> grpc.aio.Channel | None:
        """The channel to the leader, for a call that this manager makes in its own name.

        None if it leads. Raises SwarmError if there is no leader."""
        leader = await self._search().leader()
        return None if leader is None else self.channel_to(leader)

    def _wrap(self, method: _Method) -> Any:
        if method.handler.request_streaming:
            return method.handler  # not forwarded, because a stream of requests cannot be repeated for another leader
        if method.handler.response_streaming:
            return grpc.unary_stream_rpc_method_handler(lambda data, context: self._serve_stream(method, data, context))

        async def serve(data: bytes, context: _Context) -> bytes:
            return await self._serve_unary(method, data, context)

        return grpc.unary_unary_rpc_method_handler(serve)

    # -------------------------------------------------------------------------------------------------- unary calls

    async def _serve_unary(self, method: _Method, data: bytes, context: _Context) -> bytes:
        if method.route in (ServedBy.ANYWHERE, ServedBy.ANYWHERE_IF_FOUND):
            return await self._call_locally(method, data, context)
        request = method.handler.request_deserializer(data)
        await off_loop_if_large(request, partial(check_managers, request, self.level()))
        if method.admit is not None and not is_forwarded():
            await method.admit(request)
        if is_stale(request):
            return await self._call_locally(method, data, context)
        search, written = self._search(), False
        while True:
            try:
                leader = await search.leader()
                if leader is None:
                    with search.paused():
                        return await self._call_while_leading(method, data, context)
                channel = await self._connected(leader)
                with search.paused():
                    return await self._forward(
                        method, data, leader, channel, context, repeatable=is_repeatable(request)
                    )
            except LeaderLost as lost:
                written |= lost.written and may_write(request)
                if written and not is_repeatable(request):
                    raise OutcomeUnknown(
                        f"the leader was lost while it served this call ({lost.error}); look whether it took effect"
                    ) from lost
                await self._search_again(search, lost, written=written)
            except Unavailable as error:
                raise final_error(error, written=written) from error

    async def _search_again(self, search: LeaderSearch, lost: LeaderLost, *, written: bool) -> None:
        try:
            await search.again(lost)
        except SwarmError as error:
            raise final_error(error, written=written) from lost

    async def _call_locally(self, method: _Method, data: bytes, context: _Context) -> bytes:
        response = await method.handler.unary_unary(method.handler.request_deserializer(data), context)
        return _serialized(method, response)

    async def _call_while_leading(self, method: _Method, data: bytes, context: _Context) -> bytes:
        current_call().is_forwarded = False  # an earlier attempt may have been
        term = self.consensus.leadership().term
        request = method.handler.request_deserializer(data)
        if may_write(request):
            request.request_id = remembered_id(method.path, current_peer(), request)
        try:
            return _serialized(method, await method.handler.unary_unary(request, context))
        except OutcomeUnknown as error:
            raise LeaderLost(error, written=True) from error
        except NotLeader as error:
            raise LeaderLost(error, written=False) from error
        except Unavailable as error:
            if self._leads(term):
                raise  # something else is unavailable, for example an agent
            raise LeaderLost(error, written=False) from error

    async def _forward(
        self,
        method: _Method,
        data: bytes,
        leader: Member,
        channel: grpc.aio.Channel,
        context: _Context,
        *,
        repeatable: bool,
    ) -> bytes:
        left = context.time_remaining()
        call_method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(method.path)
        call = _start_call(call_method, leader, data, CALL_TIMEOUT if left is None else left)
        try:
            if repeatable:  # do not wait for a leader that hangs: another one may respond
                await self._done_or_deposed(call, leader)
            return bytes(await call)
        except grpc.aio.AioRpcError as error:
            raise lost_or_refused(error, leader) from error
        except asyncio.CancelledError:
            raise_if_cancelled()
            raise LeaderLost(_replaced(leader), written=True) from None
        finally:
            call.cancel()

    async def _done_or_deposed(self, call: Any, leader: Member) -> None:
        """Waits until the call has ended. Raises `LeaderLost` if this member stops following the leader before that."""
        finished = asyncio.ensure_future(call.code())
        deposed = asyncio.ensure_future(self._until_deposed(leader))
        try:
            await asyncio.wait((finished, deposed), return_when=asyncio.FIRST_COMPLETED)
            if not finished.done():
                raise LeaderLost(NotLeader(f"manager {leader.node_id} does not lead any more"), written=True)
        finally:
            finished.cancel()
            await cancel_and_wait(deposed)

    # ------------------------------------------------------------------------------------------------ streamed responses

    async def _serve_stream(self, method: _Method, data: bytes, context: _Context) -> AsyncIterator[bytes]:
        begun = False
        if method.route in (ServedBy.ANYWHERE, ServedBy.ANYWHERE_IF_FOUND):
            try:
                async with aclosing(self._stream_locally(method, data, context)) as responses:
                    async for response in responses:
                        begun = True
                        yield response
                return
            except NotFound:
                if begun or method.route is ServedBy.ANYWHERE or self._leader_cannot_help():
                    raise
        search = self._search()
        while True:
            leader = await search.leader()
            try:
                if leader is None:
                    stream = self._stream_while_leading(method, data, context)
                else:
                    stream = self._forwarded_stream(method, data, leader, await self._connected(leader), context)
                with search.paused():
                    async with aclosing(stream) as responses:
                        async for response in responses:
                            begun = True
                            search.restart()
                            yield response
                return
            except LeaderLost as lost:
                if begun and method.route is not ServedBy.LEADER_RESUMED:
                    raise Unavailable(f"the leader was lost: {lost.error}; repeat to continue") from lost
                await search.again(lost)

    def _leader_cannot_help(self) -> bool:
        """Whether asking the leader cannot help: this member leads, there is no leader, or the call was forwarded."""
        leadership = self.consensus.leadership()
        return leadership.is_leader or is_forwarded() or not leadership.leader_id

    async def _stream_locally(self, method: _Method, data: bytes, context: _Context) -> AsyncGenerator[bytes]:
        current_call().is_forwarded = False
        request = method.handler.request_deserializer(data)
        async with aclosing(method.handler.unary_stream(request, context)) as responses:
            async for response in responses:
                yield _serialized(method, response)

    async def _stream_while_leading(self, method: _Method, data: bytes, context: _Context) -> AsyncGenerator[bytes]:
        """This member's responses while it leads. The stream ends with its leadership, or it would show outdated data."""
        term = self.consensus.leadership().term
        async with CancellableStream(self._stream_locally(method, data, context)) as responses:
            while True:
                waiting = asyncio.ensure_future(_next(responses))
                try:
                    await self._while_leading(term, waiting)
                    response = await waiting
                except StopAsyncIteration:
                    return
                except (Unavailable, OutcomeUnknown) as error:
                    if self._leads(term):
                        raise
                    raise LeaderLost(error, written=False) from error
                finally:
                    await cancel_and_wait(waiting)
                yield response

    async def _while_leading(self, term: int, waiting: asyncio.Future[bytes]) -> None:
        if self._leads(term):
            deposed = asyncio.ensure_future(self._changed.wait_until(lambda: not self._leads(term)))
            try:
                await asyncio.wait((waiting, deposed), return_when=asyncio.FIRST_COMPLETED)
            finally:
                deposed.cancel()
        if not waiting.done():
            raise LeaderLost(NotLeader("this manager does not lead any more"), written=False)

    async def _forwarded_stream(
        self, method: _Method, data: bytes, leader: Member, channel: grpc.aio.Channel, context: _Context
    ) -> AsyncGenerator[bytes]:
        call_method: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(method.path)
        call = _start_call(call_method, leader, data, context.time_remaining())
        watch = asyncio.ensure_future(self._cancel_when_deposed(call, leader))
        try:
            async for response in call:
                yield bytes(response)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            raise lost_or_refused(error, leader) from error
        except asyncio.CancelledError:
            raise_if_cancelled()
            if watch.done() and not watch.cancelled():
                raise LeaderLost(NotLeader(f"manager {leader.node_id} does not lead any more"), written=False) from None
            raise LeaderLost(_replaced(leader), written=False) from None
        finally:
            call.cancel()
            await cancel_and_wait(watch)

    async def _cancel_when_deposed(self, call: Any, leader: Member) -> None:
        """Waits for another leader: a stream may continue if there is none for a moment."""
        await self._changed.wait_until(lambda: self.consensus.leadership().leader_id not in ("", leader.node_id))
        call.cancel()

    # ------------------------------------------------------------------------------------------------ finding the leader

    def _search(self) -> LeaderSearch:
        return LeaderSearch(self.consensus, self._changed, self.rng, self.election_timeout)

    def _leads(self, term: int) -> bool:
        leadership = self.consensus.leadership()
        return leadership.is_leader and leadership.term == term

    async def _connected(self, leader: Member) -> grpc.aio.Channel:
        """Waits for a connection to the leader. If this fails, the call was certainly not sent."""
        channel = self.channel_to(leader)
        ready = asyncio.ensure_future(channel.channel_ready())
        deposed = asyncio.ensure_future(self._until_deposed(leader))
        try:
            await asyncio.wait((ready, deposed), timeout=self.connect_timeout, return_when=asyncio.FIRST_COMPLETED)
            if not ready.done():
                raise LeaderLost(
                    Unavailable(f"the leader {leader.node_id} at {leader.address} is not reachable"), written=False
                )
        finally:
            await cancel_and_wait(deposed)
            await cancel_and_wait(ready)
        return channel

    async def _until_deposed(self, leader: Member) -> None:
        """Waits until this member learns of another leader, or that there is none."""
        await self._changed.wait_until(lambda: self.consensus.leadership().leader_id != leader.node_id)


def is_repeatable(request: Any) -> bool:
    """Whether it is safe to send the request twice: it writes nothing, or it has a request id."""
    return not may_write(request) or bool(request.request_id)


def may_write(request: Any) -> bool:
    """Whether the request can write. Only these requests have a field `request_id`."""
    return "request_id" in request.DESCRIPTOR.fields_by_name


def is_stale(request: Any) -> bool:
    """Whether the caller accepts an outdated response from any manager."""
    return "stale" in request.DESCRIPTOR.fields_by_name and bool(request.stale)


def _replaced(leader: Member) -> Unavailable:
    """The error if this manager closed the connection during the call, for example after its certificate was renewed."""
    return Unavailable(f"the connection to the leader {leader.node_id} was replaced")


def _start_call(method: Callable[..., Any], leader: Member, data: bytes, timeout: float | None) -> Any:
    """Starts the call. Raises `LeaderLost` if the connection is being replaced and accepts no new calls."""
    current_call().is_forwarded = True
    try:
        return method(data, metadata=forwarded_peer_metadata(current_peer()), timeout=timeout)
    except grpc.aio.UsageError as error:
        raise LeaderLost(_replaced(leader), written=False) from error


async def _next(responses: AsyncIterator[bytes]) -> bytes:
    return await anext(responses)
