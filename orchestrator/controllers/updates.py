"""Rolling updates of services.

The whole state of an update is in the store: in the service and its tasks. These terms describe a slot:

* *dirty*: its newest task has an old spec.
* *in flight*: it got a new task, and this task has not taken over yet or the update's delay has not passed. At most
  `parallelism` slots are in flight. With routes, a slot also stays in flight until its new task has a verdict (`judging`).
  Slots whose new task cannot be placed do not count, so that the others proceed.
* *failed*: a task of the new revision exited before it ran or within the monitor period, or the verdict on it is a failure.
  Or it has failed its readiness check for as long as its start timeout.

An update is complete when no slot is dirty or in flight and the last monitor period is over.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

from swarm.clock import seconds_of, timestamp
from swarm.names import task_name
from swarm.specs.health import start_timeout
from swarm.v1.types_pb2 import (
    FAILURE_ACTION_CONTINUE,
    FAILURE_ACTION_ROLLBACK,
    RESTART_CONDITION_ANY,
    RESTART_CONDITION_UNSPECIFIED,
    TASK_STATE_COMPLETE,
    TASK_STATE_RUNNING,
    UPDATE_STATE_COMPLETED,
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_ROLLBACK_PAUSED,
    UPDATE_STATE_ROLLBACK_STARTED,
    UPDATE_STATE_UNSPECIFIED,
    UPDATE_STATE_UPDATING,
    Service,
    ServiceRevision,
    Task,
    UpdateConfig,
    UpdateState,
    UpdateStatus,
)

from orchestrator.controllers.pace import awaits_verdict, outlived_at
from orchestrator.controllers.service_view import ServiceState, ServiceView, Slot
from orchestrator.controllers.slots import begin_update, policy_of
from orchestrator.images import trust
from orchestrator.services.restarts import exited_by_itself, restart_at, running_seconds
from orchestrator.services.rollbacks import restored_spec, stack_rollback_order
from orchestrator.services.update_defaults import config_of, failure_action, monitor_period, parallelism
from orchestrator.store import Change, Decision, Update, copy_of, earliest
from orchestrator.store.states import is_ended, is_healthy, is_unplaceable, is_unready
from orchestrator.store.task_table import SlotKey

MAX_UNPLACED = 100  # new tasks of a service that wait for placement; more would only repeat the reason
_IDLE = (UPDATE_STATE_UNSPECIFIED, UPDATE_STATE_COMPLETED, UPDATE_STATE_ROLLBACK_COMPLETED)
_ROLLING_BACK, _ROLLED_BACK = "rolling back", "rolled back"
_RUNNING = (UPDATE_STATE_UPDATING, UPDATE_STATE_ROLLBACK_STARTED)


@dataclass(frozen=True)
class UpdateDecision(Decision):
    """A decision that also names the slots that got a new task."""

    begun: frozenset[SlotKey] = frozenset()
    has_failed: bool = False


@dataclass
class _UpdateState:
    """The progress of an update."""

    dirty: list[Slot] = field(default_factory=list)
    in_flight: int = 0
    settling: list[float] = field(default_factory=list)  # when the delay of an updated slot ends
    watched: list[float] = field(default_factory=list)  # when the monitor period of an updated slot ends
    unfinished: int = 0  # slots whose new task does not run yet
    unplaced: int = 0  # slots whose new task lacks a node or an address
    failed: list[Task] = field(default_factory=list)  # one task of each failed slot


def reconcile_update(view: ServiceView, slots: Sequence[Slot]) -> UpdateDecision:
    """Begins, continues or ends the update of a service. `slots` are the slots that the service keeps."""
    state = view.service.update_status.state
    if state in _IDLE and not any(view.is_dirty(slot.newest) for slot in slots):
        return UpdateDecision()
    if state in _IDLE:
        started = _with_status(view, view.service, UPDATE_STATE_UPDATING, "update in progress")
        return _advance(view, started, slots, [Update(started)])
    if state in _RUNNING:
        return _advance(view, view.service, slots, [])
    return UpdateDecision()  # paused


def is_watched(view: ServiceView, slot: Slot) -> bool:
    """Whether an update is under way and waits for the slot or counts it as failed."""
    if view.service.update_status.state not in _RUNNING:
        return False
    found = _measure(view, view.service, config_of(view.service), [slot])
    return bool(found.in_flight or found.watched or found.unfinished or found.failed)


def _advance(view: ServiceView, service: Service, slots: Sequence[Slot], changes: list[Change]) -> UpdateDecision:
    now = timestamp(view.now)
    if seconds_of(now) < seconds_of(service.update_status.started_at):
        # The clock of the previous leader was ahead. Without this, new tasks would seem to be older than the update.
        service = copy_of(service)
        service.update_status.started_at.CopyFrom(now)
        changes = [*changes, Update(service)]
    config, total = config_of(service), len(slots) + len(view.idle)
    progress = _measure(view, service, config, slots)
    if what := _too_many(progress.failed, config, total):
        return UpdateDecision((Update(_act_on_failure(view, service, what, slots)),), has_failed=True)
    if progress.dirty:
        room = max(0, parallelism(config, total) - progress.in_flight) if progress.unplaced < MAX_UNPLACED else 0
        chosen = sorted(progress.dirty, key=lambda slot: (is_healthy(slot.newest), slot.key))[:room]
        for slot in chosen:
            order = config.order or view.default_order or stack_rollback_order(view.snapshot, service)
            changes += begin_update(view, slot, order)
        return UpdateDecision(tuple(changes), earliest(progress.settling), frozenset(slot.key for slot in chosen))
    if progress.unfinished or progress.in_flight or progress.watched:
        return UpdateDecision(tuple(changes), earliest([*progress.settling, *progress.watched]))
    if service.update_status.state != UPDATE_STATE_ROLLBACK_STARTED:
        return UpdateDecision((Update(_with_status(view, service, UPDATE_STATE_COMPLETED, "update completed")),))
    changed = copy_of(service)
    end_rollback(changed.update_status, view.now)
    return UpdateDecision((Update(changed),))


def end_rollback(status: UpdateStatus, now: float) -> None:
    """Marks a rollback as completed. The message still says why the update failed."""
    status.state = UPDATE_STATE_ROLLBACK_COMPLETED
    status.message = status.message.replace(_ROLLING_BACK, _ROLLED_BACK, 1)
    status.completed_at.CopyFrom(timestamp(now))


def _measure(view: ServiceState, service: Service, config: UpdateConfig, slots: Sequence[Slot]) -> _UpdateState:
    progress = _UpdateState()
    began = seconds_of(service.update_status.started_at)
    monitor = monitor_period(config)
    delay = seconds_of(config.delay)
    for slot in slots:
        failure = _failure(view, slot, began, monitor)
        if failure is not None:
            progress.failed.append(failure)
        newest = slot.newest
        if view.is_dirty(newest):
            if any(not view.is_dirty(task) for task in slot.older):
                progress.unfinished += 1  # the update was reverted, and the newest task is being stopped
            else:
                progress.dirty.append(slot)
            continue
        if newest.meta.version and seconds_of(newest.meta.created_at) < began and not slot.older:
            continue  # this update did not change the slot
        if is_ended(newest):
            if restart_at(newest, slot.tasks, policy_of(view, newest)) is not None and failure is None:
                progress.unfinished += 1
            continue
        if newest.status.state == TASK_STATE_RUNNING and newest.desired_state == TASK_STATE_RUNNING:
            _count_running(view, service, slot, delay, progress)
        elif failure is None:  # the update does not wait for failed slots
            progress.unfinished += 1
            progress.unplaced += is_unplaceable(newest)
            progress.in_flight += _was_updated(view, slot) and not is_unplaceable(newest)
    return progress


def _count_running(view: ServiceState, service: Service, slot: Slot, delay: float, progress: _UpdateState) -> None:
    newest = slot.newest
    if is_unready(newest):
        if (until := _unready_until(view, newest)) > view.now:
            progress.in_flight += 1
            progress.settling += [until] if until < inf else []
        return
    ran_since = seconds_of(newest.status.recorded_at)
    watched_until = outlived_at(service, newest)
    settled_at = max(ran_since + delay, watched_until if awaits_verdict(service, newest) else 0.0)
    if slot.older or slot.leaving or settled_at > view.now:
        progress.in_flight += 1
        progress.settling += [settled_at] if settled_at > view.now else []
    if watched_until > view.now:
        progress.watched.append(watched_until)


def _was_updated(view: ServiceState, slot: Slot) -> bool:
    """Whether the slot had a task with an old spec. It had none if scaling has just added it."""
    return any(task.id != slot.newest.id and view.is_dirty(task) for task in slot.tasks)


def _failure(view: ServiceState, slot: Slot, began: float, monitor: float) -> Task | None:
    """A task of this slot and the new revision that failed during the update, or None."""
    for task in reversed(slot.tasks):
        if task.revision_id != view.revision.id or seconds_of(task.meta.created_at) < began:
            continue
        if task.verdict.failure or (is_unready(task) and _unready_until(view, task) <= view.now):
            return task
        if exited_by_itself(task) and running_seconds(task) <= monitor:
            meant_to_end = task.status.state == TASK_STATE_COMPLETE and policy_of(view, task).condition not in (
                RESTART_CONDITION_UNSPECIFIED,
                RESTART_CONDITION_ANY,
            )
            if not meant_to_end:
                return task
    return None


def _unready_until(view: ServiceState, task: Task) -> float:
    """When an update stops waiting for a new task to become ready again."""
    return seconds_of(task.meta.updated_at) + (start_timeout(view.revision.spec) or inf)


def failures(view: ServiceState, slots: Sequence[Slot], total: int) -> str:
    """What has failed in these slots, if the failure action applies to an update of `total` slots. Empty otherwise."""
    config = config_of(view.service)
    return _too_many(_measure(view, view.service, config, slots).failed, config, total)


def _too_many(failed: Sequence[Task], config: UpdateConfig, slots: int) -> str:
    is_tolerated = not failed or len(failed) / max(1, slots) <= config.max_failure_ratio
    if is_tolerated or config.failure_action == FAILURE_ACTION_CONTINUE:
        return ""
    task = failed[0]
    why = task.verdict.failure or task.status.error or (task.status.message if is_unready(task) else "")
    why = why or f"it ended with exit code {task.status.container.exit_code}"
    count = f"{len(failed)} failed, first " if len(failed) > 1 else ""
    return f"{count}{task_name(task.service_name, task.slot, task.node_id)}: {why}"


def _act_on_failure(view: ServiceView, service: Service, what: str, slots: Sequence[Slot]) -> Service:
    """The changed service after too many failures: paused or rolling back."""
    if service.update_status.state == UPDATE_STATE_ROLLBACK_STARTED:
        return _with_status(view, service, UPDATE_STATE_ROLLBACK_PAUSED, f"rollback paused: {what}")
    if failure_action(view.snapshot, service.spec) == FAILURE_ACTION_ROLLBACK:
        previous, why_not = _rollback_target(view, service, slots)
        if previous is not None:
            back = _with_status(view, service, UPDATE_STATE_ROLLBACK_STARTED, f"{_ROLLING_BACK}: {what}")
            restored, problem = restored_spec(view.snapshot, service, previous)
            back.spec.CopyFrom(restored)
            if problem:
                back.update_status.message += f"; it keeps its routes, because {problem}"
            back.revision_id, back.previous_revision_id = previous.id, ""  # never roll back to the failed revision
            return back
        what += f"; not rolled back, because {why_not}"
    return _with_status(view, service, UPDATE_STATE_PAUSED, f"update paused: {what}")


def _rollback_target(view: ServiceView, service: Service, slots: Sequence[Slot]) -> tuple[ServiceRevision | None, str]:
    """The revision to roll back to, or None and the reason why there is none."""
    previous = view.snapshot.revisions.get(service.previous_revision_id)
    if not _found_another_spec(view, service, slots):
        return None, "only ports changed"
    if previous is None:
        return None, "no earlier revision has served"
    gone = view.snapshot.missing(previous.spec.task)
    if gone:
        return None, f"{gone} of the previous version was removed"
    for _, rule, _ in trust.violations(view.snapshot, trust.added_to(service, previous.spec.task)):
        if not rule.warn:
            return None, f'the previous image violates the trust rule "{rule.name}"'
    return previous, ""


def _found_another_spec(view: ServiceView, service: Service, slots: Sequence[Slot]) -> bool:
    """Whether the tasks from before the update had another spec.

    If only ports changed, they had the same one. Then the previous revision belongs to an earlier update, and a rollback to it
    would be wrong."""
    began = seconds_of(service.update_status.started_at)
    for slot in (*slots, *view.slots(view.idle)):
        found = [task for task in slot.tasks if seconds_of(task.meta.created_at) < began]
        if found and view.spec_is_old(found[-1].revision_id):
            return True
    return False


def _with_status(view: ServiceView, service: Service, state: UpdateState.ValueType, message: str) -> Service:
    changed = copy_of(service)
    status = changed.update_status
    if state in _RUNNING:
        status.started_at.CopyFrom(timestamp(view.now))
        status.ClearField("completed_at")
    else:
        status.completed_at.CopyFrom(timestamp(view.now))
    status.state, status.message = state, message
    return changed
