"""Sorts the volumes of a node into groups that move together or not at all, and says what keeps a volume where it is.

A task needs all its volumes on one node. So two volumes are in one group if a slot uses both, and groups that share
a volume are merged. A *namesake* is one of several unrelated volumes that have the same name on different nodes.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use. A *cache* is a
volume whose tasks may start empty.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm.rules import volume_versions as versions
from swarm.rules.reports import is_cut
from swarm.rules.volume_versions import Relation
from swarm.specs.storage.volumes import has_primary
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import NODE_STATE_READY, ContentsVersion, Node, Service, Volume

from orchestrator.core.queries.volumes import volume_pins_tasks
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.contents import (
    VolumeContents,
    cached_contents_reported_by,
    contents_conflict_on_node,
    contents_on_node,
    contents_reported_by,
    known_contents,
    may_have_conflicting_contents,
    untrusted_node_ids,
)
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.primary_nodes import is_missing_on_primary
from orchestrator.core.volumes.slot_data import placeholder_task
from orchestrator.core.volumes.users import Owner, VolumeSlot, VolumeSlotIndex

type Cause = control.StayCause.ValueType
MOVES = control.STAY_CAUSE_UNSPECIFIED


@dataclass(frozen=True)
class GroupedVolume:
    """One volume of a node, with the slots that use it and the reason why it cannot move, if there is one."""

    name: str
    users: Sequence[VolumeSlot]  # the slots that have this volume, or will get it
    cause: Cause  # why it cannot move, even if a user asks for that
    is_namesake: bool = False  # other nodes keep volumes of their own under this name


@dataclass(frozen=True)
class MoveGroup:
    """The volumes of one node that must move together, because tasks need them on one node."""

    node: Node
    members: Sequence[GroupedVolume]

    @property
    def names(self) -> list[str]:
        return [each.name for each in self.members]

    @property
    def users(self) -> list[VolumeSlot]:
        return list({(user.service.id, user.slot): user for each in self.members for user in each.users}.values())

    @property
    def services(self) -> list[Service]:
        return list({user.service.id: user.service for user in self.users}.values())

    @property
    def is_idle(self) -> bool:
        """Whether no task runs with these volumes, or waits to."""
        return not any(user.is_live for user in self.users)


def move_groups_of(snapshot: Snapshot, users: VolumeSlotIndex, node: Node, names: Iterable[str]) -> Iterator[MoveGroup]:
    """Yields the groups that contain the node's volumes with these `names`, in the order of `names`.

    Caches and volumes with driver options are in no group."""
    seen: set[str] = set()
    for first in names:
        members, linked = [], [first]
        owners: set[Owner] = set()
        for name in linked:  # the list grows
            if name in seen or not volume_pins_tasks(snapshot, name, (each.spec for each in users.mounts(name))):
                continue
            member = _volume_with_slots_and_stay_cause(snapshot, users, node, name)
            if name != first and not any(user.owner in owners and user.node_id == node.id for user in member.users):
                continue  # the slot has this one elsewhere, or not yet
            if (
                member.is_namesake
                and is_volume_known_absent_from(node, name)
                and not any(user.is_kept for user in member.users)
            ):
                continue  # a user has removed it; for a slot that needs it, the report may just be late
            seen.add(name)
            members.append(member)
            for owner in sorted({user.owner for user in member.users} - owners):
                owners.add(owner)
                linked += users.volume_names_of_slot(*owner)
        if members:
            yield MoveGroup(node, sorted(members, key=lambda each: each.name))


def is_volume_known_absent_from(node: Node, name: str) -> bool:
    """Whether the node is ready, and its complete report has no volume or copy of that name."""
    is_reporting = node.status.state == NODE_STATE_READY and not is_cut(node.description)
    return is_reporting and not any(contents_reported_by(node, name))


def _volume_with_slots_and_stay_cause(
    snapshot: Snapshot, users: VolumeSlotIndex, node: Node, name: str
) -> GroupedVolume:
    """Finds the slots that use the node's volume of this name, and any reason why it cannot move."""
    volume = snapshot.volumes.on_node(name, node.id) or Volume()
    is_home = volume.home.node_id == node.id
    if not is_home and is_superseded_on_node(snapshot, name, node):
        return GroupedVolume(name, (), control.STAY_CAUSE_SUPERSEDED)
    is_used_elsewhere = any(user.node_id not in ("", node.id) for user in users.slots_of_volume(name))
    here = [user for user in users.slots_of_volume(name) if user.node_id == node.id or not is_used_elsewhere]
    is_namesake = volume.HasField("namesake") or (
        not is_home and (is_used_elsewhere or (not here and _has_unrelated_volumes_elsewhere(snapshot, name, node)))
    )
    if cause := _why_volume_cannot_follow_slot(snapshot, users, volume, name, node):
        return GroupedVolume(name, here, cause, is_namesake)
    if not is_home and (volume.home.node_id or (is_namesake and not _may_namesake_move(volume, here))):
        return GroupedVolume(name, here, control.STAY_CAUSE_SHARED_NAME, is_namesake)
    return GroupedVolume(name, here, _why_volume_cannot_move_now(snapshot, here, volume, name, node), is_namesake)


def _why_volume_cannot_follow_slot(
    snapshot: Snapshot, users: VolumeSlotIndex, volume: Volume, name: str, node: Node
) -> Cause:
    """Why the volume cannot move with its slot, or `MOVES` if it can.

    It cannot if each node or task has its own volume, or if the node has lost the volume's files."""
    mounts = users.mounts(name)
    if any(each.is_global for each in mounts):
        return control.STAY_CAUSE_GLOBAL
    if name in node.description.missing_volumes or (
        volume.home.node_id == node.id and is_missing_on_primary(snapshot, volume)
    ):
        return control.STAY_CAUSE_MISSING
    if not all(each.follows_slot for each in mounts):
        return control.STAY_CAUSE_PLACEHOLDER
    return MOVES


def _why_volume_cannot_move_now(
    snapshot: Snapshot, here: Sequence[VolumeSlot], volume: Volume, name: str, node: Node
) -> Cause:
    """Why the volume cannot move now, or `MOVES` if it can.

    It cannot if one of the slots in `here` also needs a host directory on the node, if the node's files are untrusted or
    conflict with another version of the volume, or if a standalone container uses the volume."""
    if any(user.is_kept and _is_pinned_to_node_by_directory(snapshot, user, node) for user in here):
        return control.STAY_CAUSE_LINKED
    if _has_untrusted_or_conflicting_files(snapshot, volume, name, node):
        return control.STAY_CAUSE_CONFLICT
    if any(used.name == name and used.in_container for used in node.description.used_volumes):
        return control.STAY_CAUSE_IN_CONTAINER
    return MOVES


def is_superseded_on_node(snapshot: Snapshot, name: str, node: Node) -> bool:
    """Whether the node's volume is outdated, because a move, failover, promotion or restore has replaced it."""
    if _was_superseded_by_promotion(snapshot, name, node):
        return True
    if not may_have_conflicting_contents(snapshot, name, node.id):
        return False
    found, volume = known_contents(snapshot, name, also=node.id), snapshot.volumes.by_name(name)
    if (own := contents_on_node(found, node.id, own=True)) is None:
        return False
    moved = (each for each in (volume, *snapshot.volumes.namesakes(name)) if each and each.id == own.contents.volume_id)
    return (
        versions.is_left_behind(own.contents)
        or (own.used is not None and own.used.left_behind)
        or any(each.home.node_id != node.id and own.contents.generation < each.home.generation for each in moved)
        or any(each.is_own and _supersedes(each, own) for each in found if each is not own)
    )


def _was_superseded_by_promotion(snapshot: Snapshot, name: str, node: Node) -> bool:
    """Whether a promotion or failover has replaced this node's files of the volume with those of another node.

    This reads the managers' record, because the nodes' reports may not show it: after `volume promote --empty`, no node
    reports the new volume until a task has used it."""
    volume = snapshot.volumes.by_name(name)
    if volume is None or volume.home.node_id in ("", node.id):
        return False
    chosen = ContentsVersion(superseded=volume.home.supersedes)
    return any(
        each.is_own and versions.supersedes(chosen, each.contents.version.term)
        for each in cached_contents_reported_by(snapshot, node, name)
    )


def _supersedes(new: VolumeContents, old: VolumeContents) -> bool:
    is_earlier = versions.compare(new.contents, old.contents) in (Relation.OLDER, Relation.SUPERSEDED)
    return is_earlier and versions.conflicts_with(old.contents, new.contents)


def has_unrelated_files(snapshot: Snapshot, name: str, node: Node, source: Node) -> bool:
    """Whether `node` has files under this volume's name that are not just an older state of the volume on `source`."""
    own = contents_on_node(list(cached_contents_reported_by(snapshot, node, name)), node.id, own=True)
    if own is None or own.is_empty:
        return False
    ours = contents_on_node(list(cached_contents_reported_by(snapshot, source, name)), source.id, own=True)
    volume = snapshot.volumes.on_node(name, source.id)
    was_primary = volume is not None and own.contents.volume_id == volume.id
    relation = Relation.UNRELATED if ours is None else versions.compare(ours.contents, own.contents)
    return not was_primary and relation not in (Relation.OLDER, Relation.SUPERSEDED)


def _has_unrelated_volumes_elsewhere(snapshot: Snapshot, name: str, node: Node) -> bool:
    """Whether tasks have filled unrelated volumes of this name on other nodes."""
    ignored = untrusted_node_ids(snapshot, name)
    others = (each for each in snapshot.nodes.with_volume(name) if each.id != node.id and each.id not in ignored)
    return any(
        has_unrelated_files(snapshot, name, other, node)
        and not any(each.is_unused_by_tasks for each in contents_reported_by(other, name))
        for other in others
    )


def _may_namesake_move(declared: Volume, here: Collection[VolumeSlot]) -> bool:
    """Whether a namesake may move. It may if it has no primary node, and at most one slot on its node uses it."""
    return not has_primary(declared) and len({user.owner for user in here}) <= 1


def _is_pinned_to_node_by_directory(snapshot: Snapshot, user: VolumeSlot, node: Node) -> bool:
    service = snapshot.services[user.owner[0]]
    return any(
        each.data.node_id == node.id
        for each in directories_pinning_task(snapshot, placeholder_task(service, user.slot))
    )


def _has_untrusted_or_conflicting_files(snapshot: Snapshot, volume: Volume, name: str, node: Node) -> bool:
    if volume.home.node_id != node.id and node.id in untrusted_node_ids(snapshot, name):
        return True
    conflict = contents_conflict_on_node(snapshot, name, node)
    return conflict is not None and not (conflict.may_be_late_report and volume.home.next_node_id)
