"""Calls the first manager (or node daemon) that answers.

A `Caller` has several endpoints and prefers the one that answered last. If a manager is lost or has no leader, the caller
retries at the other managers until a deadline, with growing pauses. All attempts have the same request id, so a write takes
effect only once.

If a manager answers with an error (not found, invalid …), there is no retry, unless the manager is locked. There is never a
retry after an error from a node daemon.

In the command line, only this module imports gRPC.
"""

from __future__ import annotations

import random
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import grpc
from swarm.errors import (
    KIND_METADATA_KEY,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    ManagerLocked,
    NotManager,
    OutcomeUnknown,
    PermissionDenied,
    SwarmError,
    Unavailable,
    connection_reason,
    from_rpc,
)
from swarm.feature_levels import FIRST, check_managers, needed_level
from swarm.ids import IdSource, id_source
from swarm.names import MANAGER_TLS_NAME
from swarm.rpc.channels import open_blocking_channel, open_blocking_local
from swarm.rpc.retry import Backoff

from orchestrator.cli.formatting import output
from orchestrator.client.target import THIS_HOST, Endpoint

if TYPE_CHECKING:
    from swarm.v1.control_pb2 import Replica

StubT = TypeVar("StubT")
RequestT = TypeVar("RequestT")
ResponseT = TypeVar("ResponseT")

PATIENCE = 12.0  # seconds to find a working manager
ATTEMPT_TIMEOUT = 8.0  # seconds for one attempt, if there are other managers to try
ONLY_TIMEOUT = 60.0  # seconds if there are none: a slow host needs them, and giving up early gains nothing
ANSWER_TIME = 3.5  # seconds until a manager reports that there is no leader
CONNECT_TIMEOUT = 2.0  # seconds to connect to a network address
RESUME_PAUSE = 0.2  # seconds before a broken stream is resumed
BACKOFF = Backoff(first=0.05, maximum=1.0)


@dataclass(frozen=True)
class Shell:
    """Clock, waiting and randomness of a session; tests hand in their own."""

    now: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep
    rng: random.Random = random.Random()  # noqa: RUF009 – jitter only; one generator for the process is what is wanted
    new_id: IdSource = id_source()  # noqa: RUF009 – as above


class _NobodyThere(Unavailable):
    """Nothing was sent: no listener at this place."""


class _Broken(OutcomeUnknown):
    """A connection that broke, or an answer that did not come."""


class Caller(Generic[StubT]):
    """Calls one kind of service at the first of several places that answers."""

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        make_stub: Callable[[grpc.Channel], StubT],
        *,
        what: str = "manager",
        hint: str = "is swarmd running there?",
        final: bool = False,
        patience: float = PATIENCE,
        stale: bool = False,
        level: Callable[[StubT, float], int] | None = None,
        shell: Shell | None = None,
    ) -> None:
        """With `final`, an answer from one endpoint counts even if it is an error about an unreachable host: no other
        endpoint knows better. With `stale`, reads accept the replica of whichever manager answers. `level` asks for the
        swarm's feature level, because managers of a lower one would drop fields of newer requests (`swarm.feature_levels`)."""
        self._endpoints = list(endpoints)
        self._make_stub = make_stub
        self._what = what
        self._hint = hint
        self._final = final
        self._patience = patience
        self._stale = stale
        self._ask_level = level
        self._level = FIRST  # as far as it is known; it never decreases
        self._closed = False
        self._shell = shell or Shell()
        self.replica: Replica | None = None  # the manager and the index of the last stale answer
        self._open: dict[Endpoint, tuple[grpc.Channel, StubT]] = {}

    def close(self) -> None:
        """Ends all calls. A stream that is under way on another thread fails."""
        self._closed = True
        for channel, _ in list(self._open.values()):  # a copy, because another thread may remove a broken channel
            channel.close()
        self._open.clear()

    def call(
        self,
        method: Callable[[StubT], grpc.UnaryUnaryMultiCallable[RequestT, ResponseT]],
        request: RequestT,
        *,
        timeout: float | None = None,
    ) -> ResponseT:
        """Calls a method that answers once. Sets `request_id` and `stale` if the request has these fields.

        Raises the manager's error, Unavailable if no manager answers, and OutcomeUnknown if a write may have happened.
        """
        if timeout is None:
            timeout = ATTEMPT_TIMEOUT if len(self._endpoints) > 1 else ONLY_TIMEOUT
        writes = self._give_id(request)
        stale = self._stale and _has(request, "stale")
        if stale:
            cast(Any, request).stale = True
        self._check_fields(request, timeout)

        def attempt(stub: StubT, seconds: float) -> ResponseT:
            return method(stub)(request, timeout=seconds)

        answer: Any = self._persist(attempt, timeout, writes)
        if stale and _has(answer, "replica") and answer.HasField("replica"):  # older managers do not set it
            self.replica = answer.replica
        return cast(ResponseT, answer)

    def _check_fields(self, request: Any, timeout: float) -> None:
        """Raises FailedPrecondition if managers of the swarm would drop a field of the request."""
        if self._ask_level is not None and needed_level(request).level > self._level:
            self._level = self._persist(self._ask_level, timeout)
            check_managers(request, self._level)

    def stream(
        self,
        method: Callable[[StubT], grpc.UnaryStreamMultiCallable[RequestT, ResponseT]],
        request: Callable[[], RequestT],
        *,
        timeout: float | None = None,
    ) -> Iterator[ResponseT]:
        """Yields the answers of a stream. If a manager goes away, continues at another one.

        Calls `request` for each attempt, so that the request can say where to continue. Gives up if no answer comes for
        `patience` seconds after a break. Cancels the call if the caller stops reading.
        """
        while True:
            stream = self._persist(lambda stub, _: _first_of(method(stub)(request(), timeout=timeout)), self._patience)
            try:
                yield from stream
                return
            except grpc.RpcError as error:
                broken = from_rpc(error, self._endpoints[0].name)
                if self._final or self._closed or not isinstance(broken, (Unavailable, OutcomeUnknown)):
                    raise broken from error
            finally:
                stream.cancel()
            self._shell.sleep(RESUME_PAUSE)

    def send_stream(
        self,
        method: Callable[[StubT], grpc.StreamStreamMultiCallable[RequestT, ResponseT]],
        requests: Iterator[RequestT],
        *,
        timeout: float | None,
    ) -> Iterator[ResponseT]:
        """Sends a stream and yields the answers. There is no retry, because `requests` can be read only once. If
        `requests` raises an error, cancels the call and raises the same error."""
        stub = self._first_that_listens()
        begun = threading.Event()
        failures: list[Exception] = []

        def sent() -> Iterator[RequestT]:
            # gRPC runs this on its own thread. It would print exceptions but not pass them on.
            try:
                yield from requests
            except Exception as error:  # noqa: BLE001 – raised again below
                failures.append(error)
                begun.wait()
                answers.cancel()  # otherwise the server would take the incomplete stream for the whole

        answers = method(stub)(sent(), timeout=timeout)
        begun.set()
        try:
            yield from answers
        except grpc.RpcError as error:
            if failures:
                raise failures[0] from None
            if not _said_by_server(error):  # the connection failed, so the next call needs a new one
                self._forget(self._endpoints[0])
            raise from_rpc(error, self._endpoints[0].name) from error
        finally:
            answers.cancel()

    def _give_id(self, request: Any) -> bool:
        """Gives a write its id. Returns whether the request is a write, which means that it has a `request_id`."""
        if not _has(request, "request_id"):
            return False
        if not request.request_id:
            request.request_id = self._shell.new_id()
        return True

    def _first_that_listens(self) -> StubT:
        failures: list[SwarmError] = []
        for endpoint in list(self._endpoints):
            try:
                stub = self._stub(endpoint)
            except _NobodyThere as error:
                failures.append(error)
                continue
            self._keep_to(endpoint)
            return stub
        raise self._nobody(failures)

    def _persist(self, attempt: Callable[[StubT, float], ResponseT], timeout: float, writes: bool = False) -> ResponseT:
        began = self._shell.now()
        deadline = began + max(self._patience, timeout)  # for an answer; `give_up` ends the retries earlier
        give_up = 0.0
        delays = BACKOFF.delays(self._shell.rng)
        said: SwarmError | None = None  # an error from a manager, which explains more than a failed connection
        unknown: SwarmError | None = None
        told = False
        while True:
            failures: list[SwarmError] = []
            for endpoint in list(self._endpoints):
                left = deadline - self._shell.now()
                if said is not None and left < ANSWER_TIME:
                    break  # too little time for a better explanation
                seconds = max(0.001, min(timeout, left))
                try:
                    answer = self._attempt(endpoint, attempt, seconds)
                except (Unavailable, OutcomeUnknown, ManagerLocked) as error:
                    if self._final and not isinstance(error, (_NobodyThere, _Broken)):
                        raise
                    failures.append(error)
                    said = said if isinstance(error, (_NobodyThere, _Broken)) else error
                    if writes and isinstance(error, OutcomeUnknown):
                        unknown = error
                else:
                    self._keep_to(endpoint)
                    return answer
                # A long `timeout` gives a working manager time to answer. It must not prolong the search for one.
                give_up = give_up or min(deadline, max(began, self._shell.now() - ANSWER_TIME) + self._patience)
                if self._shell.now() >= give_up:
                    break
            nobody = all(isinstance(failure, _NobodyThere | ManagerLocked | NotManager) for failure in failures)
            wait = next(delays)
            ends = give_up - ANSWER_TIME if said is not None else give_up
            if (nobody and unknown is None) or self._shell.now() + wait >= ends:
                if unknown is not None:
                    raise OutcomeUnknown(
                        f"{said or unknown}; the change may or may not have been made: look before repeating it"
                    )
                raise self._nobody(failures, said)
            if said is not None and not told:
                output.waiting(f"{said}; still trying for up to {ends - self._shell.now():.0f} s…")
                told = True
            self._shell.sleep(wait)

    def _attempt(self, endpoint: Endpoint, attempt: Callable[[StubT, float], ResponseT], seconds: float) -> ResponseT:
        stub = self._stub(endpoint)
        try:
            return attempt(stub, seconds)
        except grpc.RpcError as error:
            found = from_rpc(error, endpoint.name)
            if not _said_by_server(error):
                details = error.details() if isinstance(error, grpc.Call) else ""
                found = self._broken(endpoint, found, connection_reason(details or ""), seconds)
            raise found from error

    def _broken(self, endpoint: Endpoint, error: SwarmError, reason: str, seconds: float) -> SwarmError:
        """The error for a connection that failed, as opposed to a refused request."""
        if isinstance(error, DeadlineExceeded):
            return _Broken(f"{self._named(endpoint)} did not answer within {seconds:.0f} s")
        if isinstance(error, Unavailable):
            self._forget(endpoint)
            if any(word in reason.lower() for word in ("ssl", "handshake", "certificate", "tls")):
                return PermissionDenied(
                    f"{self._named(endpoint)} and the certificate in {endpoint.tls} do not trust each other "
                    f"({reason}); is it of this cluster, and still valid?"
                )
            return _Broken(f"the connection to {self._named(endpoint)} broke ({reason})")
        return error

    def _named(self, endpoint: Endpoint) -> str:
        if endpoint.name == THIS_HOST:
            return f"the {self._what} of {THIS_HOST}"
        return f"{self._what} {endpoint.name}"

    def _stub(self, endpoint: Endpoint) -> StubT:
        found = self._open.get(endpoint)
        if found is None:
            _knock(endpoint)
            if self._closed:
                raise _NobodyThere("this connection was closed")
            path = endpoint.socket
            if path is not None:
                channel = open_blocking_local(path)
            elif endpoint.tls is not None:
                from swarm.identity.peers import TlsFiles  # most commands use the local socket

                channel = open_blocking_channel(endpoint.address, TlsFiles(endpoint.tls).read(), MANAGER_TLS_NAME)
            else:
                raise FailedPrecondition(f"{endpoint.name} needs a certificate; give its directory with --tls")
            found = self._open[endpoint] = (channel, self._make_stub(channel))
        return found[1]

    def _forget(self, endpoint: Endpoint) -> None:
        found = self._open.pop(endpoint, None)
        if found is not None:
            found[0].close()

    def _keep_to(self, endpoint: Endpoint) -> None:
        self._endpoints.remove(endpoint)
        self._endpoints.insert(0, endpoint)

    def _nobody(self, failures: list[SwarmError], said: SwarmError | None = None) -> SwarmError:
        heard = [failure for failure in failures if not isinstance(failure, _NobodyThere)]
        if said is not None or heard:
            told = said or heard[-1]
            return told if isinstance(told, Unavailable | ManagerLocked) else Unavailable(str(told))
        reasons = "; ".join(str(failure) for failure in failures)
        return Unavailable(f"no {self._what} is reachable ({reasons}); {self._hint}")


def _has(message: Any, field: str) -> bool:
    return field in message.DESCRIPTOR.fields_by_name


def _first_of(call: Any) -> Any:
    """Waits for the first answer of a stream, or for its end. So a dead manager is noticed at once."""
    return _Peeked(call)


class _Peeked(Iterator[Any]):
    """A stream whose first answer has been read already."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._first: list[Any] = []
        self._ended = False
        try:
            self._first.append(next(call))
        except StopIteration:
            self._ended = True

    def __next__(self) -> Any:
        if self._first:
            return self._first.pop()
        if self._ended:
            raise StopIteration
        return next(self._call)

    def cancel(self) -> None:
        self._call.cancel()


def _said_by_server(error: grpc.RpcError) -> bool:
    trailing: Any = error.trailing_metadata() if isinstance(error, grpc.Call) else None
    return any(key == KIND_METADATA_KEY for key, _ in trailing or ())


def _knock(endpoint: Endpoint) -> None:
    """Raises _NobodyThere unless a server listens there. This is quicker than gRPC, and the message is clearer."""
    path = endpoint.socket
    if path is not None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(CONNECT_TIMEOUT)
            try:
                probe.connect(str(path))
            except PermissionError as error:
                raise PermissionDenied(
                    f"{path} is not open to this user; run as root or as a member of the group swarm"
                ) from error
            except OSError as error:
                named = "" if endpoint.name == str(path) else f"{endpoint.name}: "
                raise _NobodyThere(f"{named}nobody listens at {path}") from error
        return
    host, _, port = endpoint.address.rpartition(":")
    try:
        with socket.create_connection((host.strip("[]"), int(port)), timeout=CONNECT_TIMEOUT):
            pass
    except UnicodeError as error:
        raise InvalidArgument(f"--host {endpoint.address}: {host!r} is not the name or address of a host") from error
    except OSError as error:
        raise _NobodyThere(f"{endpoint.address}: {error.strerror or error}") from error
