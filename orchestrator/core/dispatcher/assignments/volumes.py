"""Finds the nodes whose agents must receive a volume's object, even if they run no task that uses the volume.

These are the volume's *primary node*, which has the copy that tasks use, the node that the volume moves to, the nodes with
standby copies, and every node that reports a local volume of that name. A node of the last kind must learn that its copy is
outdated, or that only one container at a time may write to the volume.
"""

from collections.abc import Iterable, Mapping

from swarm.specs.storage.volumes import is_single_writer
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.assignments.needs import STEP
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.tables import reported_volume_names


class VolumeLocations:
    """Tracks which nodes must receive each volume's object. Keep it up to date with `update_locations`."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._reported: dict[str, frozenset[str]] = {}  # node → the names of the volumes that it reports
        self._reporting_nodes: dict[str, set[str]] = {}  # name → the nodes that report it
        self._locations: dict[str, frozenset[str]] = {}  # volume → nodes

    def update_locations(
        self, snapshot: Snapshot, volume_ids: Iterable[str], node_ids: Iterable[str]
    ) -> Mapping[str, tuple[frozenset[str], frozenset[str]]]:
        """Recomputes which nodes must receive these volumes, and the volumes that these nodes began or ceased to report.

        Returns the (old nodes, new nodes) of each volume whose nodes have changed.
        """
        volumes = set(volume_ids)
        for node_id in node_ids:
            for name in self._update_reported_volumes(snapshot.nodes.get(node_id), node_id):
                volumes.update(volume.id for volume in snapshot.table(kinds.VOLUME).named(name))
        changed = {}
        for volume_id in sorted(volumes):
            volume = snapshot.table(kinds.VOLUME).get(volume_id)
            before = after = self._locations.pop(volume_id, frozenset())
            with self._faults.guard(STEP, kinds.VOLUME, volume_id):
                after = self._nodes_that_must_receive(volume) if volume is not None else frozenset()
            if after:
                self._locations[volume_id] = after
            if before != after:
                changed[volume_id] = before, after
        return changed

    def _update_reported_volumes(self, node: types.Node | None, node_id: str) -> frozenset[str]:
        """Records which volumes the node reports, and returns the names that were added to or removed from its report."""
        before = self._reported.pop(node_id, frozenset())
        after = frozenset(reported_volume_names(node)) if node is not None else frozenset()
        if after:
            self._reported[node_id] = after
        for name in before - after:
            self._reporting_nodes[name].discard(node_id)
            if not self._reporting_nodes[name]:
                del self._reporting_nodes[name]
        for name in after - before:
            self._reporting_nodes.setdefault(name, set()).add(node_id)
        return before ^ after

    def _nodes_that_must_receive(self, volume: types.Volume) -> frozenset[str]:
        if not volume.HasField("home") and not is_single_writer(volume.spec):
            return frozenset()
        if volume.HasField("namesake"):
            return frozenset({volume.namesake.source_node_id, volume.home.node_id, volume.home.next_node_id}) - {""}
        nodes = {volume.home.node_id, volume.home.next_node_id, *(copy.node_id for copy in volume.copies)}
        return frozenset(nodes | self._reporting_nodes.get(volume.spec.name, set())) - {""}
