"""The status of a task whose data is on a node that cannot run it, with the commands that help.

The commands are the same for all kinds of volumes. If the node is up, the data can move, or the task can run there.
Otherwise it continues from a copy or a backup (`remedies`). Only `volume promote --empty` starts it without its data.
"""

from collections.abc import Iterator, Sequence

from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.templates import in_slot
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    TASK_CAUSE_NO_SUITABLE_NODE,
    Node,
    Remedy,
    Service,
    SlotData,
    Task,
    TaskSpec,
    Volume,
)

from orchestrator.core.queries.advice import origin_of, reference
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.anonymous import Inherited, awaited_until
from orchestrator.core.volumes.directories import Directory, directories_of, directories_of_service
from orchestrator.core.volumes.homes import copies_of, to_allow, volumes_with_primary
from orchestrator.core.volumes.locations import Location
from orchestrator.core.volumes.members import caution, quorum_using
from orchestrator.core.volumes.remedies import remedy_commands, to_move, to_unpin, volume_named, waits_for_move
from orchestrator.core.volumes.slots import local_volumes, volumes_of
from orchestrator.core.volumes.stranded import DataPlace, has_one_place, is_stranded, places_of_service, stranded_on
from orchestrator.core.volumes.waits import Way, awaits_data

REMOVED = "was removed from the swarm"


def why_removed(snapshot: Snapshot, task: Task, spec: TaskSpec) -> Waiting | None:
    """The status of a task whose slot has data on a node that was removed. None if it has none."""
    volumes = list(volumes_with_primary(snapshot, spec, task.service_name, task.slot))
    if lost := next((each for each in volumes if each.home.node_id and each.home.node_id not in snapshot.nodes), None):
        return waits_for_primary(snapshot, task, spec, lost, REMOVED)
    with_home = {each.spec.name for each in volumes if each.home.node_id}
    plain = (each for each in volumes_of(snapshot, task, spec) if each.name not in with_home)
    for data in (*plain, *(each.data for each in directories_of(snapshot, task))):
        if data.node_id and data.node_id not in snapshot.nodes:
            return waits_for(snapshot, task, spec, data, REMOVED)
    return None


def waits_at(snapshot: Snapshot, task: Task, spec: TaskSpec, location: Location, why: str) -> Waiting:
    """The status of a task whose data is on a node that cannot run it. `why` completes a sentence that begins with the node."""
    match location.data:
        case Volume() as volume:
            return waits_for_primary(snapshot, task, spec, volume, why)
        case Inherited() as inherited:
            return _waits_for_anonymous(snapshot, task, spec, inherited, why)
        case SlotData() as data:
            return waits_for(snapshot, task, spec, data, why)
    if location.node_id not in snapshot.nodes:
        return Waiting("it shares a volume with replicas that wait for a removed node")
    return waits_beside(snapshot, task, spec, snapshot.nodes[location.node_id], why)


def _waits_for_anonymous(snapshot: Snapshot, task: Task, spec: TaskSpec, each: Inherited, why: str) -> Waiting:
    node = snapshot.nodes[each.node_id]
    if node.status.state == NODE_STATE_READY and not node.description.shutting_down:
        return waits_for(snapshot, task, spec, SlotData(name=each.name, node_id=node.id), why)
    message = f"no suitable node: its data at {each.volume.target} is on {node_name(node)}, which {why}"
    if node.status.state == NODE_STATE_DOWN:
        message += f"; from {show_time(awaited_until(snapshot, each), '')} it may start empty elsewhere"
    return Waiting(message, TASK_CAUSE_NO_SUITABLE_NODE)


def waits_for_primary(snapshot: Snapshot, task: Task, spec: TaskSpec, volume: Volume, why: str) -> Waiting:
    """Like `waits_for`, for a volume with a primary node."""
    home, name = volume.home, volume.spec.name
    node = snapshot.nodes.get(home.node_id)
    if node is not None and node.status.state == NODE_STATE_READY:
        if home.next_node_id:
            return waits_for_move(snapshot, volume)
        return waits_for(snapshot, task, spec, SlotData(name=name, node_id=node.id), why)
    problem = f"its volume {name} is on {home.removed.hostname or snapshot.nodes.name_of(home.node_id)}, which {why}"
    fails_over = volume.spec.copies.HasField("failover") and copies_of(snapshot, volume) and not home.conflict
    continues = home.promoted_node_id or (fails_over and not quorum_using(snapshot, volume))
    cause = Remedy.CAUSE_REMOVED_NODE if node is None and not continues else Remedy.CAUSE_UNSPECIFIED
    return awaits_data(problem, Way.CONTINUE_ELSEWHERE, remedy_commands(snapshot, volume), cause=cause)


def waits_for(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData, why: str) -> Waiting:
    """The status of a task that waits for the node with this data. `why` completes a sentence that begins with the node."""
    node = snapshot.nodes.get(data.node_id)
    kind = "directory" if data.kind == SlotData.KIND_DIRECTORY else "volume"
    problem = f"its {kind} {data.name} is on {data.hostname if node is None else node_name(node)}, which {why}"
    return _waits(snapshot, task, spec, data, problem)


def waits_beside(snapshot: Snapshot, task: Task, spec: TaskSpec, node: Node, why: str) -> Waiting:
    """Like `waits_for`, for a new task whose volumes other services or replicas use on the node."""
    name = min((each for each in local_volumes(snapshot, spec, with_fresh=False) if "{{" not in each), default="")
    problem = f"it shares volumes with tasks on {node_name(node)}, which {why}"
    return _waits(snapshot, task, spec, SlotData(name=name, node_id=node.id), problem)


def _waits(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData, problem: str) -> Waiting:
    service, node = snapshot.services.get(task.service_id) or Service(), snapshot.nodes.get(data.node_id)
    directories = [each for each in directories_of(snapshot, task) if each.data.node_id == data.node_id]
    names = _volumes_beside(snapshot, task, spec, data)
    of_directories = [_directory_reference(snapshot, task, each) for each in directories]
    empty = _to_release([*_named(snapshot, task, service, sorted(names)), *of_directories])
    if node is not None and node.status.state == NODE_STATE_READY:
        may_move = not directories and all(has_one_place(snapshot, volume_named(snapshot, name)) for name in names)
        ways = [*_with_data(snapshot, task, service, node, may_move=may_move)]
        warning = caution(snapshot, service.spec)
        # Only its directories keep its volumes from moving, so these need not be given up.
        without = "with its volumes, but without its directories" if directories and names else "without its data"
        release = _to_release(of_directories) or empty
        ways.append(f"{without}{'; ' if warning else ': '}{warning}{release}")
        return awaits_data(problem, Way.CONTINUE, ", or ".join(ways))
    unpin = to_unpin(snapshot, [service], data.node_id, data.hostname)
    commands = caution(snapshot, service.spec) + unpin
    if quorum_of(service.spec):
        commands += empty
    elif directories:
        commands += f"{empty} (starts without its data)"
    else:
        restores = (swarmctl("volume restore --restart --node NODE {} < ARCHIVE", name) for name in sorted(names))
        commands += f"{' && '.join(restores)}, or without a backup: {unpin}{empty}"
    cause = Remedy.CAUSE_REMOVED_NODE if node is None else Remedy.CAUSE_UNSPECIFIED
    lasting = origin_of(snapshot, service.spec.labels).lasting(commands) if unpin else commands
    return awaits_data(problem, Way.CONTINUE_ELSEWHERE, lasting, cause=cause)


def _volumes_beside(snapshot: Snapshot, task: Task, spec: TaskSpec, data: SlotData) -> list[str]:
    """The names of the slot's volumes without a primary node on the node of `data`, and of `data` if that is a volume."""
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
        yield f"elsewhere with its data: {swarmctl('service move {} NODE', to_move(snapshot, task))}"
    if node.spec.availability in (AVAILABILITY_DRAIN, AVAILABILITY_PAUSE):
        yield f"there: {swarmctl('node update --availability active {}', reference(snapshot, node))}"
    elif allow := to_allow(service, node):
        yield f"there: {origin_of(snapshot, service.spec.labels).lasting(allow)}"
    elif not may_move:
        yield "there: make that node fit for it"


def _named(snapshot: Snapshot, task: Task, service: Service, names: Sequence[str]) -> Iterator[str]:
    """How `volume promote` names these volumes of this slot, and of no other node."""
    own: dict[str, str] = {}
    for each in places_of_service(snapshot, service, names) if service.id else ():
        if each.data.slot == task.slot:
            own.setdefault(each.data.name, each.data.node_id)
    for name, node_ids in stranded_on(snapshot, names).items():
        yield f"{task.service_name}.{task.slot}:{name}" if own.get(name) and node_ids - {own[name]} else name


def _is_ambiguous(snapshot: Snapshot, places: Sequence[DataPlace], node_id: str) -> bool:
    return any(each.data.node_id != node_id and is_stranded(snapshot, each) for each in places)
