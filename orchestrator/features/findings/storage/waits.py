"""Builds the advice for a task that *waits for its data*: it cannot start, because its files are out of reach.

The task's status has the cause (`Remedy`). A *slot* is one replica of a service, such as `web.1`.

The commands are the same for all kinds of volumes. If the node with the data is up, the data can move, or the task can run
there. Otherwise the task continues from a copy or a backup (see `remedies`). Only `volume promote --empty` starts it
without its data.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm.rules.task_causes import cause_of
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.templates import in_slot
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    NODE_ROLE_MANAGER,
    NODE_STATE_READY,
    TASK_CAUSE_AWAITS_DATA,
    TASK_CAUSE_AWAITS_PATH,
    Node,
    Remedy,
    Service,
    SlotData,
    Task,
    TaskSpec,
    Volume,
)

from orchestrator.core.queries.advice import node_reference, origin_of_settings
from orchestrator.core.queries.pods import revision_with_all_sidecars
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.dependents import describe_dependents_at_risk
from orchestrator.core.volumes.directories import (
    PinningDirectory,
    directories_pinning_service,
    directories_pinning_task,
)
from orchestrator.core.volumes.members import may_belong_to_cluster_member, quorum_writing_to
from orchestrator.core.volumes.primary_nodes import (
    command_to_allow_node,
    has_templated_mounts,
    services_using_volume,
)
from orchestrator.core.volumes.slots import volume_locations_of_slot
from orchestrator.core.volumes.stranded import (
    SlotDataLocation,
    do_all_tasks_share_files,
    is_stranded,
    nodes_of_stranded_slots_by_volume,
    slot_locations_of_service,
)
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.storage.remedies import (
    MAY_REPLICATE,
    STARTS_EMPTY,
    commands_to_unpin,
    empty_start_warning,
    volume_recovery_commands,
)

_MISSING_PATH_ADVICE = (
    "mount its disk, or bring the files back. "
    "To start with an empty directory, run on that host: mkdir -p DIRECTORY && touch DIRECTORY"
)


def advice_for_waiting_task(snapshot: Snapshot, task: Task) -> str:
    """What a user can do for a task that waits for its data. Empty for other tasks."""
    if cause_of(task.status) == TASK_CAUSE_AWAITS_PATH:
        return _MISSING_PATH_ADVICE
    if (remedy := remedy_of(task)) is None:
        return ""
    pod = revision_with_all_sidecars(snapshot, task)
    return advice_for_data_wait(snapshot, task, pod.spec.task if pod else TaskSpec(), remedy)


def status_message_with_advice(snapshot: Snapshot, task: Task) -> str:
    """The task's status message. For a task that waits for its data, the result has the problem and the full advice."""
    if cause_of(task.status) != TASK_CAUSE_AWAITS_DATA or not (advice := advice_for_waiting_task(snapshot, task)):
        return task.status.message
    return f"{task.status.remedy.problem}; {advice}"


def advice_for_data_wait(snapshot: Snapshot, task: Task, spec: TaskSpec, remedy: Remedy) -> str:
    """The advice for a task that waits for its data for the reason in `remedy`.

    `spec` is the task's spec, merged with those of its sidecars. The result may be empty if `remedy` names a node that
    has been removed since."""
    service, data = snapshot.services.get(task.service_id) or Service(), remedy.data
    volume = _awaited_volume(snapshot, task, data)
    node, other = snapshot.nodes.get(data.node_id), snapshot.nodes.get(remedy.other_node_id)
    back = "let its host join again" if remedy.cause == Remedy.CAUSE_REMOVED_NODE else "bring the node back"
    match remedy.kind:
        case Remedy.KIND_NODE_UNUSABLE if node is not None and node.status.state == NODE_STATE_READY:
            on_node = _slot_data_on_node(snapshot, task, spec, data)
            advice = _advice_if_node_is_up(snapshot, task, service, node, on_node)
        case Remedy.KIND_NODE_UNUSABLE if volume.home.node_id:
            advice = f"{back}. Or continue elsewhere: {volume_recovery_commands(snapshot, volume)}"
        case Remedy.KIND_NODE_UNUSABLE:
            commands = _commands_if_node_is_lost(
                snapshot, service, data, _slot_data_on_node(snapshot, task, spec, data)
            )
            advice = f"{back}. Or continue elsewhere: {commands}"
        case Remedy.KIND_FILES_MISSING if volume.home.node_id:
            advice = f"bring the files back. Or continue elsewhere: {volume_recovery_commands(snapshot, volume)}"
        case Remedy.KIND_FILES_MISSING if node is not None:
            commands = _commands_if_files_are_missing(snapshot, service, data.name, node)
            advice = f"bring the files back. Or start empty: {commands}"
        case Remedy.KIND_CONFLICT:
            conflicting = stored_volume_or_placeholder(snapshot, data.name)
            advice = f"choose its contents: {volume_recovery_commands(snapshot, conflicting)}"
        case Remedy.KIND_VOLUMES_APART:
            advice = (
                f"to bring them together: {swarmctl('service move {} NODE', _service_move_argument(snapshot, task))}"
            )
        case Remedy.KIND_STAYED_BEHIND if node is not None and other is not None:
            ways = _options_to_get_volume_onto_node(snapshot, task, data.name, node, node_reference(snapshot, other))
            advice = f"{back}. Or continue elsewhere: {', or: '.join(ways)}"
        case Remedy.KIND_OLD_WRITER if node is not None:
            advice = (
                f"{back}. Or make sure that its host is off, and remove it: {_commands_to_remove_node(snapshot, node)}"
            )
        case _:
            advice = remedy.advice  # of an earlier release, until the scheduler rewrites the status
    return advice


def _awaited_volume(snapshot: Snapshot, task: Task, data: SlotData) -> Volume:
    """The managers' record of the volume that the task waits for.

    An empty `Volume` if they have no such record, or if `data` is a host directory."""
    is_volume = data.kind == SlotData.KIND_VOLUME
    return (snapshot.volumes.in_slot(data.name, task.service_name, task.slot) if is_volume else None) or Volume()


class _SlotDataOnNode(NamedTuple):
    """The volumes that a slot has on one node, and the commands that let the slot start without its data there."""

    volumes: list[str]
    give_up_directories: str  # empty if the slot has no host directories there
    give_up_all: str


def _slot_data_on_node(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData) -> _SlotDataOnNode:
    service = snapshot.services.get(task.service_id) or Service()
    found = (each for each in directories_pinning_task(snapshot, task) if each.data.node_id == data.node_id)
    directories = [_directory_reference(snapshot, task, each) for each in found]
    names = sorted(_awaited_and_plain_volumes_on_node(snapshot, task, spec, data))
    return _SlotDataOnNode(
        names,
        _commands_to_start_empty(directories),
        _commands_to_start_empty([*_volume_promote_arguments(snapshot, task, service, names), *directories]),
    )


def _advice_if_node_is_up(
    snapshot: Snapshot, task: Task, service: Service, node: Node, on_node: _SlotDataOnNode
) -> str:
    """The advice for a task that may not run on the node with its data, although that node is up.

    The options that keep the data come first."""
    names, warning = on_node.volumes, empty_start_warning(snapshot, service)
    may_move = not on_node.give_up_directories and all(
        do_all_tasks_share_files(snapshot, stored_volume_or_placeholder(snapshot, name)) for name in names
    )
    # Only its directories keep its volumes from moving, so these need not be given up.
    without = (
        "with its volumes, but without its host directories"
        if on_node.give_up_directories and names
        else "without its data"
    )
    last = f"start it {without}{'; ' if warning else ': '}{warning}{on_node.give_up_directories or on_node.give_up_all}"
    return ". Or ".join((*_advice_to_run_task_with_its_data(snapshot, task, service, node, may_move=may_move), last))


def _commands_if_node_is_lost(snapshot: Snapshot, service: Service, data: SlotData, on_node: _SlotDataOnNode) -> str:
    unpin = commands_to_unpin(snapshot, [service], data.node_id, data.hostname)
    commands = empty_start_warning(snapshot, service) + unpin
    if quorum_of(service.spec):
        commands += on_node.give_up_all
    elif on_node.give_up_directories:
        commands += f"{on_node.give_up_all} (starts without its data)"
    else:
        restores = (swarmctl("volume restore --restart --node NODE {} < ARCHIVE", name) for name in on_node.volumes)
        commands += f"{' && '.join(restores)}, or without a backup: {unpin}{on_node.give_up_all}"
    return origin_of_settings(snapshot, service.spec.labels).lasting(commands) if unpin else commands


def _commands_if_files_are_missing(snapshot: Snapshot, service: Service, name: str, node: Node) -> str:
    remove = swarmctl("volume rm --node {} {}", node_reference(snapshot, node), name)
    restore = swarmctl("volume restore --node {} {} < ARCHIVE", node_reference(snapshot, node), name)
    return empty_start_warning(snapshot, service) + (
        remove if quorum_of(service.spec) else f"{remove}, or with a backup: {restore}"
    )


def _commands_to_remove_node(snapshot: Snapshot, node: Node) -> str:
    remove = swarmctl("node rm {}", node_reference(snapshot, node))
    demote = swarmctl("node demote {}", node_reference(snapshot, node))
    return f"{demote} && {remove}" if node.role == NODE_ROLE_MANAGER else remove


def _awaited_and_plain_volumes_on_node(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData) -> list[str]:
    """The names of the slot's volumes that are on the same node as `data`, and were never copied, backed up or moved.

    If `data` is a volume, the result always includes it."""
    plain = [each.name for each in volume_locations_of_slot(snapshot, task, spec) if each.node_id == data.node_id]
    names = [name for name in plain if not stored_volume_or_placeholder(snapshot, name).home.node_id]
    if data.kind == SlotData.KIND_VOLUME and data.name not in names:
        names.append(in_slot(data.name, task.service_name, task.slot))
    return names


def _directory_reference(snapshot: Snapshot, task: Task, directory: PinningDirectory) -> str:
    """The argument that selects this host directory in `volume promote`, such as `web:/srv`.

    It includes the slot, as in `web.2:/srv`, if another slot is also cut off from that directory on a different node."""
    alike = (
        other for other in directories_pinning_service(snapshot, directory.service) if str(other) == str(directory)
    )
    is_ambiguous = _has_stranded_data_on_other_node(
        snapshot, [SlotDataLocation(*other) for other in alike], directory.data.node_id
    )
    slot = f".{task.slot}" if is_ambiguous else ""
    return f"{directory.service.spec.name}{slot}:{directory.data.name}"


def _commands_to_start_empty(references: Sequence[str]) -> str:
    return " && ".join(swarmctl("volume promote --empty {}", each) for each in references)


def _advice_to_run_task_with_its_data(
    snapshot: Snapshot, task: Task, service: Service, node: Node, *, may_move: bool
) -> Iterator[str]:
    """Yields the advice that lets the task run with its data, which is on a node that is up."""
    if may_move:
        move = swarmctl("service move {} NODE", _service_move_argument(snapshot, task))
        yield f"move it to another node with its data: {move}"
    if node.spec.availability in (AVAILABILITY_DRAIN, AVAILABILITY_PAUSE):
        activate = swarmctl("node update --availability active {}", node_reference(snapshot, node))
        yield f"let that node run tasks again: {activate}"
    elif allow := command_to_allow_node(service, node):
        yield f"allow it to run on that node: {origin_of_settings(snapshot, service.spec.labels).lasting(allow)}"
    elif not may_move:
        yield "change that node or the service's requirements, so that the stated reason no longer excludes the node"


def _volume_promote_arguments(snapshot: Snapshot, task: Task, service: Service, names: Sequence[str]) -> Iterator[str]:
    """Yields the arguments for `volume promote` that select these volumes of this slot, and none on another node."""
    own: dict[str, str] = {}
    for each in slot_locations_of_service(snapshot, service, names) if service.id else ():
        if each.data.slot == task.slot:
            own.setdefault(each.data.name, each.data.node_id)
    for name, node_ids in nodes_of_stranded_slots_by_volume(snapshot, names).items():
        yield f"{task.service_name}.{task.slot}:{name}" if own.get(name) and node_ids - {own[name]} else name


def _has_stranded_data_on_other_node(snapshot: Snapshot, places: Sequence[SlotDataLocation], node_id: str) -> bool:
    return any(each.data.node_id != node_id and is_stranded(snapshot, each) for each in places)


def _options_to_get_volume_onto_node(
    snapshot: Snapshot, task: Task, name: str, holder: Node, node: str
) -> Iterator[str]:
    """Yields the ways to get the volume `name` from `holder` to `node`, where the slot's other data is."""
    if holder.status.state == NODE_STATE_READY:
        yield swarmctl("service move {} {}", _service_move_argument(snapshot, task), node) + " (takes the volume along)"
    volume, empty = (
        stored_volume_or_placeholder(snapshot, name),
        swarmctl("volume promote --empty --node {} {}", node, name),
    )
    others = describe_dependents_at_risk(snapshot, services_using_volume(snapshot, volume))
    if quorum_writing_to(snapshot, volume):
        yield others + STARTS_EMPTY + empty
        return
    restore = swarmctl("volume restore --restart --node {} {} < ARCHIVE", node, name)
    lead = f"{MAY_REPLICATE}Then, without" if may_belong_to_cluster_member(snapshot, volume) else "without"
    yield f"{lead} the writes made after your backup ARCHIVE: {restore}"
    yield f"without its contents; {others}To accept that: {empty}" if others else f"without its contents: {empty}"


def _service_move_argument(snapshot: Snapshot, task: Task) -> str:
    """The argument for `service move`: SERVICE.SLOT if each slot has its own volumes, and otherwise the service's
    name."""
    revision = snapshot.revisions.get(task.revision_id)
    alone = task.slot and revision is not None and has_templated_mounts(revision.spec.task)
    return f"{task.service_name}.{task.slot}" if alone else task.service_name
