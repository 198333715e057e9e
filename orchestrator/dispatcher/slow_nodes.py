"""Finds out which silent nodes are only slow, by probing their agents."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from swarm.rpc.probe import Probe
from swarm.v1 import types_pb2 as types

PATIENCE = 1.0  # seconds for a connection to a node


class SlowNodes:
    """`probe` returns the probe of a node's agent."""

    def __init__(self, probe: Callable[[types.Node], Probe]) -> None:
        self._probe = probe
        self._probes: dict[str, Probe] = {}
        self.gone: set[str] = set()  # the nodes of the last call whose hosts do not answer at all

    def among(self, silent: Iterable[types.Node]) -> set[str]:
        """The ids of the silent nodes whose agents live, as far as we know. Call it repeatedly while they are silent."""
        before, self._probes = self._probes, {}
        for node in silent:
            self._probes[node.id] = before.pop(node.id) if node.id in before else self._probe(node)
        for probe in before.values():
            probe.close()
        slow = {node_id for node_id, probe in self._probes.items() if probe.lives(PATIENCE) is not False}
        self.gone = {node_id for node_id, probe in self._probes.items() if node_id not in slow and not probe.refused}
        return slow
