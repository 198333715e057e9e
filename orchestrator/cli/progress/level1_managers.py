"""Derives the outcome of a service change for managers of feature level 1. They only report whether the service
has converged, and it never converges if its tasks exit, or if its update is paused.

An older swarm and one that is half way through an upgrade have such managers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

from swarm.basics.clock import seconds_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.wording.objects import problem_of, task_label

_IN_PROGRESS = (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_ROLLBACK_STARTED)
_FAILURES = {
    types.UPDATE_STATE_PAUSED: (control.OUTCOME_PAUSED, "the update of service {} is paused"),
    types.UPDATE_STATE_ROLLBACK_PAUSED: (control.OUTCOME_PAUSED, "the rollback of service {} is paused"),
    types.UPDATE_STATE_ROLLBACK_COMPLETED: (
        control.OUTCOME_ROLLED_BACK,
        "the update of service {} failed and was rolled back",
    ),
}
_EXITED = (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED, types.TASK_STATE_REJECTED)


def with_outcome(
    progress: control.ServiceProgress, changed: types.Service, list_tasks: Callable[[], Iterable[types.Task]]
) -> control.ServiceProgress:
    """`progress` as newer managers send it. `changed` is the service after the change; `list_tasks` returns all its tasks."""
    if progress.outcome or progress.message or len(progress.arrived) == len(progress.tasks) > 0:
        return progress  # of newer managers
    judged = control.ServiceProgress()
    judged.CopyFrom(progress)
    service = progress.summary.service
    arrived = [_runs(task) and task.revision_id == service.revision_id for task in progress.tasks]
    judged.arrived.extend(arrived)
    judged.arrived_count = sum(arrived)
    if service.meta.version < changed.meta.version:
        judged.converged = False  # the manager does not know the change yet
        return judged
    judged.outcome, judged.message = _outcome(progress, changed.update_status, list_tasks)
    judged.converged = judged.outcome == control.OUTCOME_CONVERGED
    return judged


def _outcome(
    progress: control.ServiceProgress, before: types.UpdateStatus, list_tasks: Callable[[], Iterable[types.Task]]
) -> tuple[control.Outcome.ValueType, str]:
    service, status = progress.summary.service, progress.summary.service.update_status
    name = service.spec.name
    asked_for = before.state == types.UPDATE_STATE_ROLLBACK_STARTED
    has_changed = (status.state, status.started_at) != (before.state, before.started_at)
    if (
        has_changed
        and status.state in _FAILURES
        and not (asked_for and status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED)
    ):
        outcome, sentence = _FAILURES[status.state]
        return outcome, f"{sentence.format(name)}: {status.message.partition(': ')[2] or status.message}"
    if progress.converged:
        return control.OUTCOME_CONVERGED, f"service {name} {'rolled back' if asked_for else 'converged'}"
    policy = service.spec.task.restart
    may_exit = policy.max_attempts or policy.condition in (
        types.RESTART_CONDITION_NONE,
        types.RESTART_CONDITION_ON_FAILURE,
    )
    if service.removing or status.state in _IN_PROGRESS or not may_exit:
        return control.OUTCOME_UNSPECIFIED, ""
    if not all(task.status.state in _EXITED or _runs(task) for task in progress.tasks):
        return control.OUTCOME_UNSPECIFIED, ""
    return _standstill(progress.summary, list_tasks())


def _standstill(summary: control.ServiceSummary, tasks: Iterable[types.Task]) -> tuple[control.Outcome.ValueType, str]:
    """The outcome if each slot has a task that runs, or one that exited and is not restarted."""
    service = summary.service
    slots: dict[int | str, list[types.Task]] = defaultdict(list)
    for task in tasks:
        slots[task.slot or task.node_id].append(task)
    current = [
        (task, slot) for slot in slots.values() for task in slot if task.desired_state <= types.TASK_STATE_RUNNING
    ]
    ended = [task for task, _ in current if task.status.state in _EXITED]
    settled = len(current) == summary.desired and all(
        task.revision_id == service.revision_id
        and (_runs(task) or _stays_exited(task, slot, service.spec.task.restart))
        for task, slot in current
    )
    if not ended or not settled:
        return control.OUTCOME_UNSPECIFIED, ""
    failed = [task for task in ended if task.status.state != types.TASK_STATE_COMPLETE]
    if failed:
        reason = problem_of(failed[0]) or f"exit code {failed[0].status.container.exit_code}"
        return control.OUTCOME_FAILED, (
            f"service {service.spec.name} did not converge: task {task_label(failed[0])} ended ({reason}) and is not restarted"
        )
    return control.OUTCOME_CONVERGED, f"service {service.spec.name} converged: {len(ended)} of its tasks ran to the end"


def _runs(task: types.Task) -> bool:
    healthy = task.status.health in (types.HEALTH_STATE_UNSPECIFIED, types.HEALTH_STATE_HEALTHY)
    return task.status.state == types.TASK_STATE_RUNNING == task.desired_state and healthy


def _stays_exited(task: types.Task, slot: Sequence[types.Task], policy: types.RestartPolicy) -> bool:
    """Whether the managers leave an exited task as it is, by its service's restart policy."""
    if task.status.state not in _EXITED:
        return False
    if policy.condition == types.RESTART_CONDITION_NONE:
        return True
    if policy.condition == types.RESTART_CONDITION_ON_FAILURE and task.status.state == types.TASK_STATE_COMPLETE:
        return True
    window = seconds_of(policy.window)
    since = seconds_of(task.status.recorded_at) - window if window else 0.0
    earlier = [
        other
        for other in slot
        if other.id != task.id
        and other.revision_id == task.revision_id
        and other.status.state in _EXITED
        and seconds_of(other.status.recorded_at) >= since
    ]
    return 0 < policy.max_attempts <= len(earlier)
