"""When a node asks for its leases, and how long it waits for a manager. Pure; the time is passed in.

One hung manager must not cost a lease (`swarm.specs.scheduling.leases`), whatever the heartbeat period.
So these steps fit into it together:

    LEASE_PERIOD     the age of the lease when the manager hangs
    ANSWER_TIMEOUT   the node asks in vain, and then leaves its manager
    START_TIMEOUT    if the hung manager is the leader and not the node's own, the node may try it next
    RETRY_INTERVAL   a new session asks at once, and again if the request is lost in an election

The node leaves only one manager for each missing answer, and hurries only while its lease may last. Otherwise it would never
get an answer from managers that are all slow.

A node that returns from a gap in the network is refused until the managers have committed its return. So it asks again soon.
"""

import math
from dataclasses import dataclass

from swarm.specs.scheduling.leases import LEASE

# All in seconds.
LEASE_PERIOD = LEASE / 5
ANSWER_TIMEOUT = LEASE / 5
START_TIMEOUT = LEASE / 5
RETRY_INTERVAL = LEASE / 20


@dataclass
class Renewal:
    """Decides when the node asks for its leases. `period` is the seconds between two requests while the managers answer."""

    period: float
    _settled_at: float  # when the last answer came, or the node last needed no lease
    _asked_at: float = -math.inf
    _is_needed: bool = False
    _is_waiting: bool = False  # for an answer
    _has_left: bool = False  # a manager, since the last answer
    _was_refused: bool = False

    def session_started(self) -> None:
        self._asked_at = -math.inf

    def next_request_at(self) -> float:
        hurries = self._is_waiting or self._was_refused
        return self._asked_at + (self.check_interval(self._asked_at) if hurries else self.period)

    def asked(self, now: float, *, is_needed: bool) -> None:
        """Notes that the node asks for a lease, or needs none."""
        self._asked_at, self._is_needed, self._is_waiting = now, is_needed, True
        if not is_needed:
            self.answered(now)

    def answered(self, now: float) -> None:
        self._settled_at, self._is_waiting, self._has_left = now, False, False
        self._was_refused = False

    def refused(self) -> None:
        """Notes that the last answer lacked a lease that still lasts."""
        self._was_refused = True

    def left(self) -> None:
        self._has_left = True

    def check_interval(self, now: float) -> float:
        return min(RETRY_INTERVAL, self.period) if self._is_at_stake(now) else self.period

    def must_leave(self, session_began: float, now: float) -> bool:
        is_overdue = now >= max(self._settled_at + self.period, session_began) + ANSWER_TIMEOUT
        return is_overdue and self._is_at_stake(now) and not self._has_left

    def start_timeout(self, now: float) -> float | None:
        """Seconds in which a manager must start a session. None if the usual timeouts apply."""
        return START_TIMEOUT if self._is_at_stake(now) else None

    def _is_at_stake(self, now: float) -> bool:
        return self._is_needed and now < self._settled_at + LEASE
