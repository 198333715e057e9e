"""Words the advice for a task that waits for its data, from the cause in its status and the current snapshot.

The commands are the same for all kinds of volumes. If the node is up, the data can move, or the task can run there.
Otherwise it continues from a copy or a backup (`remedies`). Only `volume promote --empty` starts it without its data.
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

from orchestrator.core.queries.advice import origin_of, reference
from orchestrator.core.queries.pods import planned_pod
from orchestrator.core.queries.volumes import volume_named
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.dependents import warn_of_dependents
from orchestrator.core.volumes.directories import Directory, directories_of, directories_of_service
from orchestrator.core.volumes.homes import (
    has_slot_volumes,
    to_allow,
    users_of,
)
from orchestrator.core.volumes.members import may_be_member, quorum_using
from orchestrator.core.volumes.slots import volumes_of
from orchestrator.core.volumes.stranded import DataPlace, has_one_place, is_stranded, places_of_service, stranded_on
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.storage.remedies import (
    MAY_REPLICATE,
    STARTS_EMPTY,
    caution,
    remedy_commands,
    to_unpin,
)

_FOR_PATH = (
    "mount its disk, or bring the files back. Or start empty, on that host: mkdir -p DIRECTORY && touch DIRECTORY"
)


def advise_task(snapshot: Snapshot, task: Task) -> str:
    """What a user can do for a task that waits for its data. Empty for other tasks."""
    if cause_of(task.status) == TASK_CAUSE_AWAITS_PATH:
        return _FOR_PATH
    if (remedy := remedy_of(task)) is None:
        return ""
    pod = planned_pod(snapshot, task)
    return advise(snapshot, task, pod.spec.task if pod else TaskSpec(), remedy)


def explain_wait(snapshot: Snapshot, task: Task) -> str:
    """The task's status message. For a task that waits for its data, the result has the problem and the full advice."""
    if cause_of(task.status) != TASK_CAUSE_AWAITS_DATA or not (advice := advise_task(snapshot, task)):
        return task.status.message
    return f"{task.status.remedy.problem}; {advice}"


def advise(snapshot: Snapshot, task: Task, spec: TaskSpec, remedy: Remedy) -> str:
    """The advice for a task that waits for its data for the reason in `remedy`.

    `spec` covers the task's whole pod. Empty if `remedy` names a node that has been removed since."""
    service, data = snapshot.services.get(task.service_id) or Service(), remedy.data
    volume = _volume_of(snapshot, task, data)
    node, other = snapshot.nodes.get(data.node_id), snapshot.nodes.get(remedy.other_node_id)
    back = "let its host join again" if remedy.cause == Remedy.CAUSE_REMOVED_NODE else "bring the node back"
    match remedy.kind:
        case Remedy.KIND_NODE_UNUSABLE if node is not None and node.status.state == NODE_STATE_READY:
            advice = f"continue {_with_node_up(snapshot, task, service, node, _release_of(snapshot, task, spec, data))}"
        case Remedy.KIND_NODE_UNUSABLE if volume.home.node_id:
            advice = f"{back}. Or continue elsewhere: {remedy_commands(snapshot, volume)}"
        case Remedy.KIND_NODE_UNUSABLE:
            commands = _without_node(snapshot, service, data, _release_of(snapshot, task, spec, data))
            advice = f"{back}. Or continue elsewhere: {commands}"
        case Remedy.KIND_FILES_MISSING if volume.home.node_id:
            advice = f"bring the files back. Or continue elsewhere: {remedy_commands(snapshot, volume)}"
        case Remedy.KIND_FILES_MISSING if node is not None:
            advice = f"bring the files back. Or start empty: {_without_files(snapshot, service, data.name, node)}"
        case Remedy.KIND_CONFLICT:
            advice = f"choose its contents: {remedy_commands(snapshot, volume_named(snapshot, data.name))}"
        case Remedy.KIND_VOLUMES_APART:
            advice = f"to bring them together: {swarmctl('service move {} NODE', _to_move(snapshot, task))}"
        case Remedy.KIND_STAYED_BEHIND if node is not None and other is not None:
            ways = _reuniting_commands(snapshot, task, data.name, node, reference(snapshot, other))
            advice = f"{back}. Or continue elsewhere: {', or: '.join(ways)}"
        case Remedy.KIND_OLD_WRITER if node is not None:
            advice = f"{back}. Or make sure that its host is off, and remove it: {_to_remove(snapshot, node)}"
        case _:
            advice = remedy.advice  # of an earlier release, until the scheduler rewrites the status
    return advice


def _volume_of(snapshot: Snapshot, task: Task, data: SlotData) -> Volume:
    """The declaration of the volume that the slot waits for, or a blank one."""
    is_volume = data.kind == SlotData.KIND_VOLUME
    return (snapshot.volumes.in_slot(data.name, task.service_name, task.slot) if is_volume else None) or Volume()


class _Release(NamedTuple):
    """The volumes that a slot has on one node, and the commands that let the slot start without its data there."""

    volumes: list[str]
    of_directories: str  # empty if it has none
    of_all: str


def _release_of(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData) -> _Release:
    service = snapshot.services.get(task.service_id) or Service()
    found = (each for each in directories_of(snapshot, task) if each.data.node_id == data.node_id)
    directories = [_directory_reference(snapshot, task, each) for each in found]
    names = sorted(_volumes_beside(snapshot, task, spec, data))
    return _Release(
        names, _to_release(directories), _to_release([*_named(snapshot, task, service, names), *directories])
    )


def _with_node_up(snapshot: Snapshot, task: Task, service: Service, node: Node, release: _Release) -> str:
    names, warning = release.volumes, caution(snapshot, service)
    may_move = not release.of_directories and all(
        has_one_place(snapshot, volume_named(snapshot, name)) for name in names
    )
    # Only its directories keep its volumes from moving, so these need not be given up.
    without = (
        "with its volumes, but without its directories" if release.of_directories and names else "without its data"
    )
    last = f"{without}{'; ' if warning else ': '}{warning}{release.of_directories or release.of_all}"
    return ", or ".join((*_with_data(snapshot, task, service, node, may_move=may_move), last))


def _without_node(snapshot: Snapshot, service: Service, data: SlotData, release: _Release) -> str:
    unpin = to_unpin(snapshot, [service], data.node_id, data.hostname)
    commands = caution(snapshot, service) + unpin
    if quorum_of(service.spec):
        commands += release.of_all
    elif release.of_directories:
        commands += f"{release.of_all} (starts without its data)"
    else:
        restores = (swarmctl("volume restore --restart --node NODE {} < ARCHIVE", name) for name in release.volumes)
        commands += f"{' && '.join(restores)}, or without a backup: {unpin}{release.of_all}"
    return origin_of(snapshot, service.spec.labels).lasting(commands) if unpin else commands


def _without_files(snapshot: Snapshot, service: Service, name: str, node: Node) -> str:
    remove = swarmctl("volume rm --node {} {}", reference(snapshot, node), name)
    restore = swarmctl("volume restore --node {} {} < ARCHIVE", reference(snapshot, node), name)
    return caution(snapshot, service) + (
        remove if quorum_of(service.spec) else f"{remove}, or with a backup: {restore}"
    )


def _to_remove(snapshot: Snapshot, node: Node) -> str:
    remove = swarmctl("node rm {}", reference(snapshot, node))
    demote = swarmctl("node demote {}", reference(snapshot, node))
    return f"{demote} && {remove}" if node.role == NODE_ROLE_MANAGER else remove


def _volumes_beside(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData) -> list[str]:
    """The names of the slot's volumes that are on the same node as `data`, and have no primary node.

    If `data` is a volume, the result includes it."""
    plain = [each.name for each in volumes_of(snapshot, task, spec) if each.node_id == data.node_id]
    names = [name for name in plain if not volume_named(snapshot, name).home.node_id]
    if data.kind == SlotData.KIND_VOLUME and data.name not in names:
        names.append(in_slot(data.name, task.service_name, task.slot))
    return names


def _directory_reference(snapshot: Snapshot, task: Task, directory: Directory) -> str:
    """How a command names the directory: `web:/srv`, or `web.2:/srv` if that could mean several slots."""
    alike = (other for other in directories_of_service(snapshot, directory.service) if str(other) == str(directory))
    is_ambiguous = _is_ambiguous(snapshot, [DataPlace(*other) for other in alike], directory.data.node_id)
    slot = f".{task.slot}" if is_ambiguous else ""
    return f"{directory.service.spec.name}{slot}:{directory.data.name}"


def _to_release(references: Sequence[str]) -> str:
    return " && ".join(swarmctl("volume promote --empty {}", each) for each in references)


def _with_data(snapshot: Snapshot, task: Task, service: Service, node: Node, *, may_move: bool) -> Iterator[str]:
    """The ways to continue with the data of a node that is up."""
    if may_move:
        yield f"elsewhere with its data: {swarmctl('service move {} NODE', _to_move(snapshot, task))}"
    if node.spec.availability in (AVAILABILITY_DRAIN, AVAILABILITY_PAUSE):
        yield f"there: {swarmctl('node update --availability active {}', reference(snapshot, node))}"
    elif allow := to_allow(service, node):
        yield f"there: {origin_of(snapshot, service.spec.labels).lasting(allow)}"
    elif not may_move:
        yield "there: make that node fit for it"


def _named(snapshot: Snapshot, task: Task, service: Service, names: Sequence[str]) -> Iterator[str]:
    """Yields the arguments for `volume promote` that select these volumes of this slot, and none on another node."""
    own: dict[str, str] = {}
    for each in places_of_service(snapshot, service, names) if service.id else ():
        if each.data.slot == task.slot:
            own.setdefault(each.data.name, each.data.node_id)
    for name, node_ids in stranded_on(snapshot, names).items():
        yield f"{task.service_name}.{task.slot}:{name}" if own.get(name) and node_ids - {own[name]} else name


def _is_ambiguous(snapshot: Snapshot, places: Sequence[DataPlace], node_id: str) -> bool:
    return any(each.data.node_id != node_id and is_stranded(snapshot, each) for each in places)


def _reuniting_commands(snapshot: Snapshot, task: Task, name: str, holder: Node, node: str) -> Iterator[str]:
    if holder.status.state == NODE_STATE_READY:
        yield swarmctl("service move {} {}", _to_move(snapshot, task), node) + " (takes the volume along)"
    volume, empty = volume_named(snapshot, name), swarmctl("volume promote --empty --node {} {}", node, name)
    others = warn_of_dependents(snapshot, users_of(snapshot, volume))
    if quorum_using(snapshot, volume):
        yield others + STARTS_EMPTY + empty
        return
    restore = swarmctl("volume restore --restart --node {} {} < ARCHIVE", node, name)
    lead = f"{MAY_REPLICATE}Then, without" if may_be_member(snapshot, volume) else "without"
    yield f"{lead} the writes since your archive: {restore}"
    yield f"without its contents; {others}To accept that: {empty}" if others else f"without its contents: {empty}"


def _to_move(snapshot: Snapshot, task: Task) -> str:
    """The argument for `service move`: SERVICE.SLOT if each slot has its own volumes, and otherwise the service's
    name."""
    revision = snapshot.revisions.get(task.revision_id)
    alone = task.slot and revision is not None and has_slot_volumes(revision.spec.task)
    return f"{task.service_name}.{task.slot}" if alone else task.service_name
