"""The failover policy of all clients: which errors are retried, at which endpoint, and for how long. It does no I/O.

A call tries each endpoint in turn, and repeats the round with backoff until the failover timeout. Dead or hung servers do not
end the first round, however short that timeout is. All attempts of a write carry the same request id, so the managers apply it
only once.

    failure                                          managers    with `at_most_once`
    the request was not sent                         retried     retried
    the manager is locked or was demoted             retried     retried
    a user's certificate had to be renewed           retried     retried
    the connection broke, or the attempt timed out   retried     final
    the server reports Unavailable, OutcomeUnknown   retried     final
    any other error                                  final       final

Waiting is pointless if no endpoint has a server that could handle the call. The call then fails after one round.

The CLI blocks, because asyncio would slow its start, and Docker's API is asynchronous. Both execute this policy.
"""

import random
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from swarm.basics.errors import (
    KIND_METADATA_KEY,
    CertificateOutdated,
    DeadlineExceeded,
    ManagerLocked,
    NotManager,
    OutcomeUnknown,
    PermissionDenied,
    SwarmError,
    Unavailable,
    connection_reason,
    from_rpc,
)
from swarm.basics.ids import IdSource, id_source
from swarm.concurrency.retry import Backoff

from orchestrator.client.target import THIS_HOST, Endpoint

FAILOVER_TIMEOUT = 12.0  # seconds to find a working server
NO_LEADER_DELAY = 3.5  # seconds until a manager reports that there is no leader
RECONNECT_DELAY = 0.2  # seconds before a broken stream is resumed
MAX_RENEWALS = 3  # of a user's certificate, in one call
BACKOFF = Backoff(first=0.05, maximum=1.0)
FIREWALL_HINT = (
    "the host is down, or a firewall blocks this machine: run `swarmctl swarm update --allow-from ADDRESS` on a manager, "
    "or use --host ssh://USER@HOST"
)


@dataclass(frozen=True)
class Policy:
    server: str = "manager"  # what the endpoints are, for messages
    hint: str = "is swarmd running there?"  # the advice if no server listens
    # For calls that a node daemon executes. It has no request ids, and has done its own retries before it reports an error.
    at_most_once: bool = False
    failover_timeout: float = FAILOVER_TIMEOUT
    attempt_timeout: float = 8.0  # seconds for a response, if another endpoint can take over
    call_timeout: float = 60.0  # seconds if none can: a slow host needs them, and giving up early gains nothing

    def describe(self, endpoint: Endpoint) -> str:
        """The server at the endpoint, for messages."""
        return f"the {self.server} of {THIS_HOST}" if endpoint.name == THIS_HOST else f"{self.server} {endpoint.name}"


@dataclass(frozen=True)
class Effects:
    """The clock and the randomness of a client. Tests pass their own."""

    now: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep  # only for blocking clients
    rng: random.Random = random.Random()  # noqa: RUF009 – jitter only; one generator per process is enough
    new_id: IdSource = id_source()  # noqa: RUF009 – as above


class NotSent(Unavailable):
    """No connection could be established, so the server never saw the request."""


class NoListener(NotSent):
    """No server listens at the endpoint."""


class Blocked(NoListener):
    """The endpoint's host neither accepts nor refuses the connection."""


class ConnectionLost(OutcomeUnknown):
    """The connection broke or the attempt timed out. The server may have executed the request."""


class Untrusted(PermissionDenied):
    """The client and the server do not trust each other's certificates."""


_NOT_EXECUTED = (NotSent, ManagerLocked, NotManager)
_TLS_WORDS = ("ssl", "handshake", "certificate", "tls")
_NO_SERVER = (NoListener, ManagerLocked, NotManager)


class Attempt(NamedTuple):
    """Send the request to `endpoint`, and wait `timeout` seconds for the response."""

    endpoint: Endpoint
    timeout: float


class Wait(NamedTuple):
    """Sleep before the next round. At most one wait of a call has a `notice` for the user."""

    seconds: float
    notice: str = ""


class Failover:
    """The attempts of one call. The caller executes the `next` step until an attempt succeeds, and reports each failure."""

    def __init__(
        self,
        policy: Policy,
        endpoints: Callable[[], Sequence[Endpoint]],
        effects: Effects,
        *,
        timeout: float | None = None,
        is_write: bool = False,
    ) -> None:
        """`endpoints` is called for each round and returns the preferred endpoint first. `timeout` is for one attempt."""
        self._policy, self._endpoints, self._effects = policy, endpoints, effects
        self._timeout, self._is_write = timeout, is_write
        self._round: list[SwarmError] = []  # the failures of the current round
        self._reported: SwarmError | None = None  # by a server, which explains more than a connection error
        self._unknown: SwarmError | None = None  # after this failure, the write may have been applied
        self._renewals = 0
        self._steps = self._plan()

    def next(self) -> Attempt | Wait:
        """What to do now. Raises the call's error if it is time to give up."""
        return next(self._steps)

    def _plan(self) -> Iterator[Attempt | Wait]:
        policy, now = self._policy, self._effects.now
        endpoints = self._endpoints()
        can_fail_over = len(endpoints) > 1 and not policy.at_most_once
        timeout = self._timeout or (policy.attempt_timeout if can_fail_over else policy.call_timeout)
        began = now()
        deadline = began + max(policy.failover_timeout, timeout)  # for a response; `give_up` stops the retries earlier
        give_up, notified = 0.0, False
        for repeats, delay in enumerate(BACKOFF.delays(self._effects.rng)):
            self._round = []
            for endpoint in endpoints:
                left = deadline - now()
                if self._reported and left < NO_LEADER_DELAY:
                    break  # too little time to get a better explanation
                if not repeats and not self._reported:
                    left = max(left, policy.attempt_timeout)
                yield Attempt(endpoint, max(0.001, min(timeout, left)))
                # A long `timeout` gives a working server time to respond. It must not prolong the search for one.
                give_up = give_up or min(deadline, max(began, now() - NO_LEADER_DELAY) + policy.failover_timeout)
                if now() >= give_up and (repeats or self._reported):
                    break
            left = give_up - now() - (NO_LEADER_DELAY if self._reported else 0.0)
            if delay >= left or (not self._unknown and all(isinstance(each, _NO_SERVER) for each in self._round)):
                break
            if self._reported and not notified:
                notified = True
                yield Wait(delay, f"{self._reported}; still trying for up to {left:.0f} s…")
            else:
                yield Wait(delay)
            endpoints = self._endpoints()
        raise self._error()

    def failed(self, error: SwarmError) -> None:
        """Records the failure of the last attempt. Raises the call's error if the failure is final."""
        if not isinstance(error, Unavailable | OutcomeUnknown | ManagerLocked):
            raise error
        self._round.append(error)
        if self._is_write and isinstance(error, OutcomeUnknown):
            self._unknown = error
        if not isinstance(error, NotSent | ConnectionLost):
            self._reported = error
        if self._policy.at_most_once and not isinstance(error, _NOT_EXECUTED):
            raise self._error() if isinstance(error, ConnectionLost) else error

    def may_renew(self, error: SwarmError) -> bool:
        """Whether a new certificate may cure this failure. A call tries that only a few times."""
        if not isinstance(error, Untrusted | CertificateOutdated):
            return False
        self._renewals += 1
        return self._renewals <= MAX_RENEWALS

    def _error(self) -> SwarmError:
        if self._unknown:
            cause = self._reported or self._unknown
            return OutcomeUnknown(f"{cause}; the change may or may not have been made: check before you repeat it")
        last = self._reported or next(
            (each for each in reversed(self._round) if not isinstance(each, NoListener)), None
        )
        if last is not None:
            return last if isinstance(last, Unavailable | ManagerLocked) else Unavailable(str(last))
        reasons = "; ".join(map(str, self._round))
        hint = FIREWALL_HINT if any(isinstance(each, Blocked) for each in self._round) else self._policy.hint
        return Unavailable(f"no {self._policy.server} is reachable ({reasons}); {hint}")


class Outage:
    """Decides whether a broken stream is resumed. Gives up `timeout` seconds after the first of consecutive failures."""

    def __init__(self, timeout: float, now: Callable[[], float] = time.monotonic) -> None:
        self._timeout, self._now = timeout, now
        self._since: float | None = None

    def recovered(self) -> None:
        self._since = None

    def retry_delay(self, error: Exception) -> float:
        """The seconds to wait before reconnecting. Raises `error` if it is final."""
        if self._since is None:
            self._since = self._now()
        if not is_resumable(error) or self._now() - self._since > self._timeout:
            raise error
        return RECONNECT_DELAY


def is_resumable(error: Exception) -> bool:
    """Whether a stream that broke with this error may continue on a new connection."""
    return isinstance(error, Unavailable | OutcomeUnknown | CertificateOutdated)


def has_field(message: Any, name: str) -> bool:
    return name in message.DESCRIPTOR.fields_by_name


def assign_request_id(request: Any, new_id: IdSource) -> bool:
    """Gives a write its id, unless it has one. Returns whether the request is a write, that is, has a `request_id`."""
    if not has_field(request, "request_id"):
        return False
    request.request_id = request.request_id or new_id()
    return True


def is_from_server(error: Any) -> bool:
    """Whether one of our servers sent this `grpc.RpcError`. Otherwise gRPC itself raised it."""
    return any(key == KIND_METADATA_KEY for key, _ in error.trailing_metadata() or ())


def classify(error: Any, attempt: Attempt, policy: Policy) -> SwarmError:
    """Converts the `grpc.RpcError` of an attempt for `Failover.failed`."""
    endpoint, peer = attempt.endpoint, policy.describe(attempt.endpoint)
    converted = from_rpc(error, peer)
    if is_from_server(error) or not isinstance(converted, Unavailable | DeadlineExceeded):
        return converted
    if isinstance(converted, DeadlineExceeded):
        return ConnectionLost(f"{peer} did not answer within {attempt.timeout:.0f} s")
    # gRPC reports all of these as UNAVAILABLE. Only its text distinguishes them.
    details = error.details() or ""
    reason = connection_reason(details)
    timed_out = "Endpoint closing" in reason  # our side closed the connection, because the server hangs
    if endpoint.tls and not timed_out and any(word in reason.lower() for word in _TLS_WORDS):
        return Untrusted(
            f"{peer} and the certificate in {endpoint.tls} do not trust each other ({reason}); "
            "check that it belongs to this swarm and has not expired"
        )
    if "failed to connect" in details.lower():
        return NotSent(f"{peer} cannot be reached ({reason})")
    return ConnectionLost(f"the connection to {peer} broke ({reason})")
