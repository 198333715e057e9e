"""Rolling updates of services.

The whole state of an update is in the store: in the service and its tasks. These terms describe a slot:

* *outdated*: its newest task has an old spec.
* *in flight*: it got a new task, and this task has not taken over yet or the update's delay has not passed. At most
  `parallelism` slots are in flight. With routes, a slot also stays in flight until its new task's rate of 5xx responses has
  been checked (`judging`). A slot whose new task cannot be placed is not in flight, so other slots are updated meanwhile,
  within the limits of the module `disruption`.
* *failed*: its new task has crashed or failed a check (`services.verdicts`).
* *vacant*: it does not serve, and its new task fits no node (`disruption`).

An update is complete when no slot is outdated or in flight and the last monitor period is over. It does not wait for the delay
after its last slot. A rollback is complete even if some slots are vacant, but not if all are.

If tasks have neither a port nor a health check, the first new task is monitored for longer (`services.watching`).
Meanwhile only unhealthy slots get new tasks.

An update also fails if the domains of its stack answer with 5xx errors (`site_judging`), or if an alert with
`fails_release` fires (`alert_judging`). Several services may form one *quorum*, a group of tasks that needs a majority to
work, as in etcd. If the update of one of them fails, so do the others that still have tasks to replace.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

from swarm.basics.clock import seconds_of, timestamp
from swarm.v1.types_pb2 import (
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    UPDATE_STATE_COMPLETED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_ROLLBACK_PAUSED,
    UPDATE_STATE_ROLLBACK_STARTED,
    UPDATE_STATE_UNSPECIFIED,
    UPDATE_STATE_UPDATING,
    Service,
    Task,
    UpdateConfig,
)

from orchestrator.core.controllers.disruption import has_serving_task, is_slot_vacant, serves_on_live_node
from orchestrator.core.controllers.majority import update_failure_in_quorum
from orchestrator.core.controllers.modes.global_mode import may_keep_old_global_tasks, nodes_keeping_old_tasks
from orchestrator.core.controllers.overlaps import current_update_order, is_update_waiting_for_stop
from orchestrator.core.controllers.pace import VERDICT_TIMEOUT, awaits_error_rate_check, monitor_period_ends_at
from orchestrator.core.controllers.pods.updates import apply_failure_action_to_pod, failed_task_in_pod
from orchestrator.core.controllers.service_view import ServiceState, ServiceView, Slot
from orchestrator.core.controllers.slots import begin_slot_update
from orchestrator.core.queries.isolated_nodes import is_from_original_swarm
from orchestrator.core.queries.quorums import forms_quorum, majority_of
from orchestrator.core.queries.restarts import restart_at
from orchestrator.core.queries.update_status import IN_PROGRESS, is_rollback, mark_update_completed, set_update_status
from orchestrator.core.services.alert_watch import start_or_time_out_alert_watch
from orchestrator.core.services.failure_actions import undo_only_first_edit
from orchestrator.core.services.site_watch import (
    MAX_EXTENSION,
    last_old_task_stopped_at,
    site_watch_of,
    unextended_site_watch_ends_at,
)
from orchestrator.core.services.update_defaults import active_update_config, max_slots_updating_at_once
from orchestrator.core.services.verdicts import (
    is_retried_after_transient_failure,
    is_stuck_in_paused_update,
    readiness_deadline,
    why_update_failed,
)
from orchestrator.core.store import Change, Decision, Update, copy_of, earliest
from orchestrator.core.store.states import (
    has_lost_readiness,
    is_ended,
    is_healthy,
    is_live,
    is_stuck,
    is_unplaceable,
    is_wanted,
    waits_for_predecessors_address,
)
from orchestrator.core.store.task_table import SlotKey

MAX_UNPLACED = 100  # new tasks of a service that wait for placement; more would only repeat the reason
_IDLE = (UPDATE_STATE_UNSPECIFIED, UPDATE_STATE_COMPLETED, UPDATE_STATE_ROLLBACK_COMPLETED)


@dataclass(frozen=True)
class UpdateDecision(Decision):
    """The changes of one round of an update, the slots that got a new task, and whether the update has just failed."""

    begun: frozenset[SlotKey] = frozenset()
    has_failed: bool = False


@dataclass
class _UpdateProgress:
    """The progress of an update."""

    outdated: list[Slot] = field(default_factory=list)
    in_flight: int = 0
    delayed: int = 0  # slots in flight that only wait for the update's delay
    prepared: int = 0  # slots in flight whose new task waits for the old one to stop
    settling: list[float] = field(default_factory=list)  # when the delay of an updated slot ends
    watched: list[float] = field(default_factory=list)  # when the monitor period of an updated slot ends
    unfinished: int = 0  # slots whose new task does not run yet
    unplaced: int = 0  # slots whose new task lacks a node or an address
    vacant: int = 0  # those of them that have no serving task either
    failed: list[Task] = field(default_factory=list)  # one task of each failed slot


def reconcile_update(view: ServiceView, slots: Sequence[Slot]) -> UpdateDecision:
    """Begins, continues or ends the update of a service. `slots` are the slots that the service keeps."""
    state = view.service.update_status.state
    if (
        state in _IDLE
        and not any(view.is_outdated(slot.newest) for slot in slots)
        and not _may_new_spec_exclude_nodes(view)
    ):
        return UpdateDecision()
    if state in _IDLE:
        started = copy_of(view.service)
        set_update_status(started, UPDATE_STATE_UPDATING, view.now)
        return _advance_update(view, started, slots, [Update(started)])
    if state in IN_PROGRESS:
        return _advance_update(view, view.service, slots, [])
    return _resume_paused_rollback_if_tasks_work(view) if state == UPDATE_STATE_ROLLBACK_PAUSED else UpdateDecision()


def _resume_paused_rollback_if_tasks_work(view: ServiceView) -> UpdateDecision:
    """Resumes a paused rollback once all tasks have the restored spec and have worked for the monitor period."""
    service = view.service
    tasks = list(filter(is_wanted, view.snapshot.tasks.of_service(service.id)))
    if not tasks or is_stuck_in_paused_update(view.snapshot, service) or any(map(view.is_outdated, tasks)):
        return UpdateDecision()
    if (proven_at := max(monitor_period_ends_at(service, task) for task in tasks)) > view.now:
        return UpdateDecision(wake_at=proven_at)
    resumed = copy_of(service)
    set_update_status(resumed, UPDATE_STATE_ROLLBACK_STARTED, view.now, cause=service.update_status.cause)
    return UpdateDecision((Update(resumed),))


def _may_new_spec_exclude_nodes(view: ServiceView) -> bool:
    """Whether a global service has a new spec, which may exclude nodes where its old tasks still run.

    Such a change must start an update, even if it replaces no task. An old task on an excluded node keeps running only
    during an update (`nodes_keeping_old_tasks`). If the node is excluded later, by a change of its labels, the task
    stops."""
    service = view.service
    if service.update_status.state or view.revision.number == 1 or not may_keep_old_global_tasks(service):
        return False
    return any(
        is_live(task) and view.is_revision_outdated(task.revision_id)
        for task in view.snapshot.tasks.of_service(service.id)
    )


def is_slot_tracked_by_update(view: ServiceView, slot: Slot) -> bool:
    """Whether an update is under way, and is either waiting for the slot or has seen it fail."""
    if view.service.update_status.state not in IN_PROGRESS:
        return False
    found = _measure_update(view, view.service, active_update_config(view.service), [slot])
    return bool(found.in_flight or found.watched or found.unfinished or found.failed)


def _advance_update(
    view: ServiceView, service: Service, slots: Sequence[Slot], changes: list[Change]
) -> UpdateDecision:
    now = timestamp(view.now)
    if seconds_of(now) < seconds_of(service.update_status.started_at):
        # The clock of the previous leader was ahead. Without this, new tasks would seem to be older than the update.
        service = copy_of(service)
        service.update_status.started_at.CopyFrom(now)
        changes = [*changes, Update(service)]
    config, total = active_update_config(service), len(slots) + len(view.idle)
    progress = _measure_update(view, service, config, slots)
    watch = site_watch_of(service)
    reason = why_update_failed(service, progress.failed, total) or (watch.verdict.failure if watch else "")
    reason = reason or service.update_status.alert_watch.verdict.failure
    if not reason and (progress.outdated or progress.prepared):
        reason = update_failure_in_quorum(view, service)
    if reason and not is_rollback(service) and is_from_original_swarm(view.snapshot, view.revision.meta):
        return UpdateDecision(tuple(changes))  # it waits for `swarm resume`
    if reason:
        has_old_spec = _did_old_tasks_have_another_spec(view, service, slots)
        failed = apply_failure_action_to_pod(view, service, reason, has_old_spec=has_old_spec)
        partial = (
            [] if view.sidecars else undo_only_first_edit(view.snapshot, service, failed[0], view.now, view.new_id)
        )
        return UpdateDecision(tuple(partial or map(Update, failed)), has_failed=True)
    wake_at = earliest([*progress.settling, view.crash_watch_ends_at])
    if progress.outdated:
        due = [slot for slot in progress.outdated if view.crash_watch_ends_at is None or not is_healthy(slot.newest)]
        chosen = _slots_to_update_now(
            view,
            _replaceable_slots_in_update_order(view, slots, due),
            progress,
            max_slots_updating_at_once(service, total),
        )
        if forms_quorum(view.snapshot, service):
            chosen = max(chosen, _slots_to_repair_for_majority(view, slots, due), key=len)
        for slot in chosen:
            changes += begin_slot_update(view, slot, current_update_order(view))
        return UpdateDecision(tuple(changes), wake_at, frozenset(slot.key for slot in chosen))
    excused = progress.vacant if progress.vacant < total else 0
    is_under_way = progress.unfinished > excused or progress.in_flight > progress.delayed
    if is_under_way or progress.watched or view.crash_watch_ends_at or nodes_keeping_old_tasks(view.snapshot, service):
        return UpdateDecision(tuple(changes), earliest([wake_at, *progress.watched]))
    return _complete_update_after_final_checks(view, service, changes)


def _complete_update_after_final_checks(view: ServiceView, service: Service, changes: list[Change]) -> UpdateDecision:
    """Completes an update that has replaced all tasks, unless it must still wait for the checks of 5xx rates and alerts."""
    changed = copy_of(service)
    deadline = earliest(
        [
            _advance_stack_error_rate_check(view, changed),
            start_or_time_out_alert_watch(view.snapshot, changed, view.now),
        ]
    )
    if deadline is None:
        mark_update_completed(changed, view.now)
    return UpdateDecision(tuple(changes) if changed == service else (Update(changed),), deadline)


def _advance_stack_error_rate_check(view: ServiceView, service: Service) -> float | None:
    """Advances the check of the stack's 5xx rates after an update. It changes `service`, which must be a copy.

    Returns the wall-clock time until which to wait for the verdict, or None if the wait is over."""
    watch = site_watch_of(service)
    if watch is None or watch.HasField("verdict"):
        return None
    if not watch.HasField("old_stopped_at"):
        watch.old_stopped_at.CopyFrom(timestamp(last_old_task_stopped_at(view.snapshot, service, view.now)))
    deadline = unextended_site_watch_ends_at(service) + MAX_EXTENSION + VERDICT_TIMEOUT
    return deadline if deadline > view.now else None


def _slots_to_update_now(view: ServiceView, candidates: list[Slot], progress: _UpdateProgress, most: int) -> list[Slot]:
    """The candidate slots whose update begins now, so that at most `most` slots are being updated.

    To repair broken slots, that limit rises by one for each new task that waits in the state READY for an old task to stop.
    Those old tasks may have to keep serving until the broken slots are repaired."""
    room = most - progress.in_flight
    if progress.unplaced >= MAX_UNPLACED:
        return []
    if room > 0:
        return candidates[:room]
    broken = [slot for slot in candidates if is_stuck(slot.newest) and not has_serving_task(view, slot)]
    return broken[: max(0, room + progress.prepared)]


def _slots_to_repair_for_majority(view: ServiceView, slots: Sequence[Slot], outdated: Sequence[Slot]) -> list[Slot]:
    """The broken members of a quorum that must be repaired to regain a majority.

    They are updated together, because one alone may never become healthy."""
    broken = [slot for slot in outdated if not has_serving_task(view, slot)]
    return broken[: max(0, majority_of(len(slots)) - (len(slots) - len(broken)))]


def _replaceable_slots_in_update_order(
    view: ServiceView, slots: Sequence[Slot], outdated: Sequence[Slot]
) -> list[Slot]:
    """The outdated slots, in the order in which to update them.

    Slots that do not work come first. A service that starts its replicas in order replaces a healthy slot only while all
    others are healthy. A rollback does not wait for slots that fit no node."""
    if not view.service.spec.ordered:
        return sorted(outdated, key=lambda slot: (is_healthy(slot.newest), slot.key))
    highest_first = sorted(outdated, key=lambda slot: -slot.newest.slot)
    if all(
        is_healthy(slot.newest) or (view.is_rolling_back and is_slot_vacant(view, slot, in_rollback=True))
        for slot in slots
    ):
        return highest_first
    return [slot for slot in highest_first if not is_healthy(slot.newest)]


def _measure_update(
    view: ServiceState, service: Service, config: UpdateConfig, slots: Sequence[Slot]
) -> _UpdateProgress:
    progress = _UpdateProgress()
    began = seconds_of(service.update_status.started_at)
    delay = seconds_of(config.delay)
    for slot in slots:
        failure = failed_task_in_pod(view, service, slot)
        if failure is not None:
            progress.failed.append(failure)
        newest = slot.newest
        if view.is_outdated(newest):
            if any(not view.is_outdated(task) for task in slot.older):
                progress.unfinished += 1  # the update was reverted, and the newest task is being stopped
            else:
                progress.outdated.append(slot)
            continue
        if newest.meta.version and seconds_of(newest.meta.created_at) < began and not slot.older:
            continue  # this update did not change the slot
        if is_ended(newest):
            if restart_at(newest, slot.tasks, view.restart_policy_of(newest)) is not None and failure is None:
                progress.unfinished += 1
                progress.in_flight += _had_outdated_task(view, slot) and is_retried_after_transient_failure(
                    service, newest, slot.tasks
                )
            continue
        if newest.status.state == TASK_STATE_RUNNING and newest.desired_state == TASK_STATE_RUNNING:
            _add_running_slot_to_progress(view, service, slot, delay, progress)
        elif failure is None:  # the update does not wait for failed slots
            progress.unfinished += 1
            progress.unplaced += is_unplaceable(newest)
            progress.vacant += is_slot_vacant(view, slot, in_rollback=view.is_rolling_back)
            is_prepared = (
                newest.status.state == newest.desired_state == TASK_STATE_READY
                or waits_for_predecessors_address(newest)
            )
            progress.prepared += is_prepared and any(serves_on_live_node(view, task) for task in slot.older)
            progress.in_flight += _had_outdated_task(view, slot) and not is_unplaceable(newest)
    return progress


def _add_running_slot_to_progress(
    view: ServiceState, service: Service, slot: Slot, delay: float, progress: _UpdateProgress
) -> None:
    newest = slot.newest
    if has_lost_readiness(newest):
        if (until := readiness_deadline(service, newest)) > view.now:
            progress.in_flight += 1
            progress.settling += [until] if until < inf else []
        return
    ran_since = seconds_of(newest.status.recorded_at)
    watched_until = monitor_period_ends_at(service, newest)
    settled_at = max(ran_since + delay, watched_until if awaits_error_rate_check(service, newest) else 0.0)
    has_old_task = bool(slot.older) or is_update_waiting_for_stop(view, slot)
    if has_old_task or settled_at > view.now:
        progress.in_flight += 1
        progress.delayed += not has_old_task and watched_until <= view.now
        progress.settling += [settled_at] if settled_at > view.now else []
    if watched_until > view.now:
        progress.watched.append(watched_until)


def _had_outdated_task(view: ServiceState, slot: Slot) -> bool:
    """Whether the slot had a task with an old spec. It had none if scaling has just added it."""
    return any(task.id != slot.newest.id and view.is_outdated(task) for task in slot.tasks)


def update_failure_in_slots(view: ServiceState, slots: Sequence[Slot], total: int) -> str:
    """Describes the failed tasks in these slots, if they are enough to fail an update of `total` slots. Empty
    otherwise."""
    return why_update_failed(
        view.service, _measure_update(view, view.service, active_update_config(view.service), slots).failed, total
    )


def _did_old_tasks_have_another_spec(view: ServiceView, service: Service, slots: Sequence[Slot]) -> bool:
    """Whether some slot had an outdated spec when the update began. False if the update changed only the ports."""
    began = seconds_of(service.update_status.started_at)
    for slot in (*slots, *view.slots(view.idle)):
        found = [task for task in slot.tasks if seconds_of(task.meta.created_at) < began]
        if found and view.is_revision_outdated(found[-1].revision_id):
            return True
    return False
