"""Says which task of a singleton's slot may run (`swarm.specs.scheduling.leases` has the rules).

A *singleton* is a service whose task must never run twice. Its task runs only with a *lease*, the managers' permission.

A task gets its lease only after all older tasks of its slot have certainly stopped. So two tasks never overlap, whatever the
controllers decide. To replace a task, a controller only has to stop it and create the new one.

Older tasks include those of a job's earlier runs, and all tasks of a removed service with the same name. These rules also
apply to a task that needs a lease because it must be the only one that writes to shared storage.
"""

from collections.abc import Iterator

from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    TASK_LEASE_RENEWED,
    TASK_LEASE_REVOKED,
    TASK_STATE_RUNNING,
    Task,
)

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_confirmed_stopped, is_ended
from orchestrator.core.store.task_table import slot_key


def may_hold_lease(task: Task) -> bool:
    """Whether the task is one that needs a lease, and is not yet known to have stopped."""
    return task.lease in (TASK_LEASE_RENEWED, TASK_LEASE_REVOKED) and not is_confirmed_stopped(task)


def gets_lease(snapshot: Snapshot, task: Task) -> bool:
    """Whether the managers grant the task a lease now.

    A task that has not started yet gets one only after all older tasks of its slot have stopped.
    """
    if task.lease != TASK_LEASE_RENEWED or is_ended(task):
        return False
    return task.status.state == TASK_STATE_RUNNING or oldest_task_blocking_lease(snapshot, task) is None


def oldest_task_blocking_lease(snapshot: Snapshot, task: Task) -> Task | None:
    """The oldest task that keeps this one from getting its lease."""
    return min(
        (other for other in mutually_exclusive_tasks(snapshot, task) if _creation_order(other) < _creation_order(task)),
        key=_creation_order,
        default=None,
    )


def mutually_exclusive_tasks(snapshot: Snapshot, task: Task) -> Iterator[Task]:
    """The tasks that must not run together with this one, and are not yet known to have stopped."""
    for other in (*_tasks_of_slot(snapshot, task), *_tasks_of_removed_services(snapshot, task)):
        if other.id != task.id and (may_hold_lease(other) if other.lease else _may_run_without_lease(snapshot, other)):
            yield other


def _tasks_of_slot(snapshot: Snapshot, task: Task) -> Iterator[Task]:
    if task.run:
        tasks = snapshot.tasks.of_service(task.service_id)
        return (other for other in tasks if (other.slot or other.node_id) == (task.slot or task.node_id))
    return iter(snapshot.tasks.in_slot(task.service_id, slot_key(task)))


def _tasks_of_removed_services(snapshot: Snapshot, task: Task) -> Iterator[Task]:
    """Yields the tasks of removed services with the same name. This scans all services, so call it only for waiting tasks."""
    for service_id in snapshot.tasks.service_ids():
        service = snapshot.services.get(service_id)
        if service_id != task.service_id and (service is None or service.removing):
            yield from (
                each for each in snapshot.tasks.of_service(service_id) if each.service_name == task.service_name
            )


def _may_run_without_lease(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task that has no lease, because it is from before its service became a singleton, may still be running.

    False on a lost node, because nothing can stop the task there."""
    node = snapshot.nodes.get(task.node_id)
    is_lost = bool(task.node_id) and (node is None or node.status.state == NODE_STATE_DOWN)
    return not (is_lost or is_confirmed_stopped(task))


def _creation_order(task: Task) -> tuple[int, str]:
    return task.meta.created_index, task.id
