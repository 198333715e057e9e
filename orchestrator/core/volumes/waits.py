"""Writes and reads the status of a task that waits for its data.

The status has only facts: a sentence, and a `Remedy` record with the kind of problem and the data concerned. It has no advice,
because the right advice changes while the task waits. `features.findings.storage.waits` writes that when a user asks.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections.abc import Sequence

from swarm.rules.task_causes import cause_of
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.storage.volumes import has_primary
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    TASK_CAUSE_AWAITS_DATA,
    TASK_CAUSE_AWAITS_PATH,
    TASK_CAUSE_NO_SUITABLE_NODE,
    Node,
    Remedy,
    SlotData,
    Task,
    TaskSpec,
    Volume,
)

from orchestrator.core.queries.advice import node_reference
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.anonymous import InheritedVolume, volume_awaited_until
from orchestrator.core.volumes.contents import (
    ContentsConflict,
    contents_conflict_on_node,
    known_contents,
    needs_backup_repository_scan,
)
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.locations import DataLocation
from orchestrator.core.volumes.members import quorum_writing_to
from orchestrator.core.volumes.primary_nodes import (
    MISSING,
    complete_copies_of,
    describe_lost_primary,
    is_missing_on_primary,
    is_primary_lost,
    must_service_stop_for_move_or_failover,
    volumes_with_primary,
)
from orchestrator.core.volumes.slots import local_volume_names, volume_locations_of_slot

REMOVED = "was removed from the swarm"
MAX_CONTENTS = 6  # that a sentence lists
_WHERE_TO_ASK = "for advice, see `swarmctl status` or `swarmctl service explain`"


def status_for_unavailable_data(
    kind: Remedy.Kind.ValueType,
    data: SlotData,
    problem: str,
    cause: Remedy.Cause.ValueType = Remedy.CAUSE_UNSPECIFIED,
    *,
    other_node_id: str = "",
) -> Waiting:
    """Builds the status of a task that waits, because no node can run it with its data."""
    subject = SlotData(kind=data.kind, name=data.name, node_id=data.node_id, hostname=data.hostname)
    remedy = Remedy(kind=kind, data=subject, other_node_id=other_node_id, problem=problem, cause=cause)
    return Waiting(f"no suitable node: {problem}; {_WHERE_TO_ASK}", TASK_CAUSE_AWAITS_DATA, remedy)


def remedy_of(task: Task) -> Remedy | None:
    """Why the task waits for its data. None for other tasks."""
    if cause_of(task.status) == TASK_CAUSE_AWAITS_PATH:
        return Remedy(problem=task.status.message)
    is_described = cause_of(task.status) == TASK_CAUSE_AWAITS_DATA and task.status.HasField("remedy")
    return task.status.remedy if is_described else None


def needs_user_decision(task: Task) -> bool:
    """Whether the task waits until a user chooses among conflicting versions of a volume, or decides about a removed node."""
    return (remedy := remedy_of(task)) is not None and remedy.cause != Remedy.CAUSE_UNSPECIFIED


def status_for_unusable_data_node(snapshot: Snapshot, spec: TaskSpec, location: DataLocation, why: str) -> Waiting:
    """Builds the status of a task whose data is on a node that cannot run it.

    `why` completes the sentence "... is on NODE, which ...", as "is down" does."""
    match location.data:
        case Volume() as volume:
            return _status_for_unusable_primary(snapshot, volume, why)
        case InheritedVolume() as inherited:
            return _status_for_unreachable_anonymous_volume(snapshot, inherited, why)
        case SlotData() as data:
            return status_for_unreachable_slot_data(snapshot, data, why)
    if (node := snapshot.nodes.get(location.node_id)) is None:
        return Waiting("it shares a volume with replicas that wait for a removed node, which has their data")
    name = min((each for each in local_volume_names(snapshot, spec, with_fresh=False) if "{{" not in each), default="")
    problem = f"it shares volumes with tasks on {node_name(node)}, which {why}"
    return status_for_unavailable_data(Remedy.KIND_NODE_UNUSABLE, SlotData(name=name, node_id=node.id), problem)


def status_for_unreachable_slot_data(snapshot: Snapshot, data: SlotData, why: str) -> Waiting:
    """Builds the status of a task that waits for a host directory, or for a volume without a primary node.

    `why` says why the data's node cannot run the task, and follows the node's name in the sentence."""
    node = snapshot.nodes.get(data.node_id)
    kind = "directory" if data.kind == SlotData.KIND_DIRECTORY else "volume"
    problem = f"its {kind} {data.name} is on {data.hostname if node is None else node_name(node)}, which {why}"
    cause = Remedy.CAUSE_REMOVED_NODE if node is None else Remedy.CAUSE_UNSPECIFIED
    return status_for_unavailable_data(Remedy.KIND_NODE_UNUSABLE, data, problem, cause)


def _status_for_unusable_primary(snapshot: Snapshot, volume: Volume, why: str) -> Waiting:
    home, node = volume.home, snapshot.nodes.get(volume.home.node_id)
    if node is not None and node.status.state == NODE_STATE_READY and home.next_node_id:
        return _status_for_moving_volume(snapshot, volume)
    where = home.removed.hostname or snapshot.nodes.name_of(home.node_id)
    fails_over = volume.spec.copies.HasField("failover") and complete_copies_of(snapshot, volume) and not home.conflict
    continues = home.promoted_node_id or (fails_over and not quorum_writing_to(snapshot, volume))
    cause = Remedy.CAUSE_REMOVED_NODE if node is None and not continues else Remedy.CAUSE_UNSPECIFIED
    problem = f"its volume {volume.spec.name} is on {where}, which {why}"
    return status_for_unavailable_data(Remedy.KIND_NODE_UNUSABLE, _location_on_primary(volume), problem, cause)


def _location_on_primary(volume: Volume) -> SlotData:
    return SlotData(name=volume.spec.name, node_id=volume.home.node_id)


def _status_for_unreachable_anonymous_volume(snapshot: Snapshot, each: InheritedVolume, why: str) -> Waiting:
    node = snapshot.nodes[each.node_id]
    if node.status.state == NODE_STATE_READY and not node.description.shutting_down:
        return status_for_unreachable_slot_data(snapshot, SlotData(name=each.name, node_id=node.id), why)
    message = f"no suitable node: its data at {each.volume.target} is on {node_name(node)}, which {why}"
    if node.status.state == NODE_STATE_DOWN:
        deadline = show_time(volume_awaited_until(snapshot, each), "")
        message += f"; unless that node is back by {deadline}, the task may start on another node without this data"
    return Waiting(message, TASK_CAUSE_NO_SUITABLE_NODE)


def why_waits_for_removed_node(snapshot: Snapshot, task: Task, spec: TaskSpec) -> Waiting | None:
    """The status of a task whose slot has data on a node that was removed. None if it has none."""
    volumes = list(volumes_with_primary(snapshot, spec, task.service_name, task.slot))
    if lost := next((each for each in volumes if each.home.node_id and each.home.node_id not in snapshot.nodes), None):
        return _status_for_unusable_primary(snapshot, lost, REMOVED)
    with_home = {each.spec.name for each in volumes if each.home.node_id}
    plain = (each for each in volume_locations_of_slot(snapshot, task, spec) if each.name not in with_home)
    for data in (*plain, *(each.data for each in directories_pinning_task(snapshot, task))):
        if data.node_id and data.node_id not in snapshot.nodes:
            return status_for_unreachable_slot_data(snapshot, data, REMOVED)
    return None


def why_waits_for_missing_files(snapshot: Snapshot, task: Task, spec: TaskSpec, node: Node) -> Waiting | None:
    """The status of a task whose node has lost the files of one of its volumes. None if it has lost none."""
    names = (
        in_slot(source, task.service_name, task.slot) for source in local_volume_names(snapshot, spec, with_fresh=False)
    )
    name = next((name for name in names if name in node.description.missing_volumes), "")
    if not name:
        return None
    problem = f"its volume {name} {MISSING} {node_name(node)}"
    return status_for_unavailable_data(Remedy.KIND_FILES_MISSING, SlotData(name=name, node_id=node.id), problem)


def status_for_conflict(snapshot: Snapshot, name: str, conflict: ContentsConflict) -> Waiting:
    """The status of a task that must wait, because newer or diverged files of its volume exist elsewhere."""
    volume = stored_volume_or_placeholder(snapshot, name)
    may_end = conflict.may_be_late_report or volume.home.promoted_node_id
    cause = Remedy.CAUSE_UNSPECIFIED if may_end else Remedy.CAUSE_CHOICE
    return status_for_unavailable_data(
        Remedy.KIND_CONFLICT, SlotData(name=name), f"its volume {name} {conflict}", cause
    )


def why_newest_files_are_unknown(snapshot: Snapshot, volumes: Sequence[Volume]) -> Waiting | None:
    """The status of a task that must wait, because the managers do not know which files of a volume are the newest.

    Either they have not looked at the volume's backups yet, or files exist, but the volume has no primary node. None if
    the task need not wait."""
    for volume in volumes:
        if needs_backup_repository_scan(snapshot, volume):
            return Waiting(
                f"waits until the managers have checked which backups of its volume {volume.spec.name} exist"
            )
        if (
            has_primary(volume)
            and not volume.home.node_id
            and (problem := describe_competing_contents(snapshot, volume))
        ):
            problem = f"its volume {volume.spec.name} {problem}"
            return status_for_unavailable_data(
                Remedy.KIND_CONFLICT, _location_on_primary(volume), problem, Remedy.CAUSE_CHOICE
            )
    return None


def describe_competing_contents(snapshot: Snapshot, volume: Volume) -> str:
    """Lists where files of a volume exist, if the volume has no primary node because none are certainly the newest.

    The text follows the volume's name in a sentence. Empty if the volume has no files anywhere."""
    found = [str(each) for each in known_contents(snapshot, volume.spec.name) if not each.is_empty]
    if not found:
        return ""
    return f"has files, but the managers cannot tell which are the newest: {' and '.join(found[:MAX_CONTENTS])}"


def why_cannot_start_on_primary(snapshot: Snapshot, task: Task, volumes: Sequence[Volume]) -> Waiting | None:
    """The status of a task that cannot start on the primary node of its volumes, even if that node is available.

    That is so if a volume's files are missing there, the volumes have different primary nodes, the task is bound to
    another node, or a volume's move requires the service to stop. Otherwise the result is None."""
    if gone := next((volume for volume in volumes if is_missing_on_primary(snapshot, volume)), None):
        reason = f"its volume {gone.spec.name} {describe_lost_primary(snapshot, gone)}"
        return status_for_unavailable_data(Remedy.KIND_FILES_MISSING, _location_on_primary(gone), reason)
    primaries = {volume.home.node_id: volume.spec.name for volume in volumes}
    where = [f"{name} on {snapshot.nodes.name_of(node_id)}" for node_id, name in primaries.items()]
    if len(primaries) > 1:
        return _status_for_volumes_on_different_nodes(snapshot, volumes, where)
    if primaries and task.node_id and task.node_id not in primaries:
        own_node = snapshot.nodes.name_of(task.node_id)
        message = f"no suitable node: this task can run only on {own_node}, but it needs the volume {where[0]}"
        return Waiting(message, TASK_CAUSE_NO_SUITABLE_NODE)
    moving = next((volume for volume in volumes if volume.home.next_node_id), None)
    if moving is not None and must_service_stop_for_move_or_failover(moving.home, task.service_id):
        return _status_for_moving_volume(snapshot, moving)
    return None


def _status_for_moving_volume(snapshot: Snapshot, volume: Volume) -> Waiting:
    target = snapshot.nodes.name_of(volume.home.next_node_id)
    return Waiting(f"waits until its volume {volume.spec.name} has moved to {target}")


def _status_for_volumes_on_different_nodes(
    snapshot: Snapshot, volumes: Sequence[Volume], where: Sequence[str]
) -> Waiting:
    """The status of a task whose volumes have different primary nodes.

    A lost or conflicting volume is named first, because such a volume cannot move."""
    if lost := next((volume for volume in volumes if is_primary_lost(snapshot, volume)), None):
        reason = f"its volume {lost.spec.name} {describe_lost_primary(snapshot, lost)}"
        return status_for_unavailable_data(Remedy.KIND_NODE_UNUSABLE, _location_on_primary(lost), reason)
    for volume in volumes:
        if conflict := contents_conflict_on_node(snapshot, volume.spec.name, snapshot.nodes[volume.home.node_id]):
            return status_for_conflict(snapshot, volume.spec.name, conflict)
    if moving := next((volume for volume in volumes if volume.home.next_node_id), None):
        return _status_for_moving_volume(snapshot, moving)
    reason = f"its volumes are on different nodes ({', '.join(where)})"
    return status_for_unavailable_data(Remedy.KIND_VOLUMES_APART, _location_on_primary(volumes[0]), reason)


def status_for_split_data(snapshot: Snapshot, name: str, holder: Node, here: Node) -> Waiting:
    """The status of a task that would start on `here` with an empty volume, although the node `holder` has its files."""
    with_volume, with_rest = node_reference(snapshot, holder), node_reference(snapshot, here)
    problem = f"its volume {name} is on {with_volume}, but its other data is on {with_rest}"
    return status_for_unavailable_data(
        Remedy.KIND_STAYED_BEHIND, SlotData(name=name, node_id=holder.id), problem, other_node_id=here.id
    )
