"""Decides whether an update has failed, and whether a revision has run successfully. Pure.

No other module decides these questions. The answers come from states, causes and times, never from messages. A *release*
is one deployment of a stack.

* A task *fails its update* if it exits before it runs or within the monitor period, if the proxies report that its
  responses are errors, or if it stays unready for its start timeout. A later crash fails the update too, until the
  update and its release have ended. A later crash does not fail a rollback, which has nothing better to return to, or
  a canary, which may run for days.
* A *transient failure*, such as an image that no node delivered, is retried. It fails the update only after the start
  timeout.
* A revision *has served* if it has run successfully, so that a rollback may return to it. That is decided when another
  revision replaces it.
"""

from collections.abc import Sequence
from math import inf

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL, task_name
from swarm.rules.task_causes import cause_of
from swarm.specs.containers.health import start_timeout
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.roles import has_no_start_timeout
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.queries.closed_ports import has_route_to_closed_port
from orchestrator.core.queries.restarts import exited_by_itself, failures_in_a_row, restart_at, running_seconds
from orchestrator.core.queries.servers import is_server
from orchestrator.core.queries.update_status import is_paused, is_rollback
from orchestrator.core.services.databases import (
    may_convert_data,
    may_current_revision_be_last_writer,
    may_have_changed_data,
)
from orchestrator.core.services.revisions import KEPT_REVISIONS
from orchestrator.core.services.update_defaults import active_update_config, monitor_period
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_lost_readiness, has_run, is_ended, is_serving, is_wanted
from orchestrator.core.store.task_table import slot_key

MAX_FAILURES_IN_A_ROW = 5  # a change has failed if this many tasks of one slot exit in a row, which takes at least 7 s
MAX_RETRIES = 20  # after transient failures; the history of a slot may be too short to show when they began
_TRANSIENT_CAUSES = (types.TASK_CAUSE_HOST_RESTARTED, types.TASK_CAUSE_IMAGE_UNDELIVERED)

# ------------------------------------------------------------------------------------------------------ has it failed?


def task_failing_update(service: types.Service, slot: Sequence[types.Task], now: float) -> types.Task | None:
    """The task of this slot that makes the service's current update or rollback fail. None if there is none."""
    began, monitor = seconds_of(service.update_status.started_at), monitor_period(active_update_config(service))
    for task in reversed(slot):
        if task.revision_id != service.revision_id or seconds_of(task.meta.created_at) < began:
            continue
        if task.verdict.failure or (has_lost_readiness(task) and readiness_deadline(service, task) <= now):
            return task
        if has_no_start_timeout(task) and task.status.state == types.TASK_STATE_STARTING and task.status.error:
            return task  # it is overdue, but its node does not stop a database
        is_early = exited_by_itself(task) and running_seconds(task) <= monitor
        counts = (is_early and not _has_completed_as_intended(service, task, slot)) or _is_crash_that_fails_update(
            service, task
        )
        if counts and not is_retried_after_transient_failure(service, task, slot):
            return task
    return None


def _is_crash_that_fails_update(service: types.Service, task: types.Task) -> bool:
    return has_crashed(task) and not task.canary and not is_rollback(service)


def describe_crash_after_update(snapshot: Snapshot, service: types.Service, before: types.UpdateStatus) -> str:
    """Says which task has crashed since the update completed, if that fails the update. Otherwise empty.

    Only the release of a stack calls this, while it still waits for its other services.

    `before` is the update status right after the release changed the service."""
    status = service.update_status
    if status.state != types.UPDATE_STATE_COMPLETED or status.started_at == before.started_at:
        return ""
    began, slots = seconds_of(status.started_at), [tasks for _, tasks in snapshot.tasks.slots(service.id)]
    crashed = {
        slot_key(task): task
        for slot in slots
        for task in slot
        if task.revision_id == service.revision_id and seconds_of(task.meta.created_at) >= began
        if _is_crash_that_fails_update(service, task) and not is_retried_after_transient_failure(service, task, slot)
    }
    return why_update_failed(service, list(crashed.values()), sum(any(map(is_wanted, slot)) for slot in slots))


def _has_completed_as_intended(service: types.Service, task: types.Task, slot: Sequence[types.Task]) -> bool:
    always = (types.RESTART_CONDITION_UNSPECIFIED, types.RESTART_CONDITION_ANY)
    may_end = service.spec.task.restart.condition not in always and not is_server(service, slot)
    return may_end and task.status.state == types.TASK_STATE_COMPLETE


def is_retried_after_transient_failure(service: types.Service, task: types.Task, slot: Sequence[types.Task]) -> bool:
    """Whether an exited task had a transient failure, and is retried without failing the update."""
    spec, cause = service.spec, cause_of(task.status)
    if cause not in _TRANSIENT_CAUSES and not (cause == types.TASK_CAUSE_STEP_FAILED and spec.retries_steps):
        return False
    since = seconds_of(service.update_status.started_at)
    attempts = (seconds_of(each.meta.created_at) for each in slot if each.revision_id == task.revision_id)
    created = seconds_of(task.meta.created_at)
    is_in_time = created <= min((at for at in attempts if at >= since), default=created) + start_timeout(spec)
    is_restarted = restart_at(task, slot, spec.task.restart) is not None
    return is_in_time and is_restarted and task.consecutive_failures < MAX_RETRIES


def readiness_deadline(service: types.Service, task: types.Task) -> float:
    """When an update stops waiting for a new task to become ready again."""
    return seconds_of(task.meta.updated_at) + (start_timeout(service.spec) or inf)


def why_update_failed(service: types.Service, failed: Sequence[types.Task], slots: int) -> str:
    """Says why the update has failed. Empty if it continues. `failed` has one task for each failed slot."""
    config = active_update_config(service)
    is_tolerated = not failed or len(failed) / max(1, slots) <= config.max_failure_ratio
    if is_tolerated or config.failure_action == types.FAILURE_ACTION_CONTINUE:
        return ""
    task = failed[0]
    why = task.verdict.failure or task.status.error or (task.status.message if has_lost_readiness(task) else "")
    why = why or f"it ended with exit code {task.status.container.exit_code}"
    count = f"{len(failed)} tasks failed, including " if len(failed) > 1 else ""
    return f"{count}{_task_name_of(task)}: {why}"


def why_service_cannot_start(
    snapshot: Snapshot, service: types.Service, pending: Sequence[types.Task], ended: Sequence[types.Task]
) -> str:
    """Why a service does not converge outside of an update, for example after it was created. Empty if it still may.

    `pending` has the newest task of each slot that may still start, and `ended` that of each slot that has failed for good.
    A task in `ended` is reported only if no task in `pending` shows a failure."""
    for task in pending:
        if task.status.state == types.TASK_STATE_STARTING and task.status.error:
            return f"task {_task_name_of(task)} is {task.status.error}"
    failed = [
        task
        for task in pending
        if exited_by_itself(task) and failures_in_a_row(task) >= MAX_FAILURES_IN_A_ROW
        if not is_retried_after_transient_failure(service, task, snapshot.tasks.in_slot(service.id, slot_key(task)))
    ]
    if failed:
        rest = f"{failures_in_a_row(failed[0])} times in a row; the swarm keeps restarting it"
    elif ended:
        failed = list(ended)
        revision = snapshot.revisions.get(failed[0].revision_id) or service
        rest = f"and is not restarted: {_why_not_restarted(failed[0], revision.spec.task.restart)}"
    else:
        return ""
    first, others = failed[0], len(failed) - 1
    verb = "was rejected" if first.status.state == types.TASK_STATE_REJECTED else "ended"
    reason = first.status.error or f"exit code {first.status.container.exit_code}"
    what = f"{verb} ({reason})" if is_ended(first) else "was lost with its node, where it may still run,"
    more = f" (and {others} {'task' if others == 1 else 'tasks'} more)" if others else ""
    return f"task {_task_name_of(first)} {what} {rest}{more}"


def _why_not_restarted(task: types.Task, policy: types.RestartPolicy) -> str:
    if policy.condition == types.RESTART_CONDITION_NONE:
        return "its restart condition is none"
    if policy.condition == types.RESTART_CONDITION_ON_FAILURE and task.status.state == types.TASK_STATE_COMPLETE:
        return "its restart condition is on-failure"
    attempts = "restart attempt" if policy.max_attempts == 1 else f"{policy.max_attempts} restart attempts"
    return f"it has used up its {attempts}"


def is_stuck_in_paused_update(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the update is paused, and some tasks are still old or do not work.

    False if restarts have meanwhile given every slot a working task of the new revision."""
    tasks = filter(is_wanted, snapshot.tasks.of_service(service.id))
    return is_paused(service) and not all(
        task.revision_id == service.revision_id and _is_task_working(service, task) for task in tasks
    )


def _is_task_working(service: types.Service, task: types.Task) -> bool:
    return is_serving(task) and not task.verdict.failure and not has_route_to_closed_port(service, task)


def has_crashed(task: types.Task) -> bool:
    """Whether the task has failed, and the cause is neither a restart of its host nor an undelivered image."""
    return task.status.state == types.TASK_STATE_FAILED and cause_of(task.status) not in _TRANSIENT_CAUSES


def _task_name_of(task: types.Task) -> str:
    return task_name(task.service_name, task.slot, task.node_id)


# ------------------------------------------------------------------------------------------------------ has it served?


def last_successful_revision_id(snapshot: Snapshot, service: types.Service) -> str:
    """The id of the current revision if it has run successfully or may have converted the service's data.

    Otherwise the id of the previous revision, which is empty if there is none."""
    return (
        service.revision_id
        if _should_rollback_return_to_current_revision(snapshot, service)
        else service.previous_revision_id
    )


def successful_revision_numbers_including(
    snapshot: Snapshot, service: types.Service, revision_id: str
) -> Sequence[int]:
    """The numbers of the revisions that have run successfully (`Service.served_revisions`), with this revision added."""
    revision = snapshot.revisions.get(revision_id)
    if revision is None:
        return service.served_revisions
    return sorted({*service.served_revisions, revision.number})[-KEPT_REVISIONS:]


def success_by_revision(snapshot: Snapshot, service: types.Service) -> dict[str, bool]:
    """Whether each revision has run successfully, by its id.

    The canary's revision is left out. So are the revisions before the first known success, because their outcome is
    unknown. A revision whose update has paused is no success, even if a later rollback must return to it for the sake of
    its data."""
    has_begun = any(map(has_run, snapshot.tasks.of_service(service.id)))
    last = (
        service.previous_revision_id
        if is_stuck_in_paused_update(snapshot, service)
        else last_successful_revision_id(snapshot, service)
    )
    served = successful_revision_numbers_including(snapshot, service, last if has_begun else "")
    return {
        revision.id: revision.number in served
        for revision in snapshot.revisions.of_service(service.id)
        if served and revision.number >= served[0] and revision.id != service.canary.revision_id
    }


def release_marked_as_crashing(snapshot: Snapshot, service: types.Service) -> Release | None:
    """The release that is no longer marked as successful, because the service's current revision crashes. Or None."""
    for release in reversed(snapshot.releases.of_stack(service.spec.labels.get(STACK_LABEL, ""))):
        is_cause = release.is_crashing and release.failed_service == service.spec.name
        if is_cause and any(each.revision_id == service.revision_id for each in release.services):
            return release
    return None


def _should_rollback_return_to_current_revision(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether a later rollback should return to the current revision, and not to the one before it.

    It should if the revision has run successfully, or if it may have converted the service's data."""
    if (
        may_convert_data(snapshot, service)
        and may_current_revision_be_last_writer(snapshot, service)
        and not _have_current_tasks_only_added_files(snapshot, service)
    ):
        return True  # so that no earlier version gets its data by accident
    return release_marked_as_crashing(snapshot, service) is None and _has_current_revision_succeeded(snapshot, service)


def _have_current_tasks_only_added_files(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether no task of the current revision has changed the data files that existed before it, as its node reports."""
    own = (task for task in snapshot.tasks.of_service(service.id) if task.revision_id == service.revision_id)
    return all(task.status.has_only_added for task in own if may_have_changed_data(task))


def _has_current_revision_succeeded(snapshot: Snapshot, service: types.Service) -> bool:
    status, tasks = service.update_status, list(snapshot.tasks.of_service(service.id))
    if status.state in (types.UPDATE_STATE_ROLLBACK_STARTED, types.UPDATE_STATE_ROLLBACK_COMPLETED):
        return True
    if is_rollback(service) and service.previous_revision_id and is_stuck_in_paused_update(snapshot, service):
        return False  # the rollback has failed, however well its revision once served
    ignores_failures = service.spec.update.failure_action == types.FAILURE_ACTION_CONTINUE
    if status.state == types.UPDATE_STATE_COMPLETED and not ignores_failures:
        return True
    own = [task for task in tasks if task.revision_id == service.revision_id]
    if status.state in (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_PAUSED):
        # If only ports changed, the revision had tasks before the update.
        began = seconds_of(status.started_at)
        own = [task for task in own if seconds_of(task.meta.created_at) < began and not task.HasField("verdict")]
    if any(_has_task_run_successfully(service, task) for task in own):
        return True
    if tasks and service.previous_revision_id:
        return False
    # Nothing better is known, so it counts unless it was held back or has failed.
    return not service.waiting and not any(map(exited_by_itself, own))


def _has_task_run_successfully(service: types.Service, task: types.Task) -> bool:
    if is_job(service.spec):
        return task.status.state == types.TASK_STATE_COMPLETE
    if exited_by_itself(task):
        return running_seconds(task) > monitor_period(service.spec.update)
    has_started = task.status.state == types.TASK_STATE_RUNNING or task.status.HasField("running_since")
    return has_started and not task.canary
