"""Decides when this node has finished a step of the mesh. Pure: `now` is a monotonic clock.

Only `MeshPhase.LEARN` takes time. It ends when the next keys reach all nodes that the old ones reach.

In a rotation, the node with the lower number begins the handshake, and after 8 seconds the other does too. Two handshakes
at the same time both fail. But the first node may have finished the step before the two had any traffic.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from swarm.network.mesh import MeshPhase, held_generations, phase_of

CALL_TIMEOUT = 8.0  # seconds that a peer has to begin a handshake; it tries at 0, 5 and 10
DIRECT_TIMEOUT = 30.0  # seconds that a rotation waits for direct paths with the new keys; the relay serves after that


@dataclass(frozen=True)
class MeshStepProgress:
    """How far this node is in one step."""

    step: int
    since: float
    awaited: frozenset[str] | None = None  # see `plan.awaited_nodes`; None until the devices were read

    @property
    def needs_handshakes(self) -> bool:
        return phase_of(self.step) is MeshPhase.LEARN and self.awaited != frozenset()

    def is_overdue(self, now: float) -> bool:
        """Whether to stop waiting for peers to begin. One that finished the step before the first traffic never does."""
        return self.needs_handshakes and now >= self.since + CALL_TIMEOUT

    def is_finished(self, direct: Mapping[int, frozenset[str]], now: float) -> bool:
        """Whether this node is ready for the next step.

        `direct`: by generation, the nodes behind NAT that this one reaches without the relay."""
        if phase_of(self.step) is not MeshPhase.LEARN:
            return True
        old, new = held_generations(self.step)
        loses_paths = bool(direct[old] - direct[new]) and now < self.since + DIRECT_TIMEOUT
        return not (self.needs_handshakes or loses_paths)
