"""Explains why a service is stalled: what keeps its newest tasks from running.

Pure. The same sentences appear in the progress output of commands, in `service ps`, in `status` and in alerts. A step of a
task's start that is usually quick is reported only after `SLOW` seconds.
"""

from collections.abc import Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import task_name
from swarm.rules.task_causes import cause_of
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.v1.types_pb2 import (
    HEALTH_STATE_STARTING,
    HEALTH_STATE_UNHEALTHY,
    TASK_CAUSE_JUST_STARTED,
    TASK_CAUSE_NOT_READY,
    TASK_CAUSE_OPENING_PORTS,
    TASK_CAUSE_PREPARED,
    TASK_LEASE_REVOKED,
    TASK_STATE_ASSIGNED,
    TASK_STATE_PENDING,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    Service,
    Task,
)

from orchestrator.core.controllers.modes.global_mode import nodes_keeping_old_tasks
from orchestrator.core.queries.singletons import oldest_task_blocking_lease
from orchestrator.core.queries.stopping_tasks import describe_stop_deadline, is_slow_to_stop, is_still_stopping
from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.services.update_defaults import seconds_before_replacing
from orchestrator.core.services.watching import WATCH_PERIOD, longer_monitoring_ends_at
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended, is_wanted
from orchestrator.core.store.task_table import slot_key

SLOW = 5.0  # seconds in one step


def stall_reason(snapshot: Snapshot, service: Service, now: float) -> str:
    """Why the service does not get the tasks that it should have, for example `web.2: no suitable node: …`.

    Names the first such task. Empty if the service makes progress, or is not expected to: the service is stopped, or its update
    is paused. `now` is the wall-clock time."""
    if service.removing or service.stopped or is_paused(service):
        return ""
    for _, tasks in sorted(snapshot.tasks.slots(service.id), key=lambda slot: (slot[1][0].slot, slot[1][0].node_id)):
        newest = next((task for task in reversed(tasks) if is_wanted(task)), None)
        reason = (
            ""
            if newest is None or is_superseded_job_task(service, newest)
            else _why_not_running(snapshot, newest, tasks, now)
        )
        if newest is not None and reason:
            return f"{task_name(newest.service_name, newest.slot, newest.node_id)}: {reason}"
    return (
        "no node can run its new version, so the old tasks continue; check its placement constraints"
        if nodes_keeping_old_tasks(snapshot, service)
        else ""
    )


def is_superseded_job_task(service: Service, task: Task) -> bool:
    """Whether a job's task has exited, and a later run or a change of the job has superseded it."""
    if not service.runs or not is_ended(task):
        return False
    last = service.runs[-1]
    return task.run != last.number or (last.HasField("ended_at") and task.revision_id != service.revision_id)


def task_stall_reason(snapshot: Snapshot, task: Task, now: float) -> str:
    """What keeps a task from running, from replacing the old one, or from stopping. Empty if nothing does.

    `now` is the wall-clock time."""
    if not is_wanted(task):
        is_long = is_slow_to_stop(snapshot, task, now)
        return f"is finishing its work ({describe_stop_deadline(snapshot, task, now)})" if is_long else ""
    slot = snapshot.tasks.in_slot(task.service_id, slot_key(task))
    if len(slot) == 1 and not task.stop_first_reason:  # the quick path for nearly all slots
        return _why_not_running(snapshot, task, slot, now)
    service = snapshot.services.get(task.service_id)
    is_newest = task.id == next((other.id for other in reversed(slot) if is_wanted(other)), "")
    remark = describe_pending_replacement(snapshot, service, slot, now) if service is not None and is_newest else ""
    return _why_not_running(snapshot, task, slot, now) or remark


def describe_pending_replacement(snapshot: Snapshot, service: Service, tasks: Sequence[Task], now: float) -> str:
    """Says that a slot's new task waits for the old one to stop, or how long it must run before it replaces the old one.

    Empty if neither applies. `tasks` are those of the slot, oldest first."""
    current = [task for task in tasks if is_wanted(task) and not is_ended(task)]
    new, old = current[-1] if current else None, current[0] if len(current) > 1 else None
    if new is not None and new.stop_first_reason and new.status.state < TASK_STATE_RUNNING:
        return f"starts after the old task has stopped: {new.stop_first_reason}"
    if old is None or new is None or new.desired_state != TASK_STATE_RUNNING or new.status.state != TASK_STATE_RUNNING:
        return ""
    period = WATCH_PERIOD if longer_monitoring_ends_at(snapshot, service, now) else seconds_before_replacing(service)
    return f"runs, and replaces the old task after {period:g} s" if period else ""


def _why_not_running(snapshot: Snapshot, task: Task, slot: Sequence[Task], now: float) -> str:
    status, state = task.status, task.status.state
    if not is_wanted(task):
        return ""
    if status.error or is_ended(task):
        return status.error
    if state <= TASK_STATE_PENDING or _is_unready_and_worth_reporting(task, now):
        return status.message.removeprefix("running; ")
    if state == TASK_STATE_RUNNING and (not task.consecutive_failures or _is_current_step_slow(task, now)):
        return ""
    is_held = task.desired_state == state == TASK_STATE_READY and any(
        is_slow_to_stop(snapshot, each, now) for each in slot
    )
    if task.consecutive_failures and not is_held:
        return next((other.status.error for other in reversed(slot) if other.id != task.id and other.status.error), "")
    return _describe_lease_wait(snapshot, task) or (
        _describe_slow_step(snapshot, task, slot, now) if _is_current_step_slow(task, now) else ""
    )


def _is_unready_and_worth_reporting(task: Task, now: float) -> bool:
    """Whether a task has stopped being ready, or has waited for a port or a check for longer than a quick start takes."""
    is_unready = cause_of(task.status) in (TASK_CAUSE_NOT_READY, TASK_CAUSE_OPENING_PORTS)
    return is_unready and (task.status.health == HEALTH_STATE_UNHEALTHY or _is_current_step_slow(task, now))


def _describe_lease_wait(snapshot: Snapshot, ready: Task) -> str:
    """Why a task in the state READY cannot start: an old task's lease, its permission to run, has not ended yet.

    Empty if there is no such task, or if the wait is only for the normal stop of its own predecessor."""
    old = (
        oldest_task_blocking_lease(snapshot, ready) if ready.lease and ready.status.state == TASK_STATE_READY else None
    )
    if old is None:
        return ""
    node = snapshot.nodes.name_of(old.node_id) if old.node_id in snapshot.nodes else "a removed node"
    role = "writes to shared storage" if ready.is_sole_writer else "is a singleton"
    if old.lease == TASK_LEASE_REVOKED:
        return f"{role}, and waits up to {TAKEOVER_DELAY:.0f} s until the lease of its old task on {node} has expired"
    if (old.service_id, old.run) == (ready.service_id, ready.run):
        return ""
    owner = "an earlier run of the job" if old.service_id == ready.service_id else "the removed service"
    return f"{role}, and waits for the task of {owner} to stop"


def _is_current_step_slow(task: Task, now: float) -> bool:
    return now - seconds_of(task.status.recorded_at) >= SLOW


def _describe_slow_step(snapshot: Snapshot, task: Task, slot: Sequence[Task], now: float) -> str:
    status = task.status
    if status.state == TASK_STATE_ASSIGNED:
        return f"node {snapshot.nodes.name_of(task.node_id)} has not accepted it yet"
    if cause_of(status) == TASK_CAUSE_PREPARED:
        return _describe_wait_for_old_task(snapshot, task, slot, now)
    if status.health == HEALTH_STATE_UNHEALTHY:
        return "it has failed, and is being stopped"
    if status.health == HEALTH_STATE_STARTING and cause_of(status) != TASK_CAUSE_JUST_STARTED:
        return "waiting for its health check to pass"
    return f"still {status.message or 'preparing'}"


def _describe_wait_for_old_task(snapshot: Snapshot, ready: Task, slot: Sequence[Task], now: float) -> str:
    """Says which old task keeps a task in the state READY from starting. Empty if none does."""
    for other in slot:
        if other.id != ready.id and other.node_id and not is_ended(other):
            state = "to stop" if not is_wanted(other) else "to stop, which has not been requested yet"
            if is_still_stopping(snapshot, other):
                state += f" ({describe_stop_deadline(snapshot, other, now)})"
            return f"is ready, and waits for the old task on {snapshot.nodes.name_of(other.node_id)} {state}"
    return ""
