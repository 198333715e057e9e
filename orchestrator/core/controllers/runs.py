"""Starts the runs of a job, that is, its executions, and records when they have finished.

One transaction writes a new run into its service, creates the run's first tasks, and records up to which time the schedule
has been handled. So no planned run starts twice, even if the leader changes or the managers' clocks differ. If a clock was
ahead and is corrected, that time is set back too. The module `planned_times` then keeps the same runs from starting again.

A *planned* run is one that the job's cron schedule calls for. It starts on time or as soon as possible afterwards, unless it
is later than the schedule's `catch_up` period allows. The concurrency policy decides what happens if an earlier run has not
ended:

* forbid: the new run waits until the earlier one has ended.
* allow: the runs run concurrently.
* replace: the new run stops the earlier ones. If several runs are late, only the latest starts.

A swarm that was restored from a backup starts no planned runs until `swarm resume`. Then they are late, as after an outage.

A run that exceeds the job's timeout gets no new tasks. It ends when its tasks have stopped, so runs do not overlap.

The desired state of a job's tasks is RUNNING, not COMPLETE as in Docker. So agents need no special case for jobs.
"""

from collections.abc import Mapping
from typing import NamedTuple

from swarm.basics.clock import seconds_of, timestamp
from swarm.rules.restores import is_isolated
from swarm.specs.scheduling.schedules import catch_up_of
from swarm.v1.types_pb2 import (
    CONCURRENCY_POLICY_ALLOW,
    CONCURRENCY_POLICY_REPLACE,
    NODE_STATE_DOWN,
    TASK_STATE_ASSIGNED,
    UPDATE_STATE_ROLLBACK_STARTED,
    JobRun,
    Service,
    ServiceRevision,
    Task,
)

from orchestrator.core.controllers.planned_times import next_cron_time_not_yet_run, record_run
from orchestrator.core.controllers.service_view import ServiceState
from orchestrator.core.queries.update_status import mark_rollback_completed
from orchestrator.core.services import revisions
from orchestrator.core.store import Snapshot, copy_of, earliest
from orchestrator.core.store.states import is_ended

MAX_CONCURRENT_RUNS = 20  # keeps a job that never ends from filling the cluster


class UpdatedJob(NamedTuple):
    """A copy of a job's service with updated runs, and the wall-clock time at which to check them again."""

    service: Service
    wake_at: float | None = None


def last_run(service: Service) -> JobRun | None:
    return service.runs[-1] if service.runs else None


def has_cron_schedule(service: Service) -> bool:
    return bool(service.spec.schedule.cron)


def active_task_of_unscheduled_job(snapshot: Snapshot, service: Service) -> Task | None:
    """A task of a job without a schedule, such as a migration, that is starting, running or stopping on a node that is up.

    None if there is no such task, and for the jobs of `service run`."""
    if not service.runs or has_cron_schedule(service) or service.spec.task.HasField("one_off"):
        return None
    for task in snapshot.tasks.of_service(service.id):
        node = snapshot.nodes.get(task.node_id)
        is_up = node is not None and node.status.state != NODE_STATE_DOWN
        if is_up and task.status.state >= TASK_STATE_ASSIGNED and not is_ended(task):
            return task
    return None


def runs_accepting_new_tasks(service: Service) -> list[JobRun]:
    """The runs of a job that may get new tasks: those that have neither ended nor been replaced.

    For a job without a schedule, this includes its last run even after it has ended, unless it was skipped. That run
    continues if the job gets more replicas or the swarm more nodes."""
    last = 0 if has_cron_schedule(service) or not service.runs or service.runs[-1].skipped else service.runs[-1].number
    return [run for run in service.runs if not run.replaced and (run.number == last or not run.HasField("ended_at"))]


def is_run_requested(state: ServiceState) -> bool:
    """Whether a user requested a run that has not started yet.

    For a job without a schedule, creating or changing the job requests a run. For a scheduled job, only `--force` does."""
    last = last_run(state.service)
    if has_cron_schedule(state.service):
        ran = state.snapshot.revisions.get(last.revision_id) if last is not None else None
        return state.service.spec.task.force_update != (ran.spec.task.force_update if ran is not None else 0)
    return last is None or state.is_revision_outdated(last.revision_id)


def skip_run_and_stop_active_runs(snapshot: Snapshot, service: Service, now: float) -> None:
    """Records a skipped run in `service`, so that the job does not run for its current spec. Its active runs stop.

    Does nothing if the job has a schedule, or if its last run had this spec."""
    ran = _revision_of_last_run(snapshot, service)
    if not has_cron_schedule(service) and (ran is None or ran.spec.task != service.spec.task):
        _start_run(now, service, None, replaces=True)
        service.runs[-1].skipped = True
        service.runs[-1].ended_at.CopyFrom(timestamp(now))


def is_last_run_skipped(snapshot: Snapshot, service: Service) -> bool:
    """Whether the job's last run was skipped, and its spec has not changed since.

    A new version of a secret is no such change, because it starts no run."""
    ran = _revision_of_last_run(snapshot, service)
    return (
        ran is not None
        and service.runs[-1].skipped
        and not revisions.requires_new_tasks(ServiceRevision(spec=service.spec), ran)
    )


def _revision_of_last_run(snapshot: Snapshot, service: Service) -> ServiceRevision | None:
    return snapshot.revisions.get(service.runs[-1].revision_id) if service.runs else None


def advance_runs(state: ServiceState, ended: Mapping[int, bool], keep: int) -> UpdatedJob:
    """Records which runs of a job have ended or timed out, and starts at most one new run. Later calls start further runs.

    `ended` has an entry for each run that accepts new tasks but has no work left. It maps the run's number to whether all
    its tasks succeeded. `keep` is the number of ended runs that stay in the service's history."""
    service = copy_of(state.service)
    for run in runs_accepting_new_tasks(service):
        if run.number not in ended:
            if run.HasField("ended_at") and seconds_of(service.spec.job_timeout):
                run.started_at.CopyFrom(timestamp(state.now))  # further replicas or nodes get the whole time
            run.ClearField("ended_at")
            run.ClearField("failed")
            if (deadline := _run_deadline(service, run)) is not None and deadline <= state.now:
                run.timed_out = True
            continue
        run.failed = not ended[run.number]
        if not run.HasField("ended_at"):
            run.ended_at.CopyFrom(timestamp(state.now))
    wake_at = None
    if is_run_requested(state):
        _start_run(state.now, service, None, replaces=service.spec.schedule.concurrency != CONCURRENCY_POLICY_ALLOW)
    elif has_cron_schedule(service) and not is_isolated(state.snapshot.cluster):
        wake_at = _start_planned_run_if_due(state, service)
    if service.update_status.state == UPDATE_STATE_ROLLBACK_STARTED:  # no running task changes
        mark_rollback_completed(service, state.now)
    over = [run for run in service.runs if run.HasField("ended_at") and run.number != service.runs[-1].number]
    for run in over[: max(0, len(over) + 1 - keep)]:
        service.runs.remove(run)
    return UpdatedJob(service, earliest([wake_at, *(_run_deadline(service, run) for run in service.runs)]))


def _run_deadline(service: Service, run: JobRun) -> float | None:
    timeout = seconds_of(service.spec.job_timeout)
    return seconds_of(run.started_at) + timeout if timeout and not (run.timed_out or run.HasField("ended_at")) else None


def has_last_run_timed_out(state: ServiceState) -> bool:
    """Whether the job's last run failed by exceeding its timeout, and no new run is requested."""
    last = last_run(state.service)
    return last is not None and last.timed_out and last.failed and not is_run_requested(state)


def _start_run(now: float, service: Service, planned: float | None, *, replaces: bool) -> None:
    last = last_run(service)
    if replaces:
        for run in service.runs:
            if not run.HasField("ended_at"):
                run.ended_at.CopyFrom(timestamp(now))
                run.replaced = True
    service.runs.append(
        JobRun(
            number=last.number + 1 if last is not None else 1,
            revision_id=service.revision_id,
            planned_at=timestamp(planned) if planned is not None else None,
            started_at=timestamp(now),
        )
    )


def _start_planned_run_if_due(state: ServiceState, service: Service) -> float | None:
    """Starts the next planned run if it is due and the concurrency policy allows it. Skips runs that are too late.

    Returns the wall-clock time of the next planned run if that run is not due yet, and None otherwise."""
    schedule, status, now = service.spec.schedule, service.schedule_status, state.now
    if (status.cron, status.time_zone) != (schedule.cron, schedule.time_zone):
        status.cron, status.time_zone = schedule.cron, schedule.time_zone
        status.decided_until.CopyFrom(timestamp(max(now, seconds_of(status.decided_until))))
        status.ClearField("ran")
    planned = next_cron_time_not_yet_run(service, seconds_of(status.decided_until))
    too_old = now - catch_up_of(schedule)
    if planned is not None and planned < too_old:
        status.missed.CopyFrom(timestamp(planned))
        status.decided_until.CopyFrom(timestamp(too_old))
        planned = next_cron_time_not_yet_run(service, too_old)
    if planned is None or planned > now:
        return planned
    active = sum(not run.HasField("ended_at") for run in service.runs)
    replaces = schedule.concurrency == CONCURRENCY_POLICY_REPLACE
    if not replaces and active >= (MAX_CONCURRENT_RUNS if schedule.concurrency == CONCURRENCY_POLICY_ALLOW else 1):
        return None  # the end of a run leads to the next round
    while replaces and (later := next_cron_time_not_yet_run(service, planned)) is not None and later <= now:
        planned = later
    status.decided_until.CopyFrom(timestamp(planned))
    record_run(service, planned)
    _start_run(state.now, service, planned, replaces=replaces)
    return None
