"""Keeps two tasks from writing to storage that several nodes reach: a volume with options or a plugin, or a network directory.

A host that has lost the managers may still reach that storage. If its task has a *lease*, a permission to run that the
managers must renew, the host kills the task in time. Otherwise nothing stops it. So if only one task may write
(`Task.is_sole_writer`), the next task waits until the node returns, or is removed.
"""

from collections.abc import Iterator
from itertools import islice

from swarm.rules.task_causes import is_silent
from swarm.specs.storage.volumes import is_directory, volume_mounts
from swarm.specs.storage.writers import has_storage_of_slot, holds_data
from swarm.specs.templates import in_slot, is_for_task
from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    Mount,
    Node,
    Remedy,
    SlotData,
    Task,
    TaskSpec,
)

from orchestrator.core.queries.node_filters import all_node_requirements
from orchestrator.core.queries.pods import revision_with_listed_sidecars, sidecar_task, sidecars_of
from orchestrator.core.queries.singletons import may_hold_lease
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.states import has_run, is_confirmed_stopped, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.slot_data import tasks_of_slot
from orchestrator.core.volumes.waits import status_for_unavailable_data

_IN_MEMORY = ("tmpfs", "ramfs")


def writable_mounts_of_shared_storage(snapshot: Snapshot, spec: TaskSpec) -> Iterator[Mount]:
    """The writable mounts of data volumes whose storage several nodes can reach, such as NFS volumes."""
    for mount in volume_mounts(spec):
        specs = mount.volume.spec, stored_volume_or_placeholder(snapshot, mount.source).spec
        is_local = is_directory(*specs) or any(each.options.get("type") in _IN_MEMORY for each in specs)
        if not (mount.read_only or _is_per_node_or_task(mount) or is_local) and holds_data(mount, *specs):
            yield mount


def _is_per_node_or_task(mount: Mount) -> bool:
    """Whether each node or task gets storage of its own from the mount.

    If the volume's options contain the slot's placeholder, placeholders in the volume's name do not matter, because all tasks
    of the slot reach the same storage."""

    def differs(text: str) -> bool:
        return "{{" in text and (".Node." in text or is_for_task(text))

    if not mount.declared.id and differs(mount.volume.spec.options.get("device", "")):
        return True
    return differs(mount.source) and not has_storage_of_slot(mount)


def nodes_meeting_constraints(snapshot: Snapshot, service_id: str, spec: TaskSpec) -> Iterator[Node]:
    """The nodes that meet the constraints, whether or not they are available."""
    constraints = all_node_requirements(snapshot, service_id, spec).constraints
    return (node for node in snapshot.nodes if all(each.allows(node) for each in constraints))


def has_several_allowed_nodes(snapshot: Snapshot, service_id: str, spec: TaskSpec) -> bool:
    return any(islice(nodes_meeting_constraints(snapshot, service_id, spec), 1, None))


def _may_still_write_on_silent_node(snapshot: Snapshot, task: Task) -> bool:
    """Whether the task may still write to shared storage, because its node does not answer and no lease stops it.

    False if a successor has run with that storage already, because waiting would then protect nothing."""
    node = snapshot.nodes.get(task.node_id)
    if task.lease or node is None or not is_silent(node):
        return False
    if task.status.state < TASK_STATE_ASSIGNED or is_confirmed_stopped(task):
        return False
    ran = filter(has_run, _later_tasks_of_slot(snapshot, task))
    return not any(_may_share_storage(snapshot, task, each) for each in ran) and bool(shared_storage_of(snapshot, task))


def blocks_next_task(snapshot: Snapshot, task: Task) -> bool:
    """Whether the task may still write to storage that the next task of its slot needs."""
    if not _may_still_write_on_silent_node(snapshot, task):
        return False
    wanted = list(filter(is_wanted, _later_tasks_of_slot(snapshot, task)))
    return not wanted or _may_share_storage(snapshot, task, wanted[-1])


def _later_tasks_of_slot(snapshot: Snapshot, task: Task) -> Iterator[Task]:
    return (each for each in tasks_of_slot(snapshot, task) if each.meta.created_index > task.meta.created_index)


def _may_share_storage(snapshot: Snapshot, old: Task, new: Task) -> bool:
    pod = revision_with_listed_sidecars(snapshot, new)
    return pod is None or bool(_common_storage(snapshot, old, new, pod.spec.task))


def _common_storage(snapshot: Snapshot, old: Task, new: Task, spec: TaskSpec) -> set[str]:
    """The shared storage that `old` writes to, and `new` mounts. `spec` includes the new task's sidecars."""
    used = {in_slot(mount.source, new.service_name, new.slot) for mount in spec.container.mounts}
    return used & shared_storage_of(snapshot, old)


def why_waits_for_old_writer(snapshot: Snapshot, task: Task, spec: TaskSpec) -> Waiting | None:
    """The status of a task that must be the only writer of shared storage, and waits for an old task on a lost node.

    None if it need not wait. `spec` includes the task's sidecars."""
    if not task.is_sole_writer:
        return None
    for old in _earlier_writers(snapshot, task):
        if not (storage := min(_common_storage(snapshot, old, task, spec), default="")):
            continue
        if old.lease:
            return Waiting(
                f"waits until an old task can no longer write to {storage}: that task must stop, or its permission to run "
                "(lease) must expire"
            )
        if any(node.id != old.node_id for node in nodes_meeting_constraints(snapshot, task.service_id, spec)):
            return _status_for_unreachable_writer(snapshot.nodes[old.node_id], storage)
    return None


def _earlier_writers(snapshot: Snapshot, task: Task) -> Iterator[Task]:
    """The older tasks that may still write to shared storage.

    These are tasks of the same slot. Before the slot's first start, the tasks of removed services are included too."""
    slot = tasks_of_slot(snapshot, task)
    yield from (old for old in slot if _may_still_write_on_silent_node(snapshot, old))
    for service_id in () if any(map(has_run, slot)) else sorted(snapshot.tasks.service_ids()):
        service = snapshot.services.get(service_id)
        if service is None or service.removing:
            removed = sorted(snapshot.tasks.of_service(service_id), key=lambda old: old.id)
            yield from (old for old in removed if may_hold_lease(old) or _may_still_write_on_silent_node(snapshot, old))


def shared_storage_of(snapshot: Snapshot, task: Task) -> set[str]:
    """The shared volumes and the network directories that the task or its sidecars write to."""
    revision = revision_with_listed_sidecars(snapshot, task)
    mounts = () if revision is None else writable_mounts_of_shared_storage(snapshot, revision.spec.task)
    sidecars = (sidecar_task(snapshot, each.id, task) for each in sidecars_of(snapshot, task.service_id))
    writers = (*tasks_of_slot(snapshot, task), *filter(None, sidecars))  # the task itself may not have reported yet
    paths = {path for each in writers for path in each.status.network_directories}
    return paths | {in_slot(mount.source, task.service_name, task.slot) for mount in mounts}


def _status_for_unreachable_writer(node: Node, storage: str) -> Waiting:
    problem = f"its old task may still write to {storage} on {node_name(node)}, which is down"
    return status_for_unavailable_data(Remedy.KIND_OLD_WRITER, SlotData(name=storage, node_id=node.id), problem)
