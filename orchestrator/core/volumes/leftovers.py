"""Finds *leftovers*: the old files that a moved volume has left on other nodes.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use. That node has every
write that a leftover has.
"""

from collections.abc import Iterator
from typing import NamedTuple

from swarm.rules.volume_versions import Relation, compare
from swarm.v1.types_pb2 import NODE_STATE_READY, Node, UsedVolume

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.contents import contents_on_node, known_contents
from orchestrator.core.volumes.primary_nodes import is_primary_lost


class Leftover(NamedTuple):
    """The old files that a volume has left on a node when it moved away."""

    node: Node
    used: UsedVolume
    is_compared: bool  # checksums have shown that the primary node got these files

    @property
    def is_removable(self) -> bool:
        return self.is_compared and self.node.status.state == NODE_STATE_READY


def leftovers_of(snapshot: Snapshot, name: str) -> Iterator[Leftover]:
    """Yields the older versions of a volume that nodes other than its primary node still have.

    If the primary node is lost, this yields nothing, because the older files may be all that is left of the volume."""
    volume = snapshot.table(kinds.VOLUME).by_name(name)
    if volume is None or not volume.home.node_id or volume.home.conflict or is_primary_lost(snapshot, volume):
        return
    found, needed = known_contents(snapshot, name), (volume.home.node_id, volume.home.next_node_id)
    if (ours := contents_on_node(found, volume.home.node_id, own=True)) is None:
        return
    for other in found:
        if other.node is None or other.used is None or other.is_empty or other.node_id in needed:
            continue
        if compare(ours.contents, other.contents) is Relation.OLDER:
            yield Leftover(other.node, other.used, other.contents.compared)


def nodes_with_removable_leftovers(snapshot: Snapshot, name: str) -> set[str]:
    """The ids of the nodes whose old files of the volume can be deleted without any loss."""
    return {each.node.id for each in leftovers_of(snapshot, name) if each.is_removable}
