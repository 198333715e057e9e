"""Finds out which silent nodes are only slow, by probing their agents."""

import math
from collections.abc import Callable, Iterable

from swarm.rpc.probe import Probe
from swarm.v1 import types_pb2 as types

PROBE_TIMEOUT = 1.0  # seconds for a connection to a node
FAILURE_TTL = 1.5  # seconds for which a failed probe is valid
MAX_PROBES = 100  # probes; if thousands of nodes are silent, the leader is busy enough


class SlowNodeDetector:
    """Probes the agents of silent nodes, to find those that are only slow. `probe` returns the probe of a node's agent."""

    def __init__(self, probe: Callable[[types.Node], Probe]) -> None:
        self._probe = probe
        self._probes: dict[str, Probe] = {}  # in progress
        self._results: dict[str, tuple[float, bool]] = {}  # node → time of the result, and whether the agent is alive
        self.gone: set[str] = set()  # the nodes of the last call whose hosts do not answer at all

    @property
    def answering_nodes(self) -> list[str]:
        """The ids of the nodes that send no heartbeats, but whose agents have answered the last probe."""
        return [node_id for node_id, (at, lives) in self._results.items() if lives and at > -math.inf]

    def find_slow_nodes(self, silent: Iterable[types.Node], now: float = 0.0, period: float = 1.0) -> set[str]:
        """Probes the silent nodes, and returns the ids of those whose agents may still be alive. Call it repeatedly.

        A node is left out only if its last probe failed in the past FAILURE_TTL seconds, and its agent has announced no
        restart. A node that answered is probed again after `period` seconds, the others at once.
        """
        nodes = {node.id: node for node in silent}
        for node_id in self._probes.keys() - nodes.keys():
            self._probes.pop(node_id).close()
        results = self._results = {node_id: self._results.get(node_id, (-math.inf, True)) for node_id in nodes}
        self.gone.intersection_update(nodes)
        due = [
            (at, node_id)
            for node_id, (at, lives) in results.items()
            if at + period * lives <= now and node_id not in self._probes
        ]
        for _, node_id in sorted(due)[: MAX_PROBES - len(self._probes)]:
            self._probes[node_id] = self._probe(nodes[node_id])
        for node_id, probe in list(self._probes.items()):
            if (lives := probe.lives(PROBE_TIMEOUT)) is not None:
                results[node_id] = now, lives
                (self.gone.discard if lives or probe.refused else self.gone.add)(node_id)
                del self._probes[node_id]
        restarting = {node.id for node in nodes.values() if node.description.restarting}
        return restarting | {node_id for node_id, (at, lives) in results.items() if lives or at + FAILURE_TTL < now}
