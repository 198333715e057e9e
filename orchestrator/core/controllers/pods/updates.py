"""A *pod*, a main service and its sidecars, has one update with the settings of the main service.

A task of the main service is outdated if it lists an old revision of a sidecar, so `controllers.updates` replaces whole pods.
A changed sidecar also has an update status of its own, so that commands and releases can follow its progress. All changed
services complete together, roll back together, or pause together.
"""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import Service, Task

from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot
from orchestrator.core.queries.update_status import IN_PROGRESS, is_paused, mark_update_completed, set_update_status
from orchestrator.core.services.failure_actions import apply_failure_action, with_update_paused
from orchestrator.core.services.verdicts import task_failing_update
from orchestrator.core.store import Change, Update, copy_of


def sync_update_statuses_in_pod(state: ServiceState, slots: list[Slot]) -> Iterator[Change]:
    """Keeps the update statuses of a pod's sidecars in step with the update of its main service.

    Also resumes the main service's paused update if a user has changed a sidecar since."""
    main, sidecars = state.service, [each for each in state.sidecars if not each.waiting]
    if is_paused(main) and any(_has_changed_since_pause(state, each) for each in sidecars):
        resumed = copy_of(main)
        resumed.ClearField("update_status")
        yield Update(resumed)
        return
    older = (task for slot in slots for task in slot.older if state.node_condition(task) is not NodeCondition.LOST)
    tasks = (*older, *(slot.newest for slot in slots if slot.current))  # no update waits for a node that is down
    old = {id_ for task in tasks for id_ in state.outdated_sidecar_ids(task)}
    for sidecar in sidecars:
        own, pod, changed = sidecar.update_status.state, main.update_status.state, copy_of(sidecar)
        if own in IN_PROGRESS:
            if sidecar.id not in old and pod not in IN_PROGRESS:
                mark_update_completed(changed, state.now)
        elif own == types.UPDATE_STATE_ROLLBACK_PAUSED and pod in IN_PROGRESS:
            cause = sidecar.update_status.cause
            set_update_status(changed, types.UPDATE_STATE_ROLLBACK_STARTED, state.now, cause=cause)
        elif sidecar.id in old or (own == types.UPDATE_STATE_PAUSED and pod == types.UPDATE_STATE_UPDATING):
            set_update_status(changed, types.UPDATE_STATE_UPDATING, state.now)
        if changed != sidecar:
            yield Update(changed)


def _has_changed_since_pause(state: ServiceState, sidecar: Service) -> bool:
    is_newer = state.snapshot.revisions[sidecar.revision_id].meta.created_index > state.service.meta.version
    return is_newer or sidecar.update_status.state in IN_PROGRESS


def failed_task_in_pod(state: ServiceState, service: Service, slot: Slot) -> Task | None:
    """A new task of the slot that has failed, or a failed sidecar of such a task. None if there is neither.

    `service` is the main service, with the current status of its update."""
    if not state.sidecars:
        return task_failing_update(service, slot.tasks, state.now)
    tasks = [task for task in slot.tasks if not state.outdated_sidecar_ids(task)]
    began = seconds_of(service.update_status.started_at)
    new = {task.id for task in tasks if not state.is_outdated(task) and seconds_of(task.meta.created_at) >= began}
    failed = task_failing_update(service, tasks, state.now)
    if not new:
        return failed
    for sidecar in state.sidecars:
        judged = copy_of(service)
        judged.revision_id = sidecar.revision_id
        judged.spec.task.CopyFrom(sidecar.spec.task)
        own = [task for task in state.snapshot.tasks.in_slot(sidecar.id, slot.key) if task.partner_id in new]
        failed = failed or task_failing_update(judged, own, state.now)
    return failed


def apply_failure_action_to_pod(state: ServiceView, main: Service, reason: str, *, has_old_spec: bool) -> list[Service]:
    """Applies the failure action to all services of a pod that the update changes, and returns the changed copies.

    If one service cannot roll back, all of them pause."""
    snapshot, now, ids = state.snapshot, state.now, state.new_id
    sidecars = [each for each in state.sidecars if each.update_status.state in IN_PROGRESS and not each.waiting]
    if not sidecars:
        return [apply_failure_action(snapshot, main, reason, now, ids=ids, has_old_spec=has_old_spec)]
    changed = [apply_failure_action(snapshot, each, reason, now, ids=ids, has_old_spec=True) for each in sidecars]
    if has_old_spec or main.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED:
        changed.append(apply_failure_action(snapshot, main, reason, now, ids=ids, has_old_spec=has_old_spec))
    else:
        changed.append(copy_of(main))  # it keeps its spec, and a new update replaces the pods with the failed sidecars
        set_update_status(changed[-1], types.UPDATE_STATE_UPDATING, now)
    if (stuck := next(filter(is_paused, changed), None)) is None:
        return changed
    pairs = zip((*sidecars, main), changed, strict=True)
    return [
        new if is_paused(new) else with_update_paused(snapshot, old, stuck.update_status.reason, now)
        for old, new in pairs
    ]
