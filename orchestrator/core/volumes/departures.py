"""Says for each volume with files on a node whether a drain moves it, or why it stays.

The search starts from the volumes that the node reports, so it also finds those that nothing uses. The answer does not
depend on the node's availability or state. Left out are volumes without files, volumes with driver options or a plugin, and
caches (volumes that may be replaced with empty ones).
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm.basics.names import is_superseded_volume
from swarm.rules.reports import is_cut
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import TASK_CAUSE_AWAITS_DATA, Node, UsedVolume, Volume

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.anonymous import unneeded_volume_names, volume_names_not_inherited_after_stop
from orchestrator.core.volumes.directories import pinning_directories_on
from orchestrator.core.volumes.groups import (
    MOVES,
    Cause,
    GroupedVolume,
    MoveGroup,
    is_superseded_on_node,
    move_groups_of,
)
from orchestrator.core.volumes.room import FreeResources
from orchestrator.core.volumes.slot_data import placeholder_task, tasks_of_slot
from orchestrator.core.volumes.slots import is_volume_empty_on_node
from orchestrator.core.volumes.targets import MoveTargets
from orchestrator.core.volumes.users import VolumeSlotIndex

MEANT_TO_STAY = frozenset(
    {
        control.STAY_CAUSE_SNAPSHOT,
        control.STAY_CAUSE_SUPERSEDED,
        control.STAY_CAUSE_CLONE,
        control.STAY_CAUSE_STANDALONE,
        control.STAY_CAUSE_GLOBAL,
        control.STAY_CAUSE_MISSING,
    }
)


@dataclass(frozen=True)
class DrainOutcome:
    """What a drain does with one volume or host directory of a node: it moves, or it stays for a reason."""

    name: str
    cause: Cause  # `MOVES`, or why it stays
    services: Sequence[str] = ()  # the names of those that have it
    moving: Volume | None = None  # once its move has begun

    @property
    def is_data(self) -> bool:
        """Whether the volume must leave before the node may be removed. False for a volume snapshot, for example."""
        return self.cause not in MEANT_TO_STAY

    @property
    def is_left_behind(self) -> bool:
        """Whether the volume should leave the node, but a drain cannot move it."""
        return self.is_data and self.cause != MOVES


def drain_outcomes(snapshot: Snapshot, node: Node) -> list[DrainOutcome]:
    """What a drain does with each volume of the node, sorted by name.

    The result includes the bind-mounted host directories that keep slots on the node."""
    users, found = VolumeSlotIndex(snapshot), []
    rooms = FreeResources(snapshot, users)
    for group, causes in groups_with_stay_causes(snapshot, users, node, volume_names_on(snapshot, users, node)):
        has_begun = all(volume_moving_away_from(snapshot, name, node) for name in group.names)
        obstacle = (
            MOVES
            if has_begun or any(causes)
            else _reserve_target_node(MoveTargets(snapshot, users, group, rooms), rooms)
        )
        for member, cause in zip(group.members, causes, strict=True):
            services = sorted({user.service.spec.name for user in member.users if user.is_kept})
            moving = volume_moving_away_from(snapshot, member.name, node)
            found.append(DrainOutcome(member.name, MOVES if moving else cause or obstacle, services, moving))
    bound = {str(each): each.service.spec.name for each in pinning_directories_on(snapshot, node.id)}
    found += (DrainOutcome(name, control.STAY_CAUSE_DIRECTORY, [service]) for name, service in bound.items())
    if _may_have_unreported_volumes(snapshot, node):
        found.append(DrainOutcome("", control.STAY_CAUSE_UNREPORTED))
    return sorted(found, key=lambda each: each.name)


def groups_with_stay_causes(
    snapshot: Snapshot, users: VolumeSlotIndex, node: Node, names: Iterable[str]
) -> Iterator[tuple[MoveGroup, list[Cause]]]:
    """Sorts these volumes into groups that move together, and says for each volume why it stays (or `MOVES`).

    If one volume of a group must stay, all do."""
    reported = {used.name: used for used in node.description.used_volumes}
    for group in move_groups_of(snapshot, users, node, names):
        is_empty = all(reported.get(name, UsedVolume()).empty for name in group.names)  # the quicker check
        if is_empty and may_drain_skip(snapshot, group):
            continue
        causes = [_why_volume_stays(snapshot, each, reported.get(each.name, UsedVolume())) for each in group.members]
        yield group, [cause or control.STAY_CAUSE_LINKED for cause in causes] if any(causes) else causes


def may_drain_skip(snapshot: Snapshot, group: MoveGroup) -> bool:
    """Whether a drain may skip these volumes: they have no files, and their tasks can start elsewhere without them.

    False if a task waits for them. Also false if tasks use them and the managers have tied one to a node (`Volume.home`),
    because those tasks run only there."""
    volumes = (snapshot.volumes.on_node(name, group.node.id) or Volume() for name in group.names)
    tasks = (
        task for user in group.users for task in tasks_of_slot(snapshot, placeholder_task(user.service, user.slot))
    )
    is_awaited = any(is_live(task) and task.status.cause == TASK_CAUSE_AWAITS_DATA for task in tasks)
    holds_tasks = is_awaited or (not group.is_idle and any(volume.home.node_id for volume in volumes))
    return not holds_tasks and all(is_volume_empty_on_node(snapshot, group.node, name) for name in group.names)


def volume_moving_away_from(snapshot: Snapshot, name: str, node: Node) -> Volume | None:
    """The stored `Volume` of this name, if it is moving away from the node. Otherwise None."""
    volume = snapshot.volumes.on_node(name, node.id)
    return volume if volume is not None and volume.home.node_id == node.id and volume.home.next_node_id else None


def volume_names_on(snapshot: Snapshot, users: VolumeSlotIndex, node: Node) -> list[str]:
    """The names of the node's volumes. Anonymous volumes that are no longer needed are left out.

    The volumes of the node's tasks are included even if it does not report them, as its report may be late or truncated."""
    names = {used.name for used in node.description.used_volumes}
    names.update(volume.spec.name for volume in snapshot.volumes.with_primary_node(node.id))
    for owner in {(task.service_id, task.slot) for task in snapshot.tasks.on_node(node.id)}:
        names.update(
            name
            for name in users.volume_names_of_slot(*owner)
            if name not in names
            and any(user.node_id == node.id and user.is_kept for user in users.slots_of_volume(name))
        )
    return sorted(
        names - unneeded_volume_names(snapshot, node, names) - volume_names_not_inherited_after_stop(snapshot, node)
    )


def _why_volume_stays(snapshot: Snapshot, member: GroupedVolume, used: UsedVolume) -> Cause:
    is_needed = any(user.is_kept for user in member.users)
    if member.cause in (control.STAY_CAUSE_SUPERSEDED, control.STAY_CAUSE_GLOBAL):
        return member.cause
    if not is_needed and (is_superseded_volume(member.name) or used.differing_files):
        return control.STAY_CAUSE_SNAPSHOT
    if find_owning_clone(snapshot, member.name):
        return control.STAY_CAUSE_CLONE
    if not is_needed and (used.by_hand or used.in_container):
        return control.STAY_CAUSE_STANDALONE
    return member.cause


def _reserve_target_node(targets: MoveTargets, rooms: FreeResources) -> Cause:
    """Reserves room on the first node that can take the volumes, and returns `MOVES`. Else returns why none can."""
    cause = control.STAY_CAUSE_NO_TARGET
    for node in sorted(targets.eligible_nodes(), key=lambda each: each.id):
        if targets.conflicting_volume_name(node):
            cause = cause if cause == control.STAY_CAUSE_NO_ROOM else control.STAY_CAUSE_NAME_TAKEN
        elif targets.why_full(node):
            cause = control.STAY_CAUSE_NO_ROOM
        else:
            rooms.reserve(node, targets.needs)
            return MOVES
    return cause


def _may_have_unreported_volumes(snapshot: Snapshot, node: Node) -> bool:
    """Whether the node may have volumes in use that it did not report, because its report reached the size limit.

    Outdated volumes, which newer files have replaced, come last in a report. So if the last one is outdated, no volume
    in use is missing."""
    used = node.description.used_volumes
    if not used or not is_cut(node.description):
        return False
    return not is_superseded_volume(used[-1].name) and not is_superseded_on_node(snapshot, used[-1].name, node)
