"""The one place that opens gRPC servers.

There are three kinds of listeners. Mutual TLS identifies callers by their certificate. The enrolment port uses TLS
without client certificates, so its callers are anonymous. Callers on the Unix socket are `local`.

An interceptor wraps every handler. It authenticates the caller, asks `swarm.identity.authorization`, hides what the caller may
not see (`swarm.identity.redaction`), and turns a `SwarmError` into a gRPC status. It also ends a stream when the caller's
certificate expires or is revoked, or when a user loses a right. It records users' calls for the audit log
(`swarm.audit.calls`).

The interceptor checks callers before it reads their request, which must arrive within REQUEST_TIMEOUT and keep its
bounds (`swarm.rpc.bounds`). Each worker, each
user and each anonymous address has a limited number of concurrent calls. So a caller that leaves thousands of calls
unfinished does not block the others. nftables limits the connections of each address (`agent.network.host.rules`).

Enrolment has a port of its own, because a gRPC server in Python requires client certificates always or never.
"""

import asyncio
import contextlib
import inspect
import ipaddress
import logging
import os
import shutil
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

import grpc

from swarm.audit.accounts import Account, account_in
from swarm.audit.browsers import BROWSER_KEY, origin_of
from swarm.audit.calls import AuditedCall, Record, actor_of, current_call
from swarm.basics.errors import (
    DeadlineExceeded,
    InternalError,
    InvalidArgument,
    ManagerDemoted,
    NodeRemoved,
    SwarmError,
    Unauthenticated,
    Unavailable,
    to_status,
)
from swarm.basics.names import SOCKET_GROUP
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.task_groups import first_of
from swarm.host.labs import give_to_owner
from swarm.identity.authorization import Action, acts_as_user, allowed, authorize
from swarm.identity.peers import (
    ANONYMOUS_PEER,
    LOCAL_PEER,
    Peer,
    Role,
    TlsMaterial,
    check_not_expired,
    check_rights_kept,
    peer_from_auth_context,
)
from swarm.identity.redaction import redacted
from swarm.rpc.bounds import check_request
from swarm.rpc.call_priority import CallPriority
from swarm.rpc.certificates import ServerCertificates
from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.rpc.keepalive import GAP_TIMEOUT, PATIENT_AGENT, probe_callers, wait_for_caller
from swarm.rpc.limits import Slots
from swarm.rpc.open_calls import OpenCalls
from swarm.rpc.rechecks import Rechecks

log = logging.getLogger(__name__)

REVOCATION_CHECK_PERIOD = 1.0  # seconds between checks whether a stream's caller is still a member
# A manager that forwards a call sets these: "ROLE NAME", and of the caller's certificate the serial number and the times
# "ISSUED EXPIRES". Other callers may not set them.
FORWARDED_PEER_KEY = "swarm-forwarded-peer"
FORWARDED_SERIAL_KEY = "swarm-forwarded-serial"
FORWARDED_TIMES_KEY = "swarm-forwarded-times"
FORWARDED_SESSION_KEY = "swarm-forwarded-session"
FORWARDED_ORIGIN_KEY = "swarm-forwarded-origin"  # for the audit log

HANDSHAKE_TIMEOUT = 20.0  # seconds for TLS
REQUEST_TIMEOUT = 20.0  # seconds for the one request of a call to arrive
REFUSED_REQUEST_TIMEOUT = 1.0  # seconds for which a refusal waits for the request
MAX_CALLS_PER_PEER = 64  # concurrent calls from one worker or one anonymous address
MAX_CALLS_PER_USER = 512  # concurrent calls with certificates of one name; a team or its CI may share one
MAX_ANONYMOUS_CALLS = 512  # concurrent calls from all anonymous addresses together

_OPTIONS = {
    "grpc.max_receive_message_length": MAX_MESSAGE_BYTES,
    "grpc.max_send_message_length": MAX_MESSAGE_BYTES,
    "grpc.so_reuseport": 0,
    "grpc.keepalive_time_ms": 60_000,  # for callers that hang; the kernel finds those that are gone (`keepalive`)
    "grpc.keepalive_timeout_ms": round(1000 * GAP_TIMEOUT),
    "grpc.http2.min_ping_interval_without_data_ms": 500,
    "grpc.http2.max_ping_strikes": 0,
    "grpc.http2.bdp_probe": 0,  # it would follow most heartbeats with a ping
    "grpc.http2.lookahead_bytes": MAX_MESSAGE_BYTES,  # that may be on their way in one call
    "grpc.enable_channelz": 0,
    # `grpc.tsi.max_frame_size` would save 20 kB for each connection, but gRPC then corrupts messages of certain sizes.
}
_ANONYMOUS_OPTIONS = {
    **_OPTIONS,
    "grpc.max_receive_message_length": 32 << 10,  # enough for a certificate signing request
    "grpc.http2.lookahead_bytes": 64 << 10,
    "grpc.max_concurrent_streams": MAX_CALLS_PER_PEER,  # per connection
    "grpc.max_allowed_incoming_connections": 1_000,
    "grpc.max_connection_idle_ms": 10_000,
}

_peer: ContextVar[Peer] = ContextVar("swarm_peer", default=ANONYMOUS_PEER)


_forwarded: ContextVar[bool] = ContextVar("swarm_forwarded", default=False)


def current_peer() -> Peer:
    """The authenticated caller of the current call. If a manager forwarded the call, this is the original caller."""
    return _peer.get()


def is_forwarded() -> bool:
    """Whether another manager forwarded the current call."""
    return _forwarded.get()


def forwarded_peer_metadata(peer: Peer) -> tuple[tuple[str, str], ...]:
    """The metadata that names the original caller of a forwarded call. Metadata is ASCII, so the name is
    percent-encoded."""
    actor = current_call().actor
    return (
        (FORWARDED_ORIGIN_KEY, quote(actor.origin) if actor else ""),
        (FORWARDED_PEER_KEY, f"{peer.certified_role.value} {quote(peer.name)}"),
        (FORWARDED_SERIAL_KEY, peer.serial),
        (FORWARDED_TIMES_KEY, f"{peer.issued_at} {peer.expires_at}"),
        (FORWARDED_SESSION_KEY, peer.session),
    )


def caller_address(context: grpc.aio.ServicerContext[Any, Any]) -> str:
    """The IP address of the caller. Empty if the call came over a Unix socket."""
    kind, _, rest = unquote(str(context.peer())).partition(":")  # ipv4:10.0.0.1:999, ipv6:[::1]:999
    if kind not in ("ipv4", "ipv6"):
        return ""
    address = ipaddress.ip_address(rest.rpartition(":")[0].strip("[]").partition("%")[0])
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped or address)


def is_patient(context: grpc.aio.ServicerContext[Any, Any]) -> bool:
    """Whether the caller has opened a connection that should outlast gaps (`keepalive`)."""
    return PATIENT_AGENT in _headers(context).get("user-agent", "").split()


def _headers(context: grpc.aio.ServicerContext[Any, Any]) -> dict[str, str]:
    """The call's metadata. If a key is repeated, the first value counts."""
    return {key: str(value) for key, value in reversed(tuple(context.invocation_metadata() or ()))}


@lru_cache(maxsize=64)
def _local_peer(name: str) -> Peer:
    return replace(LOCAL_PEER, name=name)


class RpcServer:
    """A gRPC server. Add services and listeners, then start it.

    `is_revoked` returns whether a peer with a valid certificate is no longer a member. `is_demoted` returns whether a peer
    with a manager certificate is only a worker now. `with_rights` adds a user's current rights, or raises.
    `audit` gets the records that no transaction carries. `hides` returns whether a name means a thing that a peer cannot see.
    `is_proxy_node` returns whether an address belongs to a node that may serve the console.
    `waits_for` returns whether a peer may have a patient connection; each of its calls then costs a search of all sockets.
    Unary calls register with `call_priority`. `server` is for the generated `add_…Servicer_to_server` functions.
    """

    def __init__(
        self,
        *,
        anonymous: bool = False,
        is_revoked: Callable[[Peer], bool] = lambda _: False,
        is_demoted: Callable[[Peer], bool] = lambda _: False,
        with_rights: Callable[[Peer], Peer] = lambda peer: peer,
        audit: Record = lambda _: None,
        hides: Callable[[Peer, str], bool] = lambda _peer, _name: False,
        is_proxy_node: Callable[[str], bool] = lambda _: False,
        waits_for: Callable[[Peer], bool] = lambda peer: peer.is_node,
        call_priority: CallPriority | None = None,
        check_period: float = REVOCATION_CHECK_PERIOD,
        handshake_timeout: float = HANDSHAKE_TIMEOUT,
        request_timeout: float = REQUEST_TIMEOUT,
    ) -> None:
        self._interceptor = _Interceptor(
            anonymous,
            is_revoked,
            is_demoted,
            with_rights,
            audit,
            hides,
            is_proxy_node,
            waits_for,
            call_priority or CallPriority(),
            Rechecks(check_period),
            request_timeout,
        )
        options = dict(_ANONYMOUS_OPTIONS if anonymous else _OPTIONS)
        options["grpc.server_handshake_timeout_ms"] = round(1000 * handshake_timeout)
        self._calls = OpenCalls()
        self.server = grpc.aio.server(interceptors=[self._calls, self._interceptor], options=list(options.items()))
        self._sockets: list[Path] = []

    def listen_tls(self, address: str, source: Callable[[], TlsMaterial]) -> int:
        """Listens with mutual TLS on HOST:PORT. Calls `source` for each new connection, so renewed certificates need no
        restart.

        Returns the bound port. Raises InternalError if the address is taken.
        """
        anonymous = self._interceptor.anonymous
        certificates = ServerCertificates(source, with_clients=not anonymous)
        credentials = grpc.dynamic_ssl_server_credentials(
            certificates.configuration(),
            certificates.renewed,  # type: ignore[arg-type]  # the stubs do not know of None
            require_client_authentication=not anonymous,
        )
        port = self._bound(address, lambda: self.server.add_secure_port(address, credentials))
        if not probe_callers(port):
            log.warning("port %d has no TCP keepalive, so callers whose host is gone are noticed late", port)
        return port

    def listen_unix(self, path: Path) -> None:
        """Listens on a local socket that only root and the group `swarm` (if it exists) can open."""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        before = os.umask(0o177)  # closed to others until `start` sets its group
        try:
            self._bound(str(path), lambda: self.server.add_insecure_port(f"unix:{path}"))
        finally:
            os.umask(before)
        self._sockets.append(path)

    @staticmethod
    def _bound(address: str, bind: Callable[[], int]) -> int:
        try:
            return bind()
        except RuntimeError as error:  # gRPC does not say why
            advice = "check that no other process uses it, and that it is valid on this host"
            raise InternalError(f"cannot listen on {address}; {advice}") from error

    async def start(self) -> None:
        await self.server.start()
        for path in self._sockets:
            path.chmod(0o660)
            give_to_owner(path)
            with contextlib.suppress(LookupError, PermissionError):
                shutil.chown(path, group=SOCKET_GROUP)

    async def stop(self, grace: float = 0.5) -> None:
        """Cancels the calls that need longer than `grace`, and waits for their clean-up."""
        await self.server.stop(grace)
        await self._calls.ended()
        for path in self._sockets:
            path.unlink(missing_ok=True)


@dataclass(eq=False)
class _Interceptor(grpc.aio.ServerInterceptor):
    """Checks the caller and converts errors, around every handler."""

    anonymous: bool
    is_revoked: Callable[[Peer], bool]
    is_demoted: Callable[[Peer], bool]
    with_rights: Callable[[Peer], Peer]
    audit: Record
    hides: Callable[[Peer, str], bool]
    is_proxy_node: Callable[[str], bool]
    waits_for: Callable[[Peer], bool]
    call_priority: CallPriority
    rechecks: Rechecks
    request_timeout: float

    def __post_init__(self) -> None:
        self._slots = Slots(MAX_CALLS_PER_PEER, MAX_ANONYMOUS_CALLS if self.anonymous else float("inf"))
        self._user_slots = Slots(MAX_CALLS_PER_USER)

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[grpc.RpcMethodHandler[Any, Any] | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        handler = await continuation(handler_call_details)
        if handler is None:
            return handler
        method = handler_call_details.method
        codec = {
            "request_deserializer": handler.request_deserializer,
            "response_serializer": handler.response_serializer,
        }
        # Register every method as one with a stream of requests. Otherwise gRPC reads the request before it calls us.
        if not handler.response_streaming:
            return grpc.stream_unary_rpc_method_handler(self._unary(method, handler), **codec)
        if inspect.iscoroutinefunction(handler.stream_stream):
            return grpc.stream_stream_rpc_method_handler(self._writing(method, handler), **codec)
        return grpc.stream_stream_rpc_method_handler(self._streaming(method, handler), **codec)

    def _callers(self, method: str, context: grpc.aio.ServicerContext[Any, Any]) -> tuple[Peer, ...]:
        """Identifies the caller of `method`, or raises. Returns the peers that must stay members during the call. First
        comes the direct caller, then the original caller if a manager forwarded the call."""
        headers = _headers(context)
        account = account_in(headers.get("user-agent", ""))
        caller = self._with_current_role(self._identify(context, account))
        forwarded = self._forwarded_peer(caller, headers)
        if acts_as_user(forwarded or caller, method):
            origin = self._origin(caller, headers, context, forwarded=forwarded is not None)
            current_call().actor = actor_of(forwarded or caller, origin or account.origin)
        peers = (self.with_rights(caller),) if forwarded is None else (caller, self.with_rights(forwarded))
        self._check_members(peers)
        _peer.set(peers[-1])
        _forwarded.set(forwarded is not None)
        return peers

    def _origin(
        self, caller: Peer, headers: dict[str, str], context: grpc.aio.ServicerContext[Any, Any], *, forwarded: bool
    ) -> str:
        """The address of a user, for the audit log. Empty on the local socket."""
        if forwarded:
            return unquote(headers.get(FORWARDED_ORIGIN_KEY, ""))
        if caller.role is Role.LOCAL:
            return ""
        return origin_of(caller_address(context), headers.get(BROWSER_KEY, ""), self.is_proxy_node)

    def _identify(self, context: grpc.aio.ServicerContext[Any, Any], account: Account) -> Peer:
        if str(context.peer()).startswith("unix:"):
            return _local_peer(account.name)
        if self.anonymous:
            return ANONYMOUS_PEER
        return peer_from_auth_context(context.auth_context())

    def _slot(
        self, caller: Peer, context: grpc.aio.ServicerContext[Any, Any]
    ) -> contextlib.AbstractContextManager[None]:
        """Occupies a slot while a call is served. Managers and this host's administrators have no limit."""
        if caller.role is Role.ANONYMOUS:
            return self._slots.hold(caller_address(context))
        if caller.role is Role.WORKER:
            return self._slots.hold(f"node {caller.name}")
        if caller.is_user:
            return self._user_slots.hold(f"{caller.role.name.lower()} {caller.name!r}")
        return contextlib.nullcontext()

    def _with_current_role(self, peer: Peer) -> Peer:
        """Treats a demoted manager as a worker, whatever its certificate says."""
        return replace(peer, role=Role.WORKER) if peer.role is Role.MANAGER and self.is_demoted(peer) else peer

    @staticmethod
    def _forwarded_peer(caller: Peer, metadata: dict[str, str]) -> Peer | None:
        if FORWARDED_PEER_KEY not in metadata:
            return None
        if not allowed(caller, Action.ACT_AS_MANAGER):
            raise ManagerDemoted(f"{caller.name!r} is no manager and may not speak for others; ask another manager")
        role, _, name = metadata[FORWARDED_PEER_KEY].partition(" ")
        try:
            known = Role(role)
        except ValueError as error:
            raise Unauthenticated(f"manager {caller.name!r} forwards for the unknown role {role!r}") from error
        issued_at, expires_at = metadata.get(FORWARDED_TIMES_KEY, f"{caller.issued_at} {caller.expires_at}").split()
        return replace(
            caller,
            name=unquote(name),
            role=known,
            serial=metadata.get(FORWARDED_SERIAL_KEY, ""),
            session=metadata.get(FORWARDED_SESSION_KEY, ""),
            issued_at=float(issued_at),
            expires_at=float(expires_at),
        )

    @contextlib.asynccontextmanager
    async def _admitted(
        self, method: str, requests: AsyncIterator[Any], context: grpc.aio.ServicerContext[Any, Any]
    ) -> AsyncIterator[tuple[Peer, ...]]:
        with AuditedCall(method=method, record=self.audit) as call:
            peers = self._callers(method, context)
            if peers[-1].is_user and not allowed(peers[-1], method):  # the record of the refusal needs the target
                with contextlib.suppress(SwarmError), self._slot(peers[0], context):
                    call.request = await first_request(requests, REFUSED_REQUEST_TIMEOUT)
            authorize(peers[-1], method)
            call.is_hidden = lambda name: self.hides(peers[-1], name)
            with self._slot(peers[0], context):
                if self.waits_for(peers[0]) and is_patient(context) and (address := caller_address(context)):
                    wait_for_caller(address, int(str(context.peer()).rpartition(":")[2]))
                yield peers

    async def _request(self, method: str, peers: tuple[Peer, ...], context: grpc.aio.ServicerContext[Any, Any]) -> Any:
        """The only request of a call. The iterator of requests would need a task of its own to be closed."""
        request = current_call().request = await _arrived(context.read(), self.request_timeout)
        await check_request(peers[-1], method, request)
        return request

    async def _requests(self, method: str, peers: tuple[Peer, ...], requests: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """Checks a user at each request too, so that none is served after the loss of a right."""
        async for request in current_call().noting_first(requests):
            await check_request(peers[-1], method, request)
            if peers[-1].is_user:
                self._check_allowed(method, peers)
            yield request

    def _unary(self, method: str, handler: Any) -> Any:
        async def serve(requests: AsyncIterator[Any], context: grpc.aio.ServicerContext[Any, Any]) -> Any:
            async with _ErrorHandler(method, context), self._admitted(method, requests, context) as peers:
                with self.call_priority.serving():
                    if handler.request_streaming:
                        response = await handler.stream_unary(self._requests(method, peers, requests), context)
                    else:
                        response = await handler.unary_unary(await self._request(method, peers, context), context)
                    return redacted(peers[-1], method, response)

        return serve

    def _streaming(self, method: str, handler: Any) -> Any:
        """Wraps a stream handler that yields its responses. The stream ends when its caller loses its access."""

        async def serve(requests: AsyncIterator[Any], context: grpc.aio.ServicerContext[Any, Any]) -> None:
            async with _ErrorHandler(method, context), self._admitted(method, requests, context) as peers:
                if handler.request_streaming:
                    responses = handler.stream_stream(self._requests(method, peers, requests), context)
                else:
                    responses = handler.unary_stream(await self._request(method, peers, context), context)
                check = partial(self._check_allowed, method, peers)
                try:
                    await first_of(self._send(method, peers, responses, context), self.rechecks.until_failed(check))
                except asyncio.CancelledError:  # perhaps only a call inside the handler
                    raise_if_cancelled()
                    raise Unavailable("the stream was interrupted; try again") from None

        return serve

    async def _send(
        self,
        method: str,
        peers: tuple[Peer, ...],
        responses: AsyncIterator[Any],
        context: grpc.aio.ServicerContext[Any, Any],
    ) -> None:
        try:
            async for response in responses:
                self._check_allowed(method, peers)
                current_call().succeeded()
                await context.write(redacted(peers[-1], method, response))
        finally:
            if isinstance(responses, AsyncGenerator):
                await responses.aclose()

    def _writing(self, method: str, handler: Any) -> Any:
        """Wraps a stream handler that calls `context.write` itself.

        It needs no second task and no periodic check, so thousands can run.

        It gets a third argument, which it must call for each message: that raises if the caller has lost its access."""

        async def serve(requests: AsyncIterator[Any], context: grpc.aio.ServicerContext[Any, Any]) -> None:
            async with _ErrorHandler(method, context), self._admitted(method, requests, context) as peers:
                authorize(peers[-1], Action.SEE_SENSITIVE)  # its responses do not pass `redacted`
                await handler.stream_stream(requests, context, lambda: self._check_allowed(method, peers))

        return serve

    def _check_allowed(self, method: str, peers: tuple[Peer, ...]) -> None:
        """Raises if a caller's certificate has expired or is revoked, or if the caller has lost its role."""
        self._check_members(peers)
        if peers[-1].session:
            check_rights_kept(peers[-1], self.with_rights(peers[-1]))
        caller = self._with_current_role(peers[0])
        if caller is not peers[0]:
            if len(peers) > 1:
                raise ManagerDemoted(
                    f"{caller.name!r} is no manager any more and may not speak for others; ask another manager"
                )
            authorize(caller, method)

    def _check_members(self, peers: tuple[Peer, ...]) -> None:
        for peer in peers:
            check_not_expired(peer, time.time())
            if self.is_revoked(peer):
                raise NodeRemoved(f"{peer.name!r} is not, or no longer, a member of this swarm")


async def first_request(requests: AsyncIterator[Any], timeout: float = REQUEST_TIMEOUT) -> Any:
    """The only request of a call, or the first of a stream. Raises DeadlineExceeded or InvalidArgument."""
    return await _arrived(anext(aiter(requests), grpc.aio.EOF), timeout)


async def _arrived(reading: Awaitable[Any], timeout: float) -> Any:
    try:
        async with asyncio.timeout(timeout):
            request = await reading
    except TimeoutError as error:
        raise DeadlineExceeded(f"the request did not arrive within {timeout:g} s") from error
    if request is grpc.aio.EOF:
        raise InvalidArgument("the call ended without a request")
    return request


@dataclass
class _ErrorHandler:
    """Ends a call whose handler fails. The caller gets a message, and the log the traceback of an unexpected error."""

    method: str
    context: grpc.aio.ServicerContext[Any, Any]

    async def __aenter__(self) -> None:
        pass

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not isinstance(error, Exception) or isinstance(error, grpc.aio.AbortError):
            return
        if isinstance(error, grpc.aio.InternalError):  # a write can fail before gRPC cancels its handler
            error = Unavailable(f"{self.method} lost its connection")
        elif not isinstance(error, SwarmError):
            log.error("%s failed", self.method, exc_info=error)
            error = InternalError(
                f"{self.method} failed unexpectedly ({type(error).__name__}); the log of process {os.getpid()} says more"
            )
        await self.context.abort(*to_status(error))
