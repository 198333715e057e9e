"""The failover policy, without a network."""

import errno
import random
from unittest.mock import Mock

import pytest
from swarm.basics.errors import ManagerLocked, NotFound, NotManager, OutcomeUnknown, SwarmError, Unavailable
from swarm.v1.control_pb2 import GetInfoRequest
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.client.caller import Caller
from orchestrator.client.failover import (
    Attempt,
    ConnectionLost,
    Effects,
    Failover,
    NoListener,
    NotSent,
    Outage,
    Policy,
    Wait,
)
from orchestrator.client.target import Endpoint

A, B = Endpoint("a", "/a"), Endpoint("b", "/b")
ONCE = Policy(at_most_once=True)


def fail_always(
    policy: Policy, error: SwarmError, *, is_write: bool = False
) -> tuple[list[Attempt], float, SwarmError]:
    """The attempts of a call that always fails with `error`, its duration, and the error that it raises."""
    now, attempts = 0.0, []
    failover = Failover(policy, lambda: [A, B], Effects(now=lambda: now, rng=random.Random(1)), is_write=is_write)
    with pytest.raises(SwarmError) as raised:
        for _ in range(1000):
            if isinstance(step := failover.next(), Wait):
                now += step.seconds
            else:
                attempts.append(step)
                failover.failed(error)
    return attempts, now, raised.value


@pytest.mark.parametrize(
    ("policy", "error"),
    [
        (Policy(), NotSent("x")),
        (Policy(), ConnectionLost("x")),
        (Policy(), Unavailable("x")),
        (Policy(), OutcomeUnknown("x")),
        (ONCE, NotSent("x")),
    ],
)
def test_these_failures_are_retried_until_the_timeout(policy: Policy, error: SwarmError) -> None:
    attempts, duration, raised = fail_always(policy, error)
    assert [each.endpoint for each in attempts[:4]] == [A, B, A, B]
    assert policy.failover_timeout / 2 < duration <= policy.failover_timeout
    assert raised.kind == "Unavailable"


@pytest.mark.parametrize("policy", [Policy(), ONCE])
@pytest.mark.parametrize("error", [NoListener("x"), ManagerLocked("x"), NotManager("x")])
def test_without_a_usable_server_there_is_one_round(policy: Policy, error: SwarmError) -> None:
    attempts, duration, raised = fail_always(policy, error, is_write=True)
    assert (len(attempts), duration, raised.kind) == (2, 0, error.kind)


@pytest.mark.parametrize(
    ("policy", "error", "kind"),
    [
        (Policy(), NotFound("x"), "NotFound"),
        (ONCE, Unavailable("x"), "Unavailable"),
        (ONCE, OutcomeUnknown("x"), "OutcomeUnknown"),
        (ONCE, ConnectionLost("x"), "Unavailable"),
    ],
)
def test_these_failures_are_final(policy: Policy, error: SwarmError, kind: str) -> None:
    attempts, _, raised = fail_always(policy, error)
    assert (len(attempts), raised.kind) == (1, kind)


def test_the_outcome_of_a_write_is_unknown_only_if_it_was_sent() -> None:
    assert fail_always(Policy(), ConnectionLost("x"), is_write=True)[2].kind == "OutcomeUnknown"
    assert fail_always(Policy(), NotSent("x"), is_write=True)[2].kind == "Unavailable"


@pytest.mark.parametrize(
    ("policy", "endpoints", "timeout"), [(Policy(), [A, B], 8), (Policy(), [A], 60), (ONCE, [A, B], 60)]
)
def test_a_server_gets_more_time_if_no_other_can_take_over(
    policy: Policy, endpoints: list[Endpoint], timeout: int
) -> None:
    assert Failover(policy, lambda: endpoints, Effects(now=lambda: 0.0)).next() == Attempt(A, timeout)


def test_each_round_looks_for_new_endpoints() -> None:
    failover = Failover(Policy(), iter([[A], [B]]).__next__, Effects(now=lambda: 0.0))
    failover.next()
    failover.failed(NotSent("x"))
    assert isinstance(failover.next(), Wait) and failover.next()[0] == B


def test_a_stream_is_given_up_only_after_one_long_outage() -> None:
    now = 0.0
    outage = Outage(10, lambda: now)
    assert outage.retry_delay(Unavailable("x")) > 0
    now = 20.0
    outage.recovered()
    assert outage.retry_delay(OutcomeUnknown("x")) > 0
    with pytest.raises(NotFound):
        outage.retry_delay(NotFound("x"))
    now = 31.0
    with pytest.raises(Unavailable):
        outage.retry_delay(Unavailable("x"))


@pytest.mark.parametrize(
    ("error", "hint"),
    [
        (TimeoutError("timed out"), "--allow-from"),
        (OSError(errno.EHOSTUNREACH, "No route to host"), "--allow-from"),
        (ConnectionRefusedError(), "is swarmd running there"),
    ],
)
def test_a_blocked_port_gets_a_hint_at_the_firewall(monkeypatch: pytest.MonkeyPatch, error: OSError, hint: str) -> None:
    monkeypatch.setattr("socket.create_connection", Mock(side_effect=error))
    with pytest.raises(Unavailable, match=hint):
        Caller((Endpoint("a", "127.0.0.1:2378"),), ControlStub).call(lambda stub: stub.GetInfo, GetInfoRequest())


@pytest.mark.parametrize("failover_timeout", [0.0, 1.0, 12.0])
@pytest.mark.parametrize(("error", "seconds"), [(NoListener("dead"), 2.0), (ConnectionLost("hung"), 8.0)])
def test_a_lost_manager_does_not_use_up_the_time_of_the_next(
    failover_timeout: float, error: SwarmError, seconds: float
) -> None:
    now = 0.0
    failover = Failover(Policy(failover_timeout=failover_timeout), lambda: [A, B], Effects(now=lambda: now))
    failover.next()
    now += seconds
    failover.failed(error)
    assert failover.next() == Attempt(B, 8.0)
