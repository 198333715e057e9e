"""Lists what would be lost with a node: its volumes, used or not, and the host directories with the data of slots.

A node may not leave the swarm while some of this data has no copy or backup (`data_existing_only_on`). This builds on
`drain_outcomes`, so a node may leave if its drain has left no data behind.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarm.basics.names import some_of
from swarm.rules.volume_versions import Relation, compare
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.backups import left_behind
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node, Volume

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.contents import VolumeContents, contents_on_node, known_contents
from orchestrator.core.volumes.departures import MEANT_TO_STAY, drain_outcomes
from orchestrator.core.volumes.groups import MOVES, Cause
from orchestrator.core.volumes.primary_nodes import complete_copies_of, is_missing_on_primary
from orchestrator.core.volumes.slots import is_volume_empty_on_node
from orchestrator.core.volumes.usage import service_names_by_volume

UNREPORTED = "(unreported)"  # stands for the volumes that did not fit into the node's report


@dataclass(frozen=True)
class NodeData:
    """A volume of a node, or a directory of its host."""

    name: str  # of a directory: SERVICE:PATH
    node_id: str
    services: Sequence[str] = ()  # the names of those that need it there
    cause: Cause = MOVES  # or why a drain leaves it
    is_elsewhere: bool = False  # it has a copy or a backup that would outlast the node
    is_remnant: bool = False  # it is a copy or an older version, and all that is left of a lost volume

    @property
    def must_leave(self) -> bool:
        """Whether a drain must take this data off the node. False for data that is meant to stay, such as a snapshot."""
        return self.cause not in MEANT_TO_STAY

    @property
    def is_directory(self) -> bool:
        return self.cause == control.STAY_CAUSE_DIRECTORY

    @property
    def is_superseded(self) -> bool:
        """Whether a promotion, failover, move or restore has replaced this data with files that may lack some writes."""
        return self.cause == control.STAY_CAUSE_SUPERSEDED

    @property
    def is_anonymous(self) -> bool:
        """Whether this is an anonymous volume. If its node is removed, its slot starts empty instead of waiting."""
        return owner_of_anonymous(self.name) is not None

    @property
    def blocks_node_removal(self) -> bool:
        return self.must_leave and not self.is_elsewhere

    @property
    def type(self) -> str:
        return "directory" if self.is_directory else "volume"


def data_lost_with_node(snapshot: Snapshot, node: Node) -> list[NodeData]:
    """The volumes and host directories that would be lost with this node, sorted by name.

    Data that has a copy or a backup is included. Empty volumes are left out, and so are caches, whose tasks may start empty.
    An unused volume is left out if another node's volume has all its writes."""
    found = {
        each.name: each
        for each in (
            *_own_volumes_and_directories_at_risk(snapshot, node),
            *_last_remains_of_lost_volumes(snapshot, node),
        )
    }
    return [found[name] for name in sorted(found)]


def data_existing_only_on(snapshot: Snapshot, node: Node) -> list[NodeData]:
    """The data that keeps the node from leaving the swarm, because no copy or backup would survive it."""
    return [each for each in data_lost_with_node(snapshot, node) if each.blocks_node_removal]


def describe_data(found: Sequence[NodeData]) -> str:
    """Names the data for a sentence: `the volumes a, b, and the directory web:/srv`."""
    parts = []
    for one, many in (("volume", "volumes"), ("directory", "directories")):
        if names := [each.name for each in found if each.type == one]:
            parts.append(f"the {one if len(names) == 1 else many} {some_of(names)}")
    return ", and ".join(parts)


def _own_volumes_and_directories_at_risk(snapshot: Snapshot, node: Node) -> Iterator[NodeData]:
    found = drain_outcomes(snapshot, node)
    using = service_names_by_volume(snapshot) if any(each.cause == control.STAY_CAUSE_GLOBAL for each in found) else {}
    for each in found:
        if each.cause == control.STAY_CAUSE_MISSING or is_volume_empty_on_node(snapshot, node, each.name):
            continue
        services = sorted(using.get(each.name, ())) if each.cause == control.STAY_CAUSE_GLOBAL else each.services
        if services or not _are_all_writes_on_another_node(snapshot, each.name, node):
            volume = snapshot.volumes.on_node(each.name, node.id)
            is_elsewhere = (
                volume is not None and volume.home.node_id == node.id and _survives_loss_of_node(snapshot, volume, node)
            )
            yield NodeData(each.name or UNREPORTED, node.id, services, each.cause, is_elsewhere)


def _are_all_writes_on_another_node(snapshot: Snapshot, name: str, node: Node) -> bool:
    """Whether another node's volume has all writes of this node's, as after a move, or after its host has rejoined."""
    found = known_contents(snapshot, name, also=node.id)
    own = contents_on_node(found, node.id, own=True)
    if own is None or not (own.contents.version.branches or own.contents.volume_id):
        return False
    others = (each for each in found if each.is_own and _has_files_on_another_node(each, node))
    return any(compare(each.contents, own.contents) is Relation.OLDER for each in others)


def _has_files_on_another_node(contents: VolumeContents, node: Node) -> bool:
    return contents.node_id not in ("", node.id) and not contents.is_empty


def _survives_loss_of_node(snapshot: Snapshot, volume: Volume, node: Node) -> bool:
    """Whether the volume has a copy on another node that is not down, or a backup that is not on this node's host.

    The files that an unfinished move has sent are ignored. They lack the last writes, and the user has not asked for a copy."""
    holders = (each.node for each in complete_copies_of(snapshot, volume) if volume.spec.copies.count)
    if any(each.id != node.id and each.status.state != NODE_STATE_DOWN for each in holders):
        return True
    is_on_host = volume.backup.node_id == node.id and left_behind(volume, "another node") is not None
    return bool(volume.spec.backups.target) and volume.backup.HasField("contents_at") and not is_on_host


def _last_remains_of_lost_volumes(snapshot: Snapshot, node: Node) -> Iterator[NodeData]:
    """The node's copies and older versions of volumes whose current files are lost.

    A volume is left out if another node or a backup would still have its files without this node."""
    for volume in snapshot.table(kinds.VOLUME):
        if volume.home.node_id and (
            volume.home.node_id not in snapshot.nodes or is_missing_on_primary(snapshot, volume)
        ):
            found = [each for each in known_contents(snapshot, volume.spec.name) if not each.is_empty]
            counted = (each for each in found if each.is_own or volume.spec.copies.count)  # not a part of a move
            is_last = all(each.node_id in ("", node.id) for each in counted)
            if (
                is_last
                and any(each.node_id == node.id for each in found)
                and not _survives_loss_of_node(snapshot, volume, node)
            ):
                yield NodeData(volume.spec.name, node.id, is_remnant=True)
