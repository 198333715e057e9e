"""Decides which nodes are alive, from the heartbeats that the leader receives.

Each node sends one heartbeat per period, to the leader or to the manager that holds its session. A node that has been
silent for `MISSED_PERIODS` periods is down. These rules extend that timeout:

* A new leader waits the full timeout before it declares a node down, plus a grace period in which nodes find another
  manager. The previous leader's own node gets no grace period, because its silence is expected.
* If the connection to a manager breaks, the nodes with sessions at that manager get the same grace period. A node gets no
  second grace period before its next heartbeat.
* If the kernel of a silent node still accepts connections for its agent, the agent only gets too little CPU time.
  Its tasks keep running, so the node gets SLOW_FACTOR times the timeout, unless its agent was refused a session.
* If this process itself did not run for a while, that time is added to every deadline.
* If many nodes are silent at once, the managers probably are the cause. Nodes whose agents are alive then get
  MASS_SILENCE_FACTOR times the usual time. The others get one more grace period, in which they may connect again.
* If most nodes are silent, they are declared down together. So the controllers learn of the whole outage before they
  replace any task.

In a large swarm the period is long. There a node is also down if its connection has broken and its host answers no probe. The
kernel of its manager notices a dead host within 3 s (`swarm.rpc.keepalive`).

This is a pure state machine. The caller passes times as monotonic seconds.
"""

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from orchestrator.core.controllers.losses import are_most_nodes_silent

MINIMUM_PERIOD = 1.0  # seconds
MAXIMUM_PERIOD = 60.0
MAXIMUM_BEATS_PER_SECOND = 200.0  # all nodes together
MISSED_PERIODS = 3
SLOW_FACTOR = 5
# Between two keepalives to an agent. It leaves a manager that misses three, well before it is down as a slow node.
KEEPALIVE_PERIODS = 3
MASS_SILENCE_FACTOR = 50
MASS_SILENCE_NODES = 10  # a mass silence needs at least this many silent nodes
SLOW_SHARE = 1 / 20  # it also needs this share of all nodes to be silent with live agents
LOST_SHARE = 1 / 3  # or this share to be silent for any reason
MAX_SPREAD = 1.5  # seconds by which the last heartbeats of nodes differ if they fall silent together
TICK = 0.25  # seconds between two checks, unless all nodes are on time
LEADER_BEAT = 1.0  # seconds between two heartbeats of the leader to a follower's relay
BEAT_MARGIN = 0.1  # seconds by which such a heartbeat may be late, before Raft checks the leader
# Seconds after which a follower sends a heartbeat, even if it has heard no node. Its nodes' heartbeats usually come first.
FOLLOWER_BEAT = LEADER_BEAT + BEAT_MARGIN
# Seconds in which an agent notices a silent manager (its next heartbeat is not delivered) and opens a session with another one.
RECONNECT_GRACE = 5.0
# If a check comes later than this many ticks, this process was not running and may have missed heartbeats.
LATE_TICKS = 3.0


def heartbeat_period(nodes: int, configured: float = 0.0) -> float:
    """The heartbeat period in seconds for a cluster of `nodes` nodes. `configured` may only lengthen it.

    The minimum for the cluster's size is rounded up to half a second, so that it seldom changes.
    """
    needed = math.ceil(nodes / MAXIMUM_BEATS_PER_SECOND * 2) / 2
    return min(MAXIMUM_PERIOD, max(MINIMUM_PERIOD, configured, needed))


def relay_interval(period: float) -> float:
    """Seconds for which a follower collects heartbeats before it relays them. At most 1 s."""
    return min(period, 4.0) / 4


@dataclass
class HeartbeatDeadlines:
    """Keeps a heartbeat deadline for each node on the leader, and finds the nodes that have missed it."""

    period: float
    started: float  # when this leader's term began
    _deadlines: dict[str, float] = field(default_factory=dict)
    _via: dict[str, str] = field(default_factory=dict)
    _in_grace: set[str] = field(default_factory=set)  # nodes that got a grace period and were not heard since
    _broken: dict[str, float] = field(default_factory=dict)  # when the connection broke, if not heard since
    _refused: set[str] = field(default_factory=set)  # nodes that got no session, and were not heard since
    _many_slow: float = -math.inf  # when many nodes whose agents are alive were last silent
    _many_lost: float = -math.inf  # the same for all silent nodes
    _earliest: float = -math.inf  # no deadline is earlier, so most ticks look at none
    _checked_at: float | None = None

    @property
    def timeout(self) -> float:
        return MISSED_PERIODS * self.period

    def set_first_deadlines(self, node_ids: Iterable[str], *, suspects: Collection[str] = ()) -> None:
        """Sets the first deadlines of a new leader. `node_ids` are the nodes that the store shows as alive.

        The nodes in `suspects` get no grace period to reconnect.
        """
        self._earliest = -math.inf
        for node_id in node_ids:
            grace = 0.0 if node_id in suspects else RECONNECT_GRACE
            self._deadlines.setdefault(node_id, self.started + self.timeout + grace)
        for node_id in suspects:
            self.record_disconnect(node_id, self.started)

    def record_heartbeat(self, node_id: str, now: float, via: str = "") -> None:
        """Records a heartbeat from `node_id` through the manager `via`. An empty `via` means this manager."""
        self._deadlines[node_id] = now + self.timeout
        self._earliest = min(self._earliest, now + self.timeout)
        self._via[node_id] = via
        self._in_grace.discard(node_id)
        self._broken.pop(node_id, None)
        self._refused.discard(node_id)

    def record_refused_session(self, node_id: str) -> None:
        """Records that the node's agent was refused a session.

        The node then gets no extra time for being slow, because more time would not bring its heartbeats.
        """
        if node_id in self._deadlines:
            self._refused.add(node_id)

    def record_disconnect(self, node_id: str, now: float) -> None:
        """Records that the connection with the node has ended."""
        if node_id in self._deadlines:
            self._broken.setdefault(node_id, now)

    def record_lost_follower(self, manager_id: str, now: float) -> None:
        """Gives the nodes of a follower whose connection broke time to find another manager.

        The follower's own node gets no grace period, because its silence is expected."""
        self.record_disconnect(manager_id, now)
        for node_id, via in self._via.items():
            if (
                via != manager_id
                or node_id == manager_id
                or node_id in self._in_grace
                or node_id not in self._deadlines
            ):
                continue
            self._in_grace.add(node_id)
            self._deadlines[node_id] = max(self._deadlines[node_id], now + self.timeout + RECONNECT_GRACE)

    def watched_nodes(self) -> list[str]:
        """The ids of the nodes that have a heartbeat deadline."""
        return list(self._deadlines)

    def has_heard_from_all_nodes(self) -> bool:
        """Whether each node has sent a heartbeat to this leader, or has been declared down."""
        return self._deadlines.keys() <= self._via.keys()

    def forget_node(self, node_id: str) -> None:
        """Stops watching the node."""
        self._deadlines.pop(node_id, None)
        self._via.pop(node_id, None)
        self._broken.pop(node_id, None)
        self._in_grace.discard(node_id)
        self._refused.discard(node_id)

    def change_period(self, period: float, now: float) -> None:
        """Sets a new heartbeat period, and extends the deadlines so that nodes still on the old period do not miss them."""
        longer = MISSED_PERIODS * max(period, self.period)
        self.period = period
        for node_id, deadline in self._deadlines.items():
            self._deadlines[node_id] = max(deadline, now + longer)

    def late_or_disconnected_nodes(self, now: float) -> list[str]:
        """The nodes to probe: those that have been silent for half of the timeout, and those without a connection."""
        limit = now + self.timeout / 2
        if limit < self._earliest:
            return list(self._broken)
        self._earliest = min(self._deadlines.values(), default=-math.inf)
        late = [node_id for node_id, deadline in self._deadlines.items() if deadline <= limit]
        return late + [node_id for node_id in self._broken if self._deadlines[node_id] > limit]

    def try_skip_checks_until(self, then: float) -> bool:
        """Returns whether the caller may stop calling `take_expired_nodes` until the time `then`.

        It may if no connection is broken, and every deadline is at least one period after `then`, which leaves time for a
        probe. The gap between the calls is then not mistaken for a pause of this process.
        """
        limit = then + self.timeout / MISSED_PERIODS
        if self._earliest < limit:
            self._earliest = min(self._deadlines.values(), default=math.inf)
        if self._broken or self._earliest < limit:
            return False
        self._checked_at = then - TICK
        return True

    def take_expired_nodes(self, now: float, slow: Collection[str] = (), gone: Collection[str] = ()) -> list[str]:
        """Returns the nodes that have been silent for too long, and stops watching them until their next heartbeat.

        `slow` are silent nodes whose agents are alive. `gone` are silent nodes whose hosts answer no probe.
        """
        if self._checked_at is not None:
            absence = now - self._checked_at - LATE_TICKS * relay_interval(self.period)
            if absence > 0:
                self._deadlines = {node_id: at + absence for node_id, at in self._deadlines.items()}
                self._broken = {node_id: at + absence for node_id, at in self._broken.items()}
        self._checked_at = now
        late, nodes = self.late_or_disconnected_nodes(now), len(self._deadlines)
        slow = set(slow) - self._refused
        if len(slow) >= max(MASS_SILENCE_NODES, SLOW_SHARE * nodes):
            self._many_slow = now
        if len(late) >= max(MASS_SILENCE_NODES, LOST_SHARE * nodes):
            self._many_lost = now
        grace = RECONNECT_GRACE if now < self._many_lost + RECONNECT_GRACE else 0.0

        def time_to_declare_down(node_id: str) -> float:
            if node_id in slow:
                deadline = self._deadlines[node_id]
                usual = max(deadline, self._many_slow) + (SLOW_FACTOR - 1) * self.timeout
                return min(usual, deadline + (MASS_SILENCE_FACTOR - 1) * self.timeout)
            if node_id in gone and node_id in self._broken:
                return min(self._deadlines[node_id], self._broken[node_id] + MINIMUM_PERIOD) + grace
            return self._deadlines[node_id] + grace

        times = sorted(map(time_to_declare_down, late))
        together = [at for at in times if at <= times[0] + MAX_SPREAD]
        if are_most_nodes_silent(len(together), nodes) and now < together[-1]:
            return []
        down = [node_id for node_id in late if time_to_declare_down(node_id) <= now]
        for node_id in down:
            self.forget_node(node_id)
        return sorted(down)


LEADERLESS_PERIODS = 2.0  # by which the leader's heartbeat may be late, before a manager ends its sessions
LEADERLESS_CHECKS = 2  # checks in each period


@dataclass
class LeaderContact:
    """Tracks when a manager last received the leader's heartbeat, and whether that is too long ago."""

    _heard: float = -math.inf
    _checked: float | None = None

    def record_heartbeat(self, now: float) -> None:
        self._heard = max(self._heard, now)

    def was_heard_recently(self, now: float, period: float) -> bool:
        """Whether the leader's next heartbeat is at most two periods late."""
        return now - self._heard <= LEADER_BEAT + LEADERLESS_PERIODS * period

    def was_heard_ignoring_pauses(self, now: float, period: float) -> bool:
        """Whether the leader's last heartbeat is recent, if the time in which this process was paused is not counted.

        Call it after each heartbeat, and LEADERLESS_CHECKS times in each period while heartbeats are missing. A late call
        shows that this process was paused, so the time of the last heartbeat is moved forward by the delay.
        """
        tick = period / LEADERLESS_CHECKS
        if self._checked is not None and now - self._checked > LATE_TICKS * tick:
            self._heard += now - self._checked - tick
        self._checked = now
        return self.was_heard_recently(now, period)
