"""Records on which node a slot has its named volumes and its bind-mounted host directories.

The node is usually found from the slot's tasks: it is the node of the last task that ran with the volume, or changed the
directory. That task is never pruned from the task history. A task is ignored if it only ran beside an older task that kept
the slot. Two facts that no task can show are stored in `Service.slot_data`: that the node was removed, and that a user has
*released* the slot, so that it may start empty. A stored entry is valid until another task of the slot uses that data.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from posixpath import normpath

from swarm.specs.storage.volumes import is_directory, volume_mounts
from swarm.specs.storage.writers import writable_paths
from swarm.specs.templates import expanded, in_slot, values_of
from swarm.v1.types_pb2 import TASK_STATE_ASSIGNED, Node, Service, SlotData, Task

from orchestrator.core.queries.pods import revision_with_listed_sidecars
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.states import has_run
from orchestrator.core.store.task_table import SlotKey, slot_key


def tasks_of_slot(snapshot: Snapshot, task: Task) -> Sequence[Task]:
    """The tasks of this task's slot, oldest first. For a job, the result includes the slot's tasks from all runs."""
    service = snapshot.services.get(task.service_id)
    keys: list[SlotKey] = [(run.number, task.slot) for run in service.runs] if service is not None else []
    return [other for key in keys or [slot_key(task)] for other in snapshot.tasks.in_slot(task.service_id, key)]


def data_of_slot(snapshot: Snapshot, task: Task) -> list[SlotData]:
    """Where this task's slot has its volumes and directories, the most recently used last.

    The result includes mounts that the service no longer has."""
    stored = (snapshot.services.get(task.service_id) or Service()).slot_data
    found = {(each.kind, each.name): _with_rejoined_node(snapshot, each) for each in stored if each.slot == task.slot}
    past = {key: each.past_tasks for key, each in found.items()}
    for other in tasks_of_slot(snapshot, task):
        for each in _data_left_by(snapshot, other):
            key = each.kind, each.name
            if other.id not in past.get(key, ()) and not (other.passed_over and key in found):
                found.pop(key, None)
                found[key] = each
    return list(found.values())


def data_of_service(snapshot: Snapshot, service: Service) -> Iterator[SlotData]:
    """Where each numbered slot has its volumes and directories, including the slots that scaling down has removed."""
    for slot in slot_numbers(snapshot, service):
        yield from data_of_slot(snapshot, placeholder_task(service, slot))


def slot_numbers(snapshot: Snapshot, service: Service) -> list[int]:
    """The numbers of the service's slots that have tasks or stored data."""
    slots = {tasks[0].slot for _, tasks in snapshot.tasks.slots(service.id)} | {each.slot for each in service.slot_data}
    return sorted(slots - {0})


def placeholder_task(service: Service, slot: int) -> Task:
    """A `Task` with only a service and a slot number, for the functions that take a task to identify a slot."""
    return Task(service_id=service.id, service_name=service.spec.name, slot=slot)


def with_slot_data(snapshot: Snapshot, service: Service, entries: Iterable[SlotData]) -> Service:
    """A copy of the service with these entries in `slot_data`. They override the nodes of the slots' earlier tasks."""
    stored = {(each.slot, each.kind, each.name): each for each in service.slot_data}
    for each in entries:
        entry = stored[each.slot, each.kind, each.name] = deepcopy(each)
        tasks = tasks_of_slot(snapshot, placeholder_task(service, each.slot))
        entry.past_tasks[:] = [
            task.id for task in tasks if task.status.state >= TASK_STATE_ASSIGNED and task.node_id != each.node_id
        ]
    changed = copy_of(service)
    del changed.slot_data[:]
    changed.slot_data.extend(stored[key] for key in sorted(stored))
    return changed


def entry_to_start_empty(entry: SlotData, node_id: str = "") -> SlotData:
    """The `SlotData` that lets a slot give up this data. The slot then starts empty on `node_id`, by default anywhere."""
    return SlotData(slot=entry.slot, kind=entry.kind, name=entry.name, node_id=node_id)


def _data_left_by(snapshot: Snapshot, task: Task) -> Iterator[SlotData]:
    """The data that a task has left on its node."""
    node, pod = snapshot.nodes.get(task.node_id), revision_with_listed_sidecars(snapshot, task)
    if node is None or pod is None:
        return

    def entry(kind: SlotData.Kind.ValueType, name: str) -> SlotData:
        name = in_slot(name, task.service_name, task.slot)
        return SlotData(slot=task.slot, kind=kind, name=name, node_id=node.id, task_id=task.id)

    if has_run(task):
        mounts = reversed(volume_mounts(pod.spec.task))
        yield from (entry(SlotData.KIND_VOLUME, each.source) for each in mounts if is_directory(each.volume.spec))
    if changed := set(map(normpath, task.status.changed_directories)):
        values = values_of(task, pod.spec, node.description)
        paths = (each for each in sorted(writable_paths(pod.spec)) if normpath(expanded(each, values)) in changed)
        yield from (entry(SlotData.KIND_DIRECTORY, normpath(each)) for each in paths)


def _with_rejoined_node(snapshot: Snapshot, entry: SlotData) -> SlotData:
    """A copy of the entry. If its node was removed and that host has joined again, the copy has the new node's id."""
    current = deepcopy(entry)
    if entry.hostname:
        current.node_id = next(
            (each.id for each in snapshot.nodes if _is_host_with_slot_data(each, entry)), entry.node_id
        )
    return current


def _is_host_with_slot_data(node: Node, entry: SlotData) -> bool:
    """Whether the node is the host that has the slot's data.

    A new host may have the old one's name. So for a volume, the node must also report its files. For a directory, the
    name is enough, because the agent checks the directory itself."""
    if node.description.hostname != entry.hostname:
        return False
    used = node.description.used_volumes
    return entry.kind != SlotData.KIND_VOLUME or any(each.name == entry.name and not each.empty for each in used)
