"""Removes unneeded objects from the store: old tasks, removed services, old revisions, and unused versions of secrets.

A task is removed only if it certainly does not run any more: its agent confirmed this, the task never reached an agent, or
its node was removed from the swarm. If a service is removed while a node is down, the tasks of that node stay in the store.
Their desired state is REMOVE until the node returns or is removed.

A service that is stopped or has no replicas keeps its last tasks. So their logs can be read, and new tasks return to
the nodes with their volumes.

A slot keeps these tasks even beyond the task history limit:

* the last task that ran, however many have failed to start since;
* the tasks that record which nodes have the slot's data, even if the service no longer has that slot;
* if the service may keep data: the last task that was ready (it shows whether the service is a database), the last that
  wrote data (it shows which version has opened the data), and the last with a volume snapshot that a rollback can restore.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain

from swarm.v1.types_pb2 import NODE_STATE_DOWN, TASK_STATE_ASSIGNED, TASK_STATE_REMOVE, Service, Task

from orchestrator.core.queries.roles import may_keep_data
from orchestrator.core.queries.singletons import may_hold_lease
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.services.databases import may_have_changed_data, was_ready_and_may_have_written
from orchestrator.core.services.revisions import KEPT_REVISIONS
from orchestrator.core.store import Change, Decision, Remove, SetDesiredState, Snapshot, kinds
from orchestrator.core.store.states import has_run, is_confirmed_stopped, is_wanted
from orchestrator.core.store.task_table import SlotKey
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.directories import is_pinning_directory
from orchestrator.core.volumes.slot_data import data_of_slot
from orchestrator.core.volumes.slots import volume_locations_of_slot

DEFAULT_HISTORY = 5  # finished tasks kept for each slot


def reap_service(snapshot: Snapshot, service_id: str, keys: Iterable[SlotKey] | None = None) -> Decision:
    """Removes old tasks and revisions of a service, or everything if the service itself is removed.

    With `keys`, looks only at the tasks of these slots."""
    service = snapshot.services.get(service_id)
    slots = [tasks for _, tasks in snapshot.tasks.slots(service_id, keys)]
    if service is None or service.removing:
        return Decision(tuple(_advance_service_removal(snapshot, service_id, service, chain.from_iterable(slots))))
    changes: list[Change] = []
    is_idle = not snapshot.tasks.has_wanted_task(service_id)
    history = [tasks for tasks in slots if len(tasks) > 1 or not is_wanted(tasks[0])]
    for tasks in sorted(history, key=lambda tasks: tasks[0].id):
        old = _removable_tasks(snapshot, service, tasks, is_idle=is_idle)
        kept = _ids_of_tasks_recording_data_location(snapshot, service, tasks[-1]) if old else ()
        changes += [Remove(kinds.TASK, task.id) for task in old if task.id not in kept]
    referenced = {service.revision_id, service.previous_revision_id, *(run.revision_id for run in service.runs)}
    referenced |= {service.canary.revision_id, service.previous_spec.revision_id}
    revisions = sorted(snapshot.revisions.of_service(service_id), key=lambda revision: revision.number)
    for revision in revisions[:-KEPT_REVISIONS]:
        if revision.id not in referenced and not snapshot.tasks.has_task_of_revision(revision.id):
            changes.append(Remove(kinds.REVISION, revision.id))
    return Decision(tuple(changes))


def reap_secrets_and_configs(snapshot: Snapshot) -> list[Change]:
    """Removes old versions of secrets and configs that no revision or route refers to."""
    old = [
        (kind, obj.id)
        for kind in kinds.KINDS.values()
        if kind.versioned
        for obj in snapshot.table(kind)
        if snapshot.table(kind).is_outdated(obj)
    ]
    if not old:
        return []
    named = {
        key
        for user in (*snapshot.revisions, *snapshot.services.routed())
        for key in kinds.keys_used_by_service(user.spec)
    }
    return [Remove(kind, id_) for kind, id_ in sorted(old, key=lambda key: key[1]) if (kind, id_) not in named]


def may_remove_task(snapshot: Snapshot, task: Task) -> bool:
    """Whether the task may be removed from the store, because it certainly runs on no node of the swarm.

    If a task on a removed node has a *lease*, a permission to run that expires, it must stay until that has expired."""
    is_gone = bool(task.node_id and task.node_id not in snapshot.nodes)
    return is_confirmed_stopped(task) or (is_gone and not may_hold_lease(task))


def _removable_tasks(snapshot: Snapshot, service: Service, tasks: tuple[Task, ...], *, is_idle: bool) -> list[Task]:
    """The tasks of one slot that may be removed from the store."""
    finished = [task for task in tasks if not is_wanted(task) and may_remove_task(snapshot, task)]
    if not _service_has_slot(service, tasks, is_idle=is_idle):
        return finished
    # Tasks of removed nodes hold their addresses until they leave the store, so remove all of them.
    unconfirmed = [task for task in finished if not is_confirmed_stopped(task)]
    unplaced = [task for task in finished if _is_useless_as_history(service, task)]
    history = [task for task in finished if is_confirmed_stopped(task) and not _is_useless_as_history(service, task)]
    return unconfirmed + unplaced + _tasks_beyond_history_limit(snapshot, service, tasks, history)


def _service_has_slot(service: Service, tasks: Sequence[Task], *, is_idle: bool) -> bool:
    """Whether the slot of these tasks still exists: it has a task that should run, or the job still records its run.

    `is_idle` says that no task of the service should run. Such a service keeps all its slots, except those of job runs."""
    if any(map(is_wanted, tasks)) or any(run.number == tasks[0].run for run in service.runs):
        return True
    return is_idle and not tasks[0].run


def _tasks_beyond_history_limit(
    snapshot: Snapshot, service: Service, tasks: Sequence[Task], history: list[Task]
) -> list[Task]:
    """The finished tasks of a slot that exceed the task history limit, except those that the controllers still need."""
    keep = history_limit(snapshot)
    if (revision := snapshot.revisions.get(service.revision_id)) is not None:
        keep = max(keep, revision.spec.task.restart.max_attempts)  # the restart policy counts these tasks
    oldest = history[: max(0, len(history) - keep)]
    if not oldest:
        return []
    needed = [_last_matching_task(history, has_run)]
    if may_keep_data(snapshot, service):
        needed += (
            _last_matching_task(tasks, lambda task: was_ready_and_may_have_written(task, service.spec)),
            _last_matching_task(history, may_have_changed_data),
            _last_matching_task(history, lambda task: may_have_changed_data(task) and not task.status.has_only_added),
            _last_matching_task(tasks, lambda task: task.upgrade.HasField("snapshot_at")),
        )
    needed_ids = {task.id for task in needed if task is not None}
    return [task for task in oldest if task.id not in needed_ids]


def _last_matching_task(tasks: Sequence[Task], fits: Callable[[Task], bool]) -> Task | None:
    return next(filter(fits, reversed(tasks)), None)


def _ids_of_tasks_recording_data_location(snapshot: Snapshot, service: Service, task: Task) -> set[str]:
    """The ids of the tasks that show where the data of this task's slot is."""
    if task.run:
        return set()
    others = (each for each in data_of_slot(snapshot, task) if is_pinning_directory(service, each))
    found = (*volume_locations_of_slot(snapshot, task, service.spec.task), *others)
    holders = {
        each.holder.id
        for each in anonymous.anonymous_volumes_inherited_by(snapshot, task)
        if _is_needed_to_locate_volume(snapshot, each)
    }
    return holders | {each.task_id for each in found if not each.hostname}


def _is_needed_to_locate_volume(snapshot: Snapshot, inherited: anonymous.InheritedVolume) -> bool:
    """Whether the old task `inherited.holder` must stay in the store, because its status records an anonymous volume.

    The task stays while its node is in the swarm. Once it has certainly stopped, it also stays while the volume's current
    node is in the swarm; the volume may have moved there."""
    has_moved = inherited.node_id in snapshot.nodes and is_confirmed_stopped(inherited.holder)
    return has_moved or inherited.holder.node_id in snapshot.nodes


def _is_useless_as_history(service: Service, task: Task) -> bool:
    """Whether a replaced task never reached a node, so that the history would show it as pending for ever.

    False for a job's task and during an update, because runs and updates still count such tasks."""
    return task.status.state < TASK_STATE_ASSIGNED and not task.run and service.update_status.state not in IN_PROGRESS


def history_limit(snapshot: Snapshot) -> int:
    """How many finished tasks each slot keeps: Docker's task history limit."""
    limit = snapshot.cluster.spec.task_history_limit if snapshot.cluster is not None else 0
    return limit or DEFAULT_HISTORY


def _advance_service_removal(
    snapshot: Snapshot, service_id: str, service: Service | None, tasks: Iterable[Task]
) -> list[Change]:
    def must_stay_in_store(task: Task) -> bool:
        return not may_remove_task(snapshot, task) and (task.desired_state >= TASK_STATE_REMOVE or bool(task.node_id))

    def delays_service_removal(task: Task) -> bool:
        node = snapshot.nodes.get(task.node_id)
        return must_stay_in_store(task) and (node is None or node.status.state != NODE_STATE_DOWN)

    changes: list[Change] = []
    for task in sorted(tasks, key=lambda task: (task.node_id, task.id)):  # by node, so that each gets one message
        if not must_stay_in_store(task):
            changes.append(Remove(kinds.TASK, task.id))
        elif task.desired_state < TASK_STATE_REMOVE:
            changes.append(SetDesiredState(task.id, TASK_STATE_REMOVE))
    if not any(map(must_stay_in_store, snapshot.tasks.of_service(service_id))):
        changes += [Remove(kinds.REVISION, revision.id) for revision in snapshot.revisions.of_service(service_id)]
        if service_id in snapshot.table(kinds.SERVICE_LOGINS):
            changes.append(Remove(kinds.SERVICE_LOGINS, service_id))
    if service is not None and not any(map(delays_service_removal, snapshot.tasks.of_service(service_id))):
        changes.append(Remove(kinds.SERVICE, service_id))
    return changes
