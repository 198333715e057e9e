"""Blocking gRPC calls that follow the policy in `failover`. In the CLI, only this module imports gRPC."""

import errno
import signal
import socket
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from copy import copy
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

import grpc
from swarm.audit.accounts import own_account
from swarm.audit.browsers import browser_options
from swarm.basics.errors import (
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    SwarmError,
    Unavailable,
    from_rpc,
)
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.rpc.channels import open_blocking_channel, open_blocking_local
from swarm.rules.feature_levels import OLDEST, check_managers, needed_level
from swarm.rules.upgrade_routes import check_swarm
from swarm.text.host_names import in_ascii

from orchestrator.client import labs
from orchestrator.client.failover import (
    RECONNECT_DELAY,
    Blocked,
    Effects,
    Failover,
    NoListener,
    Policy,
    Wait,
    assign_request_id,
    classify,
    has_field,
    is_from_server,
    is_resumable,
)
from orchestrator.client.target import Endpoint

if TYPE_CHECKING:
    from google.protobuf.message import Message
    from swarm.v1.control_pb2 import Replica


CONNECT_TIMEOUT = 2.0  # seconds
CLOSE_TIMEOUT = 1.0


class Caller[StubT]:
    """Calls one gRPC service at several endpoints. Prefers the endpoint that responded last."""

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        make_stub: Callable[[grpc.Channel], StubT],
        policy: Policy = Policy(),
        *,
        stale: bool = False,
        level: Callable[[StubT, float], int] | None = None,
        effects: Effects = Effects(),
        on_retry: Callable[[str], None] | None = None,
    ) -> None:
        """With `stale`, any manager may serve reads from its replica. `level` fetches the swarm's feature level for
        `check_level`. `on_retry` gets a notice for the user if a call has to wait."""
        self._endpoints = endpoints
        self._make_stub = make_stub
        self._policy = policy
        self._stale = stale
        self._fetch_level = level
        self._effects = effects
        self._on_retry = on_retry
        self._level = 0  # the highest level seen; it never decreases
        self._level_for_writes = OLDEST
        self._closed = self._is_patient = False
        self._open: dict[Endpoint, tuple[grpc.Channel, StubT]] = {}
        self.replica: Replica | None = None  # the manager and the index of the last stale read

    def close(self) -> None:
        """Cancels all calls, also those of other threads."""
        self._closed = True
        for endpoint in self._endpoints:
            self._disconnect(endpoint)

    @contextmanager
    def patiently(self) -> Iterator[Caller[StubT]]:
        """A caller for a transfer. Its connections outlast gaps of the network, and so notice a dead server late."""
        other = copy(self)
        other._open, other._is_patient = {}, True
        with closing(other):
            yield other

    def call[RequestT: Message, ResponseT](
        self,
        method: Callable[[StubT], grpc.UnaryUnaryMultiCallable[RequestT, ResponseT]],
        request: RequestT,
        *,
        timeout: float | None = None,
    ) -> ResponseT:
        """Makes a unary call. Sets `request_id` and `stale` if the request has these fields.

        Raises the server's error, Unavailable if no server responds, and OutcomeUnknown if a write may have been applied.
        """
        is_write = assign_request_id(request, self._effects.new_id)
        stale = self._stale and has_field(request, "stale")
        if stale:
            cast(Any, request).stale = True
        self.check_level(request, timeout)
        response: Any = self._retry(
            lambda stub, seconds: method(stub)(request, timeout=seconds, **browser_options()), timeout, is_write
        )
        if stale and has_field(response, "replica") and response.HasField("replica"):
            self.replica = response.replica
        if response.DESCRIPTOR.name == "GetClusterResponse":
            self.note_level(response.cluster.feature_level)
        return cast(ResponseT, response)

    def call_all(self, *reads: tuple[Callable[[StubT], grpc.UnaryUnaryMultiCallable[Any, Any]], Message]) -> list[Any]:
        """Sends (method, request) pairs in one round trip, and returns their responses. A retry repeats all of them.

        Only for reads that need no `check_level`. Raises the errors of `call`."""
        if self._stale:  # `call` records the replica
            return [self.call(method, request) for method, request in reads]

        def send(stub: StubT, seconds: float) -> list[Any]:
            with _interrupt_delayed():
                calls = [
                    method(stub).future(request, timeout=seconds, **browser_options()) for method, request in reads
                ]
            try:
                return [call.result() for call in calls]
            finally:
                for call in calls:
                    call.cancel()

        return self._retry(send, None)

    def check_level(self, request: Message, timeout: float | None = None) -> None:
        """Raises FailedPrecondition if managers would ignore a field of the request, or if it writes to a swarm that is too
        old. `call` checks this itself."""
        floor = self._level_for_writes if has_field(request, "request_id") else 0
        if self._fetch_level is not None and max(floor, needed_level(request).level) > self._level:
            self._level = self._retry(self._fetch_level, timeout)
            if floor:
                check_swarm(self._level)
            check_managers(request, self._level)

    def allow_old_swarm(self) -> None:
        """Lets this caller write to a swarm that is too old, to finish or undo its earlier upgrade."""
        self._level_for_writes = 0

    def note_level(self, level: int) -> None:
        """Saves later calls the round trip for the swarm's feature level."""
        self._level = max(self._level, level)

    def stream[RequestT: Message, ResponseT](
        self,
        method: Callable[[StubT], grpc.UnaryStreamMultiCallable[RequestT, ResponseT]],
        request: Callable[[], RequestT],
        *,
        timeout: float | None = None,
        resume: bool = True,
    ) -> Iterator[ResponseT]:
        """Yields the responses of a stream. With `resume`, resumes it at another manager if it breaks.

        Calls `request` for each attempt, so that the request can say where to resume. Cancels the call if the caller stops
        reading.
        """

        def start(stub: StubT, _: float) -> tuple[Any, list[ResponseT]]:
            message = request()
            with _interrupt_delayed():
                call = method(stub)(message, timeout=timeout, **browser_options())
            return call, list(islice(call, 1))  # only the first response shows that the server works

        while True:
            call, first = self._retry(start, self._policy.failover_timeout)
            try:
                yield from first
                yield from call
                return
            except grpc.RpcError as error:
                failure = from_rpc(error, self._endpoints[0].name)
                if self._policy.at_most_once or self._closed or not (resume and is_resumable(failure)):
                    raise failure from error
            finally:
                call.cancel()
            self._effects.sleep(RECONNECT_DELAY)

    def send_stream[RequestT: Message, ResponseT](
        self,
        method: Callable[[StubT], grpc.StreamStreamMultiCallable[RequestT, ResponseT]],
        requests: Iterator[RequestT],
        *,
        timeout: float | None,
    ) -> Generator[ResponseT]:
        """Sends a stream and yields the responses. There is no retry, because `requests` can be read only once. If
        `requests` raises an error, cancels the call and raises the same error."""
        stub = self._retry(lambda stub, _: stub, timeout)
        started = threading.Event()
        failures: list[Exception] = []

        def guarded() -> Iterator[RequestT]:
            # gRPC runs this on its own thread. It would print exceptions but not pass them on.
            try:
                yield from requests
            except Exception as error:  # noqa: BLE001 – raised again below
                failures.append(error)
                started.wait()
                responses.cancel()  # otherwise the server would accept the truncated stream as complete

        with _interrupt_delayed():
            responses = method(stub)(guarded(), timeout=timeout, **browser_options())
            started.set()
        try:
            yield from responses
        except grpc.RpcError as error:
            if failures:
                raise failures[0] from None
            if not is_from_server(error):
                self._disconnect(self._endpoints[0])
            raise from_rpc(error, self._endpoints[0].name) from error
        finally:
            responses.cancel()

    def _retry[ResponseT](
        self, send: Callable[[StubT, float], ResponseT], timeout: float | None, is_write: bool = False
    ) -> ResponseT:
        failover = Failover(self._policy, lambda: self._endpoints, self._effects, timeout=timeout, is_write=is_write)
        while True:
            step = failover.next()
            if isinstance(step, Wait):
                if step.notice and self._on_retry:
                    self._on_retry(step.notice)
                self._effects.sleep(step.seconds)
                continue
            try:
                response = send(self._stub(step.endpoint), step.timeout)
            except grpc.RpcError as error:
                if not is_from_server(error) and isinstance(from_rpc(error), Unavailable):
                    self._disconnect(step.endpoint)
                failure = classify(error, step, self._policy)
                if failover.may_renew(failure) and step.endpoint.tls:
                    failure = self._renewed(step.endpoint, failure)
                failover.failed(failure)
            except SwarmError as error:
                failover.failed(error)
            else:
                self._endpoints = (step.endpoint, *(each for each in self._endpoints if each != step.endpoint))
                return response

    def _renewed(self, endpoint: Endpoint, refusal: SwarmError) -> SwarmError:
        from orchestrator.client.login.renewal import renew_after

        self._disconnect(endpoint)
        return renew_after(refusal, endpoint)

    def _stub(self, endpoint: Endpoint) -> StubT:
        found = self._open.get(endpoint)
        if found is None:
            _probe(endpoint)
            if self._closed:
                raise NoListener("this connection was closed")
            if endpoint.socket is not None:
                channel = open_blocking_local(endpoint.socket, own_account(endpoint.ssh_user), patient=self._is_patient)
            else:
                from orchestrator.client.login.renewal import renew_if_due  # most commands use the local socket

                renew_if_due(endpoint)
                if (tls := endpoint.material()) is None:
                    raise FailedPrecondition(f"{endpoint.name} needs a certificate; give its directory with --tls")
                channel = open_blocking_channel(endpoint.address, tls, MANAGER_TLS_NAME, patient=self._is_patient)
            found = self._open[endpoint] = (channel, self._make_stub(channel))
        return found[1]

    def _disconnect(self, endpoint: Endpoint) -> None:
        if found := self._open.pop(endpoint, None):
            # gRPC waits for the channel's calls to end. One that Ctrl-C interrupted while it started never does.
            closer = threading.Thread(target=found[0].close, name="close", daemon=True)
            closer.start()
            closer.join(CLOSE_TIMEOUT)


@contextmanager
def _interrupt_delayed() -> Iterator[None]:
    """Raises the KeyboardInterrupt of a Ctrl-C only after the block, which must not wait.

    gRPC starts a stream in several steps. An exception between them leaves a half-made call that never ends."""
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        yield
        return
    caught: list[int] = []
    signal.signal(signal.SIGINT, lambda number, _: caught.append(number))
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        if caught:
            raise KeyboardInterrupt


def _probe(endpoint: Endpoint) -> None:
    """Raises NoListener unless a server listens at the endpoint. This is quicker than gRPC, and the message is clearer."""
    path = endpoint.socket
    if path is not None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(CONNECT_TIMEOUT)
            try:
                probe.connect(str(path))
            except PermissionError as error:
                how = labs.sudo_advice() if path.is_relative_to(labs.RUN_ROOT) else " or as a member of the group swarm"
                raise PermissionDenied(f"{path} is not open to this user; run as root{how}") from error
            except OSError as error:
                prefix = "" if endpoint.name == str(path) else f"{endpoint.name}: "
                raise NoListener(f"{prefix}nothing listens on {path}") from error
        return
    host, _, port = endpoint.address.rpartition(":")
    try:
        socket.create_connection((in_ascii(host.strip("[]")), int(port)), timeout=CONNECT_TIMEOUT).close()
    except UnicodeError as error:
        raise InvalidArgument(f"--host {endpoint.address}: {host!r} is not the name or address of a host") from error
    except OSError as error:
        is_blocked = isinstance(error, TimeoutError) or error.errno == errno.EHOSTUNREACH  # dropped, or rejected
        raise (Blocked if is_blocked else NoListener)(f"{endpoint.address}: {error.strerror or error}") from error
