"""Limits how fast the tasks of lost nodes are replaced.

If a few nodes are lost, their tasks are replaced immediately. If many nodes are lost at once, the network has probably
failed, and the nodes may soon return. Then tasks are replaced slowly, so that the remaining nodes are not overloaded.
"""

from __future__ import annotations

from dataclasses import dataclass

from swarm.v1.types_pb2 import NODE_STATE_DOWN, NODE_STATE_READY

from orchestrator.store import Snapshot

MASS_LOSS_SHARE = 1 / 3  # replacements are limited if this share of all nodes, and more than one node, is down
PACED_RATE = 20.0  # replacements per second; one per second for each ready node if that is more


@dataclass
class ReplacementBudget:
    """A token bucket that limits replacements while many nodes are lost. A new leader begins with a full bucket."""

    tokens: float = PACED_RATE
    filled_at: float = 0.0
    rate: float = PACED_RATE
    paced: bool = False

    def observe(self, snapshot: Snapshot, now: float) -> None:
        """Counts the lost nodes. Called before each round. `now` is the wall-clock time."""
        down, ready = len(snapshot.nodes.ids_in(NODE_STATE_DOWN)), len(snapshot.nodes.ids_in(NODE_STATE_READY))
        self.paced = down > 1 and down >= MASS_LOSS_SHARE * len(snapshot.nodes)
        self.rate = max(PACED_RATE, float(ready))
        self.tokens = min(self.rate, self.tokens + max(0.0, now - self.filled_at) * self.rate)
        self.filled_at = now

    def take(self) -> bool:
        """Whether one more task may be replaced now."""
        if not self.paced:
            return True
        if self.tokens < 1:
            return False
        self.tokens -= 1
        return True

    def next_at(self) -> float:
        """The wall-clock time at which `take` may succeed again."""
        return self.filled_at + max(0.05, (1 - self.tokens) / self.rate)
