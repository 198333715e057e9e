"""Finds out that no TCP passes between this node and any of its neighbours.

Each round sends one probe, to the neighbour that answered last. Only if that one is silent do all neighbours get probes. One
answer is enough, so a node reports nothing about the faults of others, and its work does not grow with the swarm. Pure.
"""

from collections.abc import Callable, Collection, Mapping

from swarm.v1.types_pb2 import HostFault

ANSWER_ROUNDS = 2  # in which an answer is due, because both ends read only once in a round
SILENT_ROUNDS = 5  # without any answer, before the fault is reported
START_ROUNDS = 15  # further ones after a start, for the handshakes of WireGuard


class TunnelProbe:
    """Finds out whether the tunnels to the node's neighbours work.

    `neighbours` returns their node ids, by the MACs of their bridges, and `ends` the addresses of the tunnels to them.

    Silence counts anew if one of those changes, because the probes went to the old address."""

    def __init__(self, neighbours: Callable[[], Mapping[bytes, str]], ends: Callable[[], object] = tuple) -> None:
        self._neighbours, self._ends = neighbours, ends
        self._known_ends: object = None
        self._silent_rounds = 0
        self._partner = b""
        self.targets: Collection[bytes] = ()  # of this round's probes

    def round(self, answered: Collection[bytes] | None) -> HostFault | None:
        """Judges the tunnels by the answers of one round.

        `answered` has the MACs that have answered since the last round. None if that is unknown, which is no fault."""
        if answered is None:
            self._silent_rounds = 0
            return None
        self._silent_rounds = 0 if answered else self._silent_rounds + 1
        if self._partner and self._silent_rounds < ANSWER_ROUNDS and len(self.targets) == 1:
            return None
        neighbours = self._neighbours()
        self.targets = neighbours.keys()
        known_ends, self._known_ends = self._known_ends, self._ends()
        if answered or not neighbours or (self._silent_rounds > ANSWER_ROUNDS and known_ends != self._known_ends):
            self._silent_rounds = 0
            self._partner = next((mac for mac in neighbours if mac in answered), b"")
            self.targets = [self._partner] if self._partner else self.targets
        if self._silent_rounds < SILENT_ROUNDS + (0 if self._partner else START_ROUNDS):
            return None
        return HostFault(kind=HostFault.KIND_TUNNELS, silent_node_ids=neighbours.values())
