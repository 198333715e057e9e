"""How long things may take, in seconds."""

import math
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from tests.soak import rules

# Only a failing round waits this long, so they are generous enough for a very busy machine.
CONVERGENCE = 300.0
RELEASE = 900.0  # with its build and rehearsal, and the faults
FORGETTING = 180.0  # until `status` drops a problem


@dataclass(frozen=True)
class Limits:
    """The defaults are for a quiet machine."""

    request: float = 5.0
    notice: float = rules.NOTICE
    advice: float = rules.HARMLESS
    stateless: float = 15.0  # the outage of a site without data
    stateful: float = 60.0  # and of one with `failover: 30s`, or with standbys
    # An election after 17 s, then 15 s for a blocked agent to count as down, the failover's 30 s, and the tasks' start.
    leaders_disk: float = 80.0
    beyond_gap: float = 5.0  # how much longer than a bare server a site may pause
    recovery: float = 100.0  # a site that is still down has not returned by itself
    heartbeat: int = 0  # the swarm's default


UNTIMED = Limits(
    request=20.0,
    notice=math.inf,
    advice=math.inf,
    stateless=math.inf,
    stateful=math.inf,
    leaders_disk=math.inf,
    beyond_gap=math.inf,
    recovery=CONVERGENCE,
    heartbeat=3,
)


class Stuck(Exception):
    """The swarm did not converge, so further rounds would prove nothing."""


def lasting[T](check: Callable[[], Iterable[T]], timeout: float) -> list[T]:
    """Repeats a check until it finds nothing. Returns what it still finds after the timeout."""
    deadline = time.monotonic() + timeout
    while (found := list(check())) and time.monotonic() < deadline:
        time.sleep(2)
    return found
