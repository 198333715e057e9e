"""Adapts the timings to slow managers. Pure: times are passed in.

The usual `Timings` suit managers that respond within one heartbeat. On a small board, in an overcommitted virtual
machine or under load, responses take many times longer. Fixed timeouts would then depose one leader after the other. So
each member measures how long others take to respond. This includes busy CPUs on both sides, slow disks and the
network. All timings are multiplied by one factor that fits this delay: a whole number from 1 to MAXIMUM_FACTOR.

The leader sends its delay with every message, and its followers use it too. So they wait longer when the leader sends
heartbeats less often.

* The delay is that of the slowest member of the fastest majority: one slow follower does not make the others wait.
* Single late responses are ignored. They occur when a link was cut for a moment, or a process was stopped.
"""

import math
from collections import deque
from collections.abc import Iterable

from orchestrator.core.raft.config import Timings

MAXIMUM_FACTOR = 10  # at most 6 s until followers of a silent leader ask for votes
WINDOW = 20  # heartbeats: timings rise after a quarter of them were late, and fall after three quarters were in time
_LATE = WINDOW // 4  # this many late responses within the window raise the delay


class ResponseTimes:
    """How long one member took for its recent responses. Only the longest time of each heartbeat period is kept."""

    def __init__(self, delay: float) -> None:
        self._longest = deque([delay] * WINDOW, WINDOW)
        self._since = -math.inf

    def add(self, seconds: float, now: float, heartbeat: float) -> None:
        if now - self._since >= heartbeat:
            self._since = now
            self._longest.append(seconds)
        else:
            self._longest[-1] = max(self._longest[-1], seconds)

    def delay(self) -> float:
        """The member's typical delay in seconds: a quarter of its recent responses took at least this long."""
        return sorted(self._longest)[-_LATE]


class AdaptiveTimings:
    """Chooses timings that fit the members' response times.

    `timings` are in use now, and fit responses that take `delay` seconds."""

    def __init__(self, usual: Timings) -> None:
        self.timings = self._usual = usual
        self.longest = usual.scaled_by(
            MAXIMUM_FACTOR
        )  # for silent members whose processes live (see `swarm.rpc.probe`)
        self.delay = 0.0
        self._times: dict[str, ResponseTimes] = {}
        self._factor = 1

    def record_response_time(self, node_id: str, seconds: float, now: float) -> None:
        """Records that a member responded `seconds` after the request."""
        times = self._times.setdefault(node_id, ResponseTimes(self.delay))
        times.add(seconds, now, self.timings.heartbeat)

    def adopt_leader_delay(self, delay: float) -> None:
        """Adopts the leader's delay, and forgets our own older measurements."""
        self._times.clear()
        self.delay = delay

    def rescale_if_delay_changed(self, others: Iterable[str], needed: int) -> bool:
        """Scales the timings to the delay of the slowest member of the fastest majority. Returns whether they changed.

        `others` are the connected voters. `needed` of them make a majority together with this member.
        """
        delays = sorted(self._times[node_id].delay() for node_id in others if node_id in self._times)
        if delays and needed:
            self.delay = delays[:needed][-1]
        factor = min(MAXIMUM_FACTOR, max(1, math.ceil(self.delay / self._usual.heartbeat)))
        if factor == self._factor:
            return False
        self._factor, self.timings = factor, self._usual.scaled_by(factor)
        return True
