"""Measures the progress of a service after a change, up to its outcome. `services.verdicts` says what has failed.

A slot has converged if its task has the current spec and is healthy (for a job: completed). So has a slot whose task exited
with 0 and is not restarted, unless the service is a server, which should keep running (`expected_task_count`). A change has
converged when all slots have, no update is in progress, and the tasks have run for the monitor period. The monitor period
catches processes that fail soon after their start. A change does not wait for *vacant* slots, which do not serve and fit no
node (`disruption`). Its final message names the first such slot.

The managers decide this, so that clients need no copy of the rules for restarts.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from heapq import nsmallest
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import task_name
from swarm.network.listeners import STARTED_ALTHOUGH
from swarm.rules.restores import is_isolated
from swarm.specs.scheduling.modes import is_job
from swarm.specs.scheduling.schedules import next_firing, show_time
from swarm.text.advice import swarmctl
from swarm.v1.control_pb2 import (
    OUTCOME_CONVERGED,
    OUTCOME_FAILED,
    OUTCOME_PAUSED,
    OUTCOME_ROLLED_BACK,
    OUTCOME_UNSPECIFIED,
    Outcome,
)
from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    TASK_STATE_COMPLETE,
    TASK_STATE_NEW,
    TASK_STATE_PENDING,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    UPDATE_STATE_PAUSED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_ROLLBACK_PAUSED,
    UPDATE_STATE_ROLLBACK_STARTED,
    Service,
    Task,
    UpdateStatus,
)

from orchestrator.core.controllers.canaries import canary_as_service
from orchestrator.core.controllers.dependencies import describe_dependency_condition, unmet_dependency
from orchestrator.core.controllers.disruption import find_lasting_block, is_slot_vacant
from orchestrator.core.controllers.expected_tasks import expected_task_count
from orchestrator.core.controllers.modes import Mode, mode_of
from orchestrator.core.controllers.outages import is_job_task_lost_for_good
from orchestrator.core.controllers.overlaps import is_replacement_waiting_for_stop, is_update_waiting_for_stop
from orchestrator.core.controllers.pace import awaits_error_rate_check, monitor_period_ends_at
from orchestrator.core.controllers.runs import has_last_run_timed_out
from orchestrator.core.controllers.service_view import ServiceState, Slot
from orchestrator.core.controllers.stall_reason import (
    describe_pending_replacement,
    is_superseded_job_task,
    stall_reason,
)
from orchestrator.core.controllers.updates import update_failure_in_slots
from orchestrator.core.queries.closed_ports import has_route_to_closed_port
from orchestrator.core.queries.pods import main_service_of, pod_of
from orchestrator.core.queries.restarts import exited_by_itself, restart_at
from orchestrator.core.queries.stopping_tasks import describe_stop_deadline, is_slow_to_stop
from orchestrator.core.queries.update_status import IN_PROGRESS, has_completed_automatic_rollback, is_paused
from orchestrator.core.services import alert_watch
from orchestrator.core.services.site_watch import describe_site_watch
from orchestrator.core.services.update_defaults import is_urgent_rollback, monitor_period
from orchestrator.core.services.verdicts import why_service_cannot_start
from orchestrator.core.services.watching import WHY_WATCHED
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended, is_healthy, is_live, is_unplaceable, is_wanted
from orchestrator.core.store.task_table import slot_key

MAX_EXAMINED = 100  # slots with the newest troubled tasks; one reason is enough
MAX_PROBLEM = 300  # characters; short because lists show a problem for each service
_FAILED_UPDATES = {
    UPDATE_STATE_PAUSED: (OUTCOME_PAUSED, "the update of service {} is paused"),
    UPDATE_STATE_ROLLBACK_PAUSED: (OUTCOME_PAUSED, "the rollback of service {} is paused"),
    UPDATE_STATE_ROLLBACK_COMPLETED: (OUTCOME_ROLLED_BACK, "the update of service {} failed and was rolled back"),
}


class ServiceTaskCounts(NamedTuple):
    """Numbers of tasks of a service. `running` and `healthy` leave out tasks on nodes that are down."""

    desired: int
    running: int
    healthy: int
    completed: int = 0  # and not restarted; of a job: in its last run
    expected: int = 0  # see `expected_task_count`

    @property
    def left(self) -> int:
        """How many tasks the controllers try to keep running: the desired ones that have not completed."""
        return max(0, self.desired - self.completed)

    @property
    def abandoned(self) -> int:
        """How many tasks should be running although the controllers will not start them, as after an exit without a restart."""
        return max(0, self.expected - max(self.left, self.running))


class TaskCounter:
    """Counts the tasks of services in one snapshot. This is quick, because the store maintains the numbers."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._lost: Counter[tuple[str, str]] = Counter()  # (service id, running or healthy): on nodes that are down
        for node_id in snapshot.nodes.ids_in_state(NODE_STATE_DOWN):
            for task in filter(is_live, snapshot.tasks.on_node(node_id)):
                self._lost[task.service_id, "running"] += task.status.state == TASK_STATE_RUNNING
                self._lost[task.service_id, "healthy"] += is_healthy(task)

    def of(self, service: Service) -> ServiceTaskCounts:
        """Counts the service's desired, running, healthy and completed tasks, without those of its canary."""
        running, healthy = self._snapshot.tasks.count_running_and_healthy(service.id)
        canary = self.canary_tasks(service)
        running, healthy = running - len(canary), healthy - sum(map(is_healthy, canary))
        return ServiceTaskCounts(
            desired=0 if service.removing else mode_of(service).desired_task_count(self._snapshot, service),
            running=running - self._lost[service.id, "running"],
            healthy=healthy - self._lost[service.id, "healthy"],
            completed=mode_of(service).completed_task_count(self._snapshot, service),
            expected=expected_task_count(self._snapshot, service),
        )

    def canary_tasks(self, service: Service) -> list[Task]:
        """The running tasks of the service's canary, except on lost nodes. The other counts leave them out."""
        if not service.HasField("canary"):
            return []
        lost = set(self._snapshot.nodes.ids_in_state(NODE_STATE_DOWN))
        tasks = (task for task in self._snapshot.tasks.of_service(service.id) if task.canary and is_live(task))
        return [task for task in tasks if task.status.state == TASK_STATE_RUNNING and task.node_id not in lost]

    def problem(self, service: Service) -> str:
        """Says why one of the service's tasks does not run. Empty if no task reports a problem.

        The reason comes from the task's status, or from the status of a failed task that it replaces."""
        troubled = nsmallest(
            MAX_EXAMINED, self._snapshot.tasks.not_running_with_problems(service.id), key=_newest_first_sort_key
        )
        # A later run of a job supersedes the problems of earlier ones.
        keys = None if troubled and service.runs else set(map(slot_key, troubled))
        newest: dict[tuple[int, str], Task] = {}
        for task in sorted(
            (task for _, tasks in self._snapshot.tasks.slots(service.id, keys) for task in tasks),
            key=_newest_first_sort_key,
        ):
            place = (task.slot, "" if task.slot else task.node_id)
            current = newest.setdefault(place, task)
            if not is_wanted(current) or current.status.state == TASK_STATE_RUNNING:
                continue
            replaced = task is not current and current.consecutive_failures > 0
            if text := _problem_of_task(task) if task is current or replaced else "":
                return _shorten_problem(text)
        return ""


def _shorten_problem(problem: str) -> str:
    """Cuts a long problem after a whole clause if it can, because half of an advised command could do harm."""
    if len(problem) <= MAX_PROBLEM:
        return problem
    end = max(problem.rfind(mark, 0, MAX_PROBLEM) for mark in (". ", "; "))
    return problem[: end if end > 0 else MAX_PROBLEM]


def _newest_first_sort_key(task: Task) -> int:
    return -task.meta.created_index


def _problem_of_task(task: Task) -> str:
    """The task's error, or the reason why it waits for an address or a node."""
    waits = task.status.state in (TASK_STATE_NEW, TASK_STATE_PENDING)
    return task.status.error or (task.status.message if waits else "")


@dataclass
class RolloutProgress:
    """The progress of a service and the outcome of its last change.

    The newest task of each slot is in one of the lists. `arrived` has the tasks of the slots that have converged."""

    outcome: Outcome.ValueType = OUTCOME_UNSPECIFIED
    message: str = ""  # describes the outcome, or what blocks the service
    arrived: list[Task] = field(default_factory=list)
    failed: list[Task] = field(default_factory=list)  # failed and not restarted
    pending: list[Task] = field(default_factory=list)
    vacant: list[Task] = field(default_factory=list)  # not awaited; a sidecar has those of its main service
    stable_in: float | None = None  # seconds until the monitor period ends; None while tasks are pending
    stopping_task_id: str = ""  # of a task that takes long to stop, and that the change waits for
    unjudged: str = ""  # says that release conditions could not judge the change


def measure_rollout(snapshot: Snapshot, service: Service, before: UpdateStatus, now: float) -> RolloutProgress:
    """Measures the progress of a service and the outcome of its last change.

    `before` is the service's update status right after the change. `now` is the wall-clock time.

    A service and its sidecars fail together: one without an outcome yet fails if another of them has failed."""
    progress = _measure_service(snapshot, service, before, now)
    if not progress.outcome and (pod := pod_of(snapshot, service.id)) is not None:
        others = (
            _measure_service(snapshot, each, each.update_status, now) for each in pod.services if each.id != service.id
        )
        if (failed := next((each for each in others if each.outcome == OUTCOME_FAILED), None)) is not None:
            progress.outcome, progress.message = OUTCOME_FAILED, failed.message
    return progress


def _measure_service(snapshot: Snapshot, service: Service, before: UpdateStatus, now: float) -> RolloutProgress:
    progress = RolloutProgress()
    revision = snapshot.revisions.get(service.revision_id)
    if service.removing or revision is None:
        return progress
    state, mode = ServiceState(snapshot, service, revision, now), mode_of(service)
    all_slots = state.slots()
    slots = mode.awaited_slots(state, all_slots)
    if slots is None:
        return RolloutProgress(
            OUTCOME_CONVERGED, f"service {service.spec.name} {_describe_next_run(snapshot, service, now)}"
        )
    main = main_service_of(snapshot, service.id)
    in_rollback = before.state == UPDATE_STATE_ROLLBACK_STARTED
    if main is not None or any(is_unplaceable(slot.newest) for slot in slots):
        progress.vacant = _tasks_of_vacant_slots(snapshot, main or service, now, in_rollback=in_rollback)
        excused = {task.id for task in progress.vacant}
        slots = [slot for slot in slots if slot.newest.id not in excused]
    for slot in slots:
        _progress_list_for_slot(state, mode, slot, progress).append(slot.newest)
    desired, expected = mode.desired_task_count(snapshot, service), expected_task_count(snapshot, service)
    if service.stopped:
        progress.pending += [task for slot in all_slots for task in slot.leaving]
    elif expected > max(
        0, desired - mode.completed_task_count(snapshot, service)
    ):  # the completed tasks are still expected
        progress.failed += filter(is_ended, progress.arrived)
        progress.arrived = [task for task in progress.arrived if not is_ended(task)]
    done = 0 if main is None else mode.completed_task_count(snapshot, main)  # these pods have no sidecars any more
    lacks_node = not service.stopped and expected > desired
    if not progress.pending and len(slots) + done + len(progress.vacant) == desired and not lacks_node:
        monitored = (
            [] if is_urgent_rollback(service) or (in_rollback and service.update_status.hurries) else progress.arrived
        )
        progress.stable_in = max(
            _monitor_seconds_left(service, monitored, now), (state.crash_watch_ends_at or now) - now
        )
    if not service.HasField("canary") and service.update_status.alert_watch != before.alert_watch:
        progress.unjudged = alert_watch.why_alerts_were_not_checked(service)
    progress.outcome, progress.message = _outcome_and_message(state, slots, progress, before, now)
    if not progress.outcome and (
        old := _awaited_slowly_stopping_task(state, all_slots, lacks_slots=len(slots) < desired)
    ):
        progress.stopping_task_id = old.id
        progress.message = progress.message or _describe_wait_for_stopping_task(snapshot, old, now)
    return progress


def _awaited_slowly_stopping_task(state: ServiceState, slots: Sequence[Slot], *, lacks_slots: bool) -> Task | None:
    """A task that takes long to stop, and that the service's change is waiting for. None if there is none."""
    awaited = (
        task
        for slot in slots
        if slot.leaving and _change_waits_for_stopping_tasks(state, slot, lacks_slots)
        for task in slot.leaving
    )
    return next((task for task in awaited if is_slow_to_stop(state.snapshot, task, state.now)), None)


def _change_waits_for_stopping_tasks(state: ServiceState, slot: Slot, lacks_slots: bool) -> bool:
    """Whether the service waits for the slot's stopping tasks."""
    if not slot.current:
        return state.service.stopped or lacks_slots
    if slot.newest.desired_state == TASK_STATE_READY:
        return True
    is_due = state.is_outdated(slot.newest) and is_replacement_waiting_for_stop(state, slot)
    return state.service.update_status.state in IN_PROGRESS and (is_due or is_update_waiting_for_stop(state, slot))


def _describe_wait_for_stopping_task(snapshot: Snapshot, old: Task, now: float) -> str:
    name, node = task_name(old.service_name, old.slot, old.node_id), snapshot.nodes.name_of(old.node_id)
    deadline = describe_stop_deadline(snapshot, old, now)
    return f"waiting until the old task of {name} on {node} has finished its work ({deadline})"


def _outcome_and_message(
    state: ServiceState, slots: Sequence[Slot], progress: RolloutProgress, before: UpdateStatus, now: float
) -> tuple[Outcome.ValueType, str]:
    """The outcome of the rollout with its message. While there is no outcome, the message says what the rollout waits for."""
    waits = state.service.waiting and not state.service.stopped
    outcome, message = (
        _outcome_while_awaiting_dependency(state) if waits else _outcome_if_change_has_ended(state, progress, before)
    )
    if outcome != OUTCOME_UNSPECIFIED or message:
        return outcome, message
    if hold := "; ".join(find_lasting_block(state.snapshot, state.service, now) or ()):
        return outcome, hold
    if state.crash_watch_ends_at:
        return outcome, f"the new version {WHY_WATCHED}"
    reason = stall_reason(state.snapshot, state.service, now) or _describe_slot_with_two_tasks(state, slots)
    watched = describe_site_watch(state.service) or alert_watch.describe_alert_watch(state.snapshot, state.service)
    return outcome, reason or watched or _describe_global_service_without_node(state)


def _tasks_of_vacant_slots(snapshot: Snapshot, service: Service, now: float, *, in_rollback: bool) -> list[Task]:
    """The newest task of each vacant slot. Such a slot does not serve and fits no node, and the change does not wait for it.

    Empty for a job. Also empty if all slots are vacant, because then the change must wait for them."""
    state = ServiceState(snapshot, service, snapshot.revisions[service.revision_id], now)
    slots = mode_of(service).awaited_slots(state, state.slots()) or ()
    found = [slot.newest for slot in slots if is_slot_vacant(state, slot, in_rollback=in_rollback)]
    return found if len(found) < len(slots) and not is_job(service.spec) else []


def measure_canary(snapshot: Snapshot, service: Service, now: float) -> RolloutProgress:
    """The progress of a service's canary, the tasks that try out a new version beside the current one.

    The canary has converged when its tasks have passed the monitor period. If the service has alerts that can fail an update,
    the managers must also have checked those."""
    name, progress = service.spec.name, RolloutProgress()
    state = canary_as_service(ServiceState(snapshot, service, snapshot.revisions[service.revision_id], now))
    if state is None and has_completed_automatic_rollback(service):
        return RolloutProgress(
            OUTCOME_ROLLED_BACK, f"the canary of service {name} was rolled back: {service.update_status.reason}"
        )
    if state is None or service.removing:
        return RolloutProgress(
            OUTCOME_FAILED, f"the canary of service {name} no longer exists, because another command has ended it"
        )
    mode = mode_of(service)
    slots = mode.awaited_slots(state, state.slots()) or ()
    for slot in slots:
        _progress_list_for_slot(state, mode, slot, progress).append(slot.newest)
    if not progress.pending and len(slots) == mode.desired_task_count(snapshot, state.service):
        left = (
            monitor_period_ends_at(state.service, task) - now
            for task in progress.arrived
            if awaits_error_rate_check(state.service, task)
        )
        progress.stable_in = _monitor_seconds_left(service, progress.arrived, now) or min(1.0, max([0.0, *left]))
    if (
        failure := service.canary.failure
        or update_failure_in_slots(state, slots, len(slots))
        or alert_watch.alert_watch_of(service).verdict.failure
    ):
        if service.canary.failure:  # otherwise the next round applies the failure action
            progress.outcome, progress.message = OUTCOME_PAUSED, f"the canary of service {name} is paused: {failure}"
    elif failure := _failure_reason(state, progress):
        progress.outcome, progress.message = OUTCOME_FAILED, f"the canary of service {name} does not run: {failure}"
    elif progress.stable_in == 0 and alert_watch.alerts_that_can_fail_update(snapshot, service):
        progress.message = alert_watch.describe_alert_watch(snapshot, service)
    elif progress.stable_in == 0:
        remarks = filter(None, (f"the canary of service {name} runs", alert_watch.why_alerts_were_not_checked(service)))
        progress.outcome, progress.message = OUTCOME_CONVERGED, ": ".join(remarks)
    else:
        progress.message = stall_reason(snapshot, service, now)
    return progress


def _describe_slot_with_two_tasks(state: ServiceState, slots: Sequence[Slot]) -> str:
    """Says why an old and a new task exist side by side, for the first slot that has both. Empty if none has."""
    for slot in slots:
        remark = (
            describe_pending_replacement(state.snapshot, state.service, slot.tasks, state.now)
            if len(slot.tasks) > 1
            else ""
        )
        if remark:
            return f"{task_name(slot.newest.service_name, slot.newest.slot, slot.newest.node_id)} {remark}"
    return ""


def _describe_global_service_without_node(state: ServiceState) -> str:
    mode = mode_of(state.service)
    is_empty = mode.follows_nodes and not mode.desired_task_count(state.snapshot, state.service)
    return "it has no task, because no node can run it" if is_empty else ""


def _describe_next_run(snapshot: Snapshot, service: Service, now: float) -> str:
    if is_isolated(snapshot.cluster):
        return f"does not run on schedule while this restored swarm is isolated; to end that, run `{swarmctl('swarm resume')}`"
    schedule = service.spec.schedule
    at = next_firing(schedule.cron, schedule.time_zone, now)
    return (
        "will not run again, because no future time matches its schedule"
        if at is None
        else f"runs next at {show_time(at, schedule.time_zone)}"
    )


def _progress_list_for_slot(state: ServiceState, mode: Mode, slot: Slot, progress: RolloutProgress) -> list[Task]:
    """Decides whether the slot has converged, is pending or has failed, and returns the list of `progress` for that case."""
    newest = slot.newest
    if is_paused(state.service) and any(map(mode.has_reached_goal, slot.current)):
        return progress.arrived  # a paused update does not replace the task
    if slot.older or state.is_outdated(newest):
        return progress.pending
    if mode.has_reached_goal(newest):
        return progress.arrived
    if is_job_task_lost_for_good(state, slot):
        return progress.failed
    if not exited_by_itself(newest) or restart_at(newest, slot.tasks, state.restart_policy_of(newest)) is not None:
        return progress.pending
    return progress.arrived if newest.status.state == TASK_STATE_COMPLETE else progress.failed


def _monitor_seconds_left(service: Service, tasks: Sequence[Task], now: float) -> float:
    """Seconds until the monitor period ends. At most the whole period, even if the managers' clocks differ."""
    period = monitor_period(service.spec.update)
    ages = [now - seconds_of(task.status.recorded_at) for task in tasks if not is_ended(task)]
    return max((min(period, max(0.0, period - age)) for age in ages), default=0.0)


def _outcome_if_change_has_ended(
    state: ServiceState, progress: RolloutProgress, before: UpdateStatus
) -> tuple[Outcome.ValueType, str]:
    service = state.service
    name, status = service.spec.name, service.update_status
    was_rolling_back = before.state in (UPDATE_STATE_ROLLBACK_STARTED, UPDATE_STATE_ROLLBACK_PAUSED)
    requested = was_rolling_back and status.state == UPDATE_STATE_ROLLBACK_COMPLETED
    is_new = (status.state, status.started_at) != (before.state, before.started_at)
    if is_new and not requested and status.state in _FAILED_UPDATES:
        outcome, sentence = _FAILED_UPDATES[status.state]
        return outcome, ": ".join(filter(None, (sentence.format(name), service.update_status.reason or status.message)))
    if status.state in IN_PROGRESS:
        return OUTCOME_UNSPECIFIED, ""
    failure = _failure_reason(state, progress)
    if failure:
        return OUTCOME_FAILED, f"service {name} did not converge: {failure}"
    if progress.stable_in != 0:
        return OUTCOME_UNSPECIFIED, ""
    verb = "rolled back" if requested else "converged"
    if service.stopped:
        return OUTCOME_CONVERGED, f"service {name} is stopped"
    remark = (
        "its update is still paused"
        if is_paused(service)
        else describe_vacant_slot(progress.vacant)
        or _describe_ended_tasks(progress.arrived)
        or describe_closed_port(service, progress.arrived)
        or _describe_global_service_without_node(state)
    )
    remark = "; ".join(filter(None, (remark, progress.unjudged)))
    return OUTCOME_CONVERGED, f"service {name} {verb}" + (f": {remark}" if remark else "")


def _outcome_while_awaiting_dependency(state: ServiceState) -> tuple[Outcome.ValueType, str]:
    """The outcome and message for a service that waits for a dependency. The service fails if the dependency has
    failed."""
    missing = unmet_dependency(state.snapshot, state.service, state.now)
    other = None if missing is None else state.snapshot.services.by_name(missing.service)
    if missing is None or other is None:
        return OUTCOME_UNSPECIFIED, ""
    was_requested = (
        other.update_status.state == UPDATE_STATE_ROLLBACK_COMPLETED and not has_completed_automatic_rollback(other)
    )
    found = _measure_service(state.snapshot, other, other.update_status if was_requested else UpdateStatus(), state.now)
    if found.outcome in (OUTCOME_UNSPECIFIED, OUTCOME_CONVERGED):
        return OUTCOME_UNSPECIFIED, f"waiting until service {describe_dependency_condition(missing)}"
    return OUTCOME_FAILED, f"service {state.service.spec.name} waits for a dependency that has failed: {found.message}"


def _describe_ended_tasks(tasks: Sequence[Task]) -> str:
    """Says how many tasks have ended, for example `2 tasks completed successfully, 1 task running`. Empty if none ended."""
    completed = sum(map(is_ended, tasks))
    running = len(tasks) - completed
    if not completed:
        return ""
    return f"{_format_task_count(completed)} completed successfully" + (
        f", {_format_task_count(running)} running" if running else ""
    )


def describe_vacant_slot(tasks: Sequence[Task]) -> str:
    """Says why the first of these tasks does not run yet. They fit no node, so a change has finished without them.

    Empty if there are no tasks."""
    for task in tasks:
        return f"{task_name(task.service_name, task.slot, task.node_id)} does not run yet: {task.status.message}"
    return ""


def describe_closed_port(service: Service, tasks: Sequence[Task]) -> str:
    """Describes the first task that became RUNNING although the port of its route was closed. Empty if there is
    none."""
    for task in tasks:
        if has_route_to_closed_port(service, task):
            problem = task.status.route_problem or task.status.message.rpartition(STARTED_ALTHOUGH)[2]
            return f"when {task_name(task.service_name, task.slot, task.node_id)} started: {problem}"
    return ""


def _format_task_count(count: int) -> str:
    return f"{count} task" if count == 1 else f"{count} tasks"


def _failure_reason(state: ServiceState, progress: RolloutProgress) -> str:
    """Why the change has failed. Empty if it may still succeed."""
    if has_last_run_timed_out(state) and not state.service.stopped:
        return "its run exceeded the job's timeout and was stopped"
    pending = [
        task
        for task in progress.pending
        if not is_superseded_job_task(state.service, task)
        if not state.is_outdated(task)
        or (is_paused(state.service) and is_ended(task))  # otherwise the update replaces it
    ]
    return why_service_cannot_start(state.snapshot, state.service, pending, [] if progress.pending else progress.failed)
