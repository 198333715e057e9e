"""Finds the nodes that must know a volume without running a task that uses it.

These are its *primary node*, whose files are in use, the node that it moves to, the nodes with copies, and every node that
reports files of it. The nodes that only report files must learn that these are outdated, or that only one container at a time
may write to the volume.
"""

from collections.abc import Iterable, Mapping

from swarm.specs.storage.volumes import is_single_writer
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.assignments.needs import STEP
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.tables import reported_volumes


class VolumeLocations:
    """Tracks which nodes must know each volume. Keep it up to date with `update_locations`."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._reported: dict[str, frozenset[str]] = {}  # node → the names of the volumes that it reports
        self._reporting_nodes: dict[str, set[str]] = {}  # name → the nodes that report it
        self._locations: dict[str, frozenset[str]] = {}  # volume → nodes

    def update_locations(
        self, snapshot: Snapshot, volume_ids: Iterable[str], node_ids: Iterable[str]
    ) -> Mapping[str, tuple[frozenset[str], frozenset[str]]]:
        """Updates the locations for these changed volumes and nodes.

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
                after = self._nodes_that_must_know(volume) if volume is not None else frozenset()
            if after:
                self._locations[volume_id] = after
            if before != after:
                changed[volume_id] = before, after
        return changed

    def _update_reported_volumes(self, node: types.Node | None, node_id: str) -> frozenset[str]:
        """Returns the names of the volumes that the node reports now and did not before, or the reverse."""
        before = self._reported.pop(node_id, frozenset())
        after = frozenset(reported_volumes(node)) if node is not None else frozenset()
        if after:
            self._reported[node_id] = after
        for name in before - after:
            self._reporting_nodes[name].discard(node_id)
            if not self._reporting_nodes[name]:
                del self._reporting_nodes[name]
        for name in after - before:
            self._reporting_nodes.setdefault(name, set()).add(node_id)
        return before ^ after

    def _nodes_that_must_know(self, volume: types.Volume) -> frozenset[str]:
        if not volume.HasField("home") and not is_single_writer(volume.spec):
            return frozenset()
        if volume.HasField("namesake"):
            return frozenset({volume.namesake.source_node_id, volume.home.node_id, volume.home.next_node_id}) - {""}
        nodes = {volume.home.node_id, volume.home.next_node_id, *(copy.node_id for copy in volume.copies)}
        return frozenset(nodes | self._reporting_nodes.get(volume.spec.name, set())) - {""}
