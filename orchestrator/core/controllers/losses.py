"""Limits how fast the tasks of lost nodes are replaced.

If a few nodes are lost, their tasks are replaced immediately. If many nodes are lost at once, the network has probably
failed, and the nodes may soon return. Then tasks are replaced slowly, so that the remaining nodes are not overloaded.
If most nodes stop sending heartbeats together, the leader may be the one that is cut off. It replaces nothing for a
while. The leader also remembers which nodes are flapping, that is, keep missing their heartbeats. A new leader begins
without that knowledge.
"""

from bisect import bisect_right
from dataclasses import dataclass, field

from swarm.basics.clock import seconds_of
from swarm.rules.task_causes import is_silent
from swarm.v1.types_pb2 import NODE_STATE_DOWN, NODE_STATE_READY, Cluster, Node

from orchestrator.core.store import Snapshot

MASS_LOSS_SHARE = 1 / 3  # replacements are limited if this share of all nodes, and more than one node, is down
PACED_RATE = 20.0  # replacements per second; one per second for each ready node if that is more
MAX_REPLACEMENT_PAUSE = 60.0  # seconds
SIMULTANEOUS_WITHIN = 5.0  # seconds within which nodes must fall silent to be one event
STRAGGLER_GRACE_PERIOD = 10.0  # seconds that the other nodes get when most are back
FLAP_THRESHOLD = 3  # losses within FLAP_WINDOW from which a node is flapping
FLAP_WINDOW = 3600.0  # seconds


def are_most_nodes_silent(silent: int, nodes: int) -> bool:
    """Whether so many nodes have stopped sending heartbeats that the leader may be the one that is cut off."""
    return silent >= 2 and silent > (nodes - 1) / 2


def _silent_nodes(snapshot: Snapshot) -> list[Node]:
    return list(filter(is_silent, (snapshot.nodes[id_] for id_ in snapshot.nodes.ids_in_state(NODE_STATE_DOWN))))


def replacements_paused_until(snapshot: Snapshot, now: float) -> float:
    """The wall-clock time until which no task is replaced, because the leader may be the one that is cut off.

    That is assumed if most nodes stopped sending heartbeats together. Returns 0 otherwise. Nodes that have not reported
    since a restore of the swarm are ignored."""
    epoch = (snapshot.cluster or Cluster()).restored_epoch
    since = (seconds_of(node.status.since) for node in _silent_nodes(snapshot) if node.status.epoch == epoch)
    recent = sorted(at for at in since if abs(now - at) < MAX_REPLACEMENT_PAUSE)
    nodes = len(recent) + len(snapshot.nodes.ids_in_state(NODE_STATE_READY))
    for index, at in enumerate(recent):
        if are_most_nodes_silent(bisect_right(recent, at + SIMULTANEOUS_WITHIN) - index, nodes):
            return min(at, now) + MAX_REPLACEMENT_PAUSE
    return 0.0


@dataclass
class ReplacementBudget:
    """A token bucket that limits replacements while many nodes are lost. A new leader begins with a full bucket."""

    tokens: float = PACED_RATE
    filled_at: float = 0.0
    rate: float = PACED_RATE
    paced: bool = False
    held_until: float = 0.0  # wall-clock time; until then no task is replaced
    _losses: dict[tuple[str, str], set[float]] = field(default_factory=dict)  # node and run of its agent → recent times

    def refresh_from_lost_nodes(self, snapshot: Snapshot, now: float) -> None:
        """Limits or pauses replacements according to the number of lost nodes, and refills the tokens.

        Also records when each node stopped sending heartbeats, for `is_flapping`.
        Called before each round of the control loop. `now` is the wall-clock time."""
        down, ready = (
            len(snapshot.nodes.ids_in_state(NODE_STATE_DOWN)),
            len(snapshot.nodes.ids_in_state(NODE_STATE_READY)),
        )
        self.paced = down > 1 and down >= MASS_LOSS_SHARE * len(snapshot.nodes)
        self.rate = max(PACED_RATE, float(ready))
        self.tokens = min(self.rate, self.tokens + max(0.0, now - self.filled_at) * self.rate)
        self.filled_at = now
        self.held_until = replacements_paused_until(snapshot, now) or min(self.held_until, now + STRAGGLER_GRACE_PERIOD)
        for node in _silent_nodes(snapshot):
            self._losses.setdefault((node.id, node.status.boot_id), set()).add(seconds_of(node.status.since))
        recent = ((key, {at for at in times if abs(now - at) < FLAP_WINDOW}) for key, times in self._losses.items())
        self._losses = {key: times for key, times in recent if times}

    def is_flapping(self, node: Node) -> bool:
        """Whether the node went down at least `FLAP_THRESHOLD` times within `FLAP_WINDOW`, although its agent was
        running all the time."""
        return len(self._losses.get((node.id, node.status.boot_id), ())) >= FLAP_THRESHOLD

    def try_take_token(self) -> bool:
        """Returns whether one more task may be replaced now. Uses up a token if replacements are limited."""
        if self.filled_at < self.held_until:
            return False
        if not self.paced:
            return True
        if self.tokens < 1:
            return False
        self.tokens -= 1
        return True

    def next_token_at(self) -> float:
        """The wall-clock time at which to call `try_take_token` again, after it has refused a replacement."""
        if self.filled_at < self.held_until:
            return min(self.held_until, self.filled_at + STRAGGLER_GRACE_PERIOD)  # most nodes may return meanwhile
        return self.filled_at + max(0.05, (1 - self.tokens) / self.rate)
