"""Finds the old contents that moves have left on other nodes. The volume's primary node has all their writes."""

from collections.abc import Iterator
from typing import NamedTuple

from swarm.rules.volume_versions import Relation, compare
from swarm.v1.types_pb2 import NODE_STATE_READY, Node, UsedVolume

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.contents import candidates, contents_on_node
from orchestrator.core.volumes.homes import is_lost


class Leftover(NamedTuple):
    node: Node
    used: UsedVolume
    is_compared: bool  # its node has found its files in the volume

    @property
    def is_removable(self) -> bool:
        return self.is_compared and self.node.status.state == NODE_STATE_READY


def leftovers_of(snapshot: Snapshot, name: str) -> Iterator[Leftover]:
    """Yields the older contents that other nodes have of a volume with a primary node.

    A volume whose primary node is lost has none, because they may be all that is left of it."""
    volume = snapshot.table(kinds.VOLUME).by_name(name)
    if volume is None or not volume.home.node_id or volume.home.conflict or is_lost(snapshot, volume):
        return
    found, needed = candidates(snapshot, name), (volume.home.node_id, volume.home.next_node_id)
    if (ours := contents_on_node(found, volume.home.node_id, own=True)) is None:
        return
    for other in found:
        if other.node is None or other.used is None or other.is_empty or other.node_id in needed:
            continue
        if compare(ours.contents, other.contents) is Relation.OLDER:
            yield Leftover(other.node, other.used, other.contents.compared)


def nodes_with_removable_leftovers(snapshot: Snapshot, name: str) -> set[str]:
    """The ids of the nodes whose contents of the volume can go without any loss."""
    return {each.node.id for each in leftovers_of(snapshot, name) if each.is_removable}
