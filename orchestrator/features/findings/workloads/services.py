"""Reports services that are stopped or down, lack tasks, keep failing, or are stalled."""

from collections.abc import Iterator, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of, task_name
from swarm.rules import task_causes
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import configs_of, containers_of
from swarm.specs.https.closed import is_closed, open_routes, opening_command
from swarm.specs.https.routes import route_name
from swarm.specs.images.references import registry_of
from swarm.specs.scheduling.modes import is_job, most_replicas
from swarm.specs.storage.roles import has_no_start_timeout
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.controllers.disruption import find_lasting_block
from orchestrator.core.controllers.drains import drained_tasks_with_stuck_successor, find_drain_block
from orchestrator.core.controllers.modes.global_mode import nodes_keeping_old_tasks
from orchestrator.core.controllers.progress import ServiceTaskCounts, TaskCounter
from orchestrator.core.controllers.runs import is_last_run_skipped
from orchestrator.core.controllers.stall_reason import is_superseded_job_task, stall_reason
from orchestrator.core.images.catalog import default_registry
from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.queries.stopping_tasks import describe_stop_deadline, is_slow_to_stop, stop_deadline
from orchestrator.core.queries.update_status import IN_PROGRESS, has_completed_automatic_rollback, is_paused
from orchestrator.core.services.crashes import (
    crash_loop_began_at,
    crashes_after_long_runs,
    find_crash_loop,
    has_running_slot_without_recent_exits,
    newest_failed_task,
)
from orchestrator.core.services.dependency_outages import Outage, outage_behind_crash_loop
from orchestrator.core.services.verdicts import release_marked_as_crashing
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.states import has_run, is_ended, is_live
from orchestrator.core.volumes import primary_nodes
from orchestrator.core.volumes.slots import local_volume_names
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.causes import caused_by
from orchestrator.features.findings.finding import CRITICAL, NOTE, STEP, WARNING, finding
from orchestrator.features.findings.stacks.releases import advice_for_paused_update, crashing_release_finding
from orchestrator.features.findings.storage.majorities import adjust_to_quorum_state_if_tasks_missing
from orchestrator.features.findings.storage.replicas import split_replica_findings
from orchestrator.features.findings.storage.volumes import (
    advice_to_wait_for_failover,
    files_on_other_nodes_findings,
    has_conflict,
)
from orchestrator.features.findings.storage.waits import advice_for_waiting_task
from orchestrator.features.findings.workloads.causes import causes_for_outage_of, causes_of_missing_tasks
from orchestrator.features.findings.workloads.outages import (
    exited_or_no_node_findings,
    start_timeout,
    unready_task,
    why_service_is_down,
)

ROLLED_BACK_FOR = 86400.0  # seconds for which a rollback is mentioned
MOVED_FOR = 86400.0  # seconds for which data that stayed on another node is mentioned


def service_findings(snapshot: Snapshot, now: float, faults: Faults = STRICT) -> Iterator[Finding]:
    """Reports the problems of services. `now` is the wall-clock time."""
    counts = TaskCounter(snapshot)
    for service in sorted(snapshot.services, key=lambda service: service.spec.name):
        if not service.removing and not service.spec.task.HasField("one_off"):
            with faults.guard(STEP, kinds.SERVICE, service.id):
                yield from (
                    adjust_to_quorum_state_if_tasks_missing(snapshot, service, each)
                    for each in _task_findings(snapshot, counts, service, now)
                )
                yield from split_replica_findings(snapshot, service)
                if service.stopped:
                    yield _stopped_finding(service)
                if closed := _routes_in_maintenance(service.spec):
                    yield _maintenance_finding(snapshot, service.spec, closed)
                yield from _closed_route_findings(service.spec)
                if service.HasField("canary"):
                    yield _canary_finding(snapshot, counts, service, now)
        with faults.guard(STEP, kinds.SERVICE, service.id):
            yield from _slow_stop_findings(snapshot, service, now)


def _task_findings(snapshot: Snapshot, counts: TaskCounter, service: types.Service, now: float) -> Iterator[Finding]:
    """Reports the main reason why the service's tasks do not run. Also reports a blocked update or drain, and recent events."""
    found = counts.of(service)
    # A slot that a drain leaves running gets one finding: it waits for its data, or it is held.
    held = {each.task.slot for each in drained_tasks_with_stuck_successor(snapshot, service, now)}
    tasks = [task for task in snapshot.tasks.of_service(service.id) if not task.canary]
    tasks = [task for task in tasks if task.slot not in held or not is_ended(task)]
    crashing = _crashing_finding(snapshot, service, tasks, found, now)
    severity = crashing.severity if crashing and not crashing.note else _severity_of_missing_tasks(service, found)
    if is_paused(service):
        yield _paused_update_finding(snapshot, service, severity, now)
    elif waiting := next((task for task in tasks if is_live(task) and remedy_of(task)), None):
        held.discard(waiting.slot)
        since = _earliest_creation_time(_unplaced_tasks(tasks) or [waiting])
        yield _waits_for_data_finding(snapshot, service, waiting, found, now, severity=severity, since=since)
    elif failure := crashing or _failed_job_run_finding(counts, service):
        yield failure
    elif _lacks_tasks(found) and (reason := counts.problem(service)):
        lack = _lacks_tasks_finding(snapshot, service, tasks, found, reason)
        yield caused_by(causes_of_missing_tasks(snapshot, service, now), lack)
    else:
        for each in _stalled_down_or_starting_findings(snapshot, service, tasks, found, now):
            yield caused_by(causes_of_missing_tasks(snapshot, service, now), each, needs_advice=not each.note)
    yield from exited_or_no_node_findings(snapshot, service, tasks, found)
    yield from _blocked_update_or_drain_findings(snapshot, service, found, now, is_drain_held=bool(held))
    yield from _recent_event_findings(snapshot, service, tasks, now)


def _paused_update_finding(snapshot: Snapshot, service: types.Service, severity: str, now: float) -> Finding:
    return finding(
        "service",
        service.spec.name,
        "update-paused",
        f"has stopped changing: {service.update_status.message}",
        advice_for_paused_update(snapshot, service, now),
        severity=severity,
        since=seconds_of(service.update_status.completed_at),
    )


def _waits_for_data_finding(
    snapshot: Snapshot,
    service: types.Service,
    task: types.Task,
    found: ServiceTaskCounts,
    now: float,
    *,
    severity: str,
    since: float,
) -> Finding:
    """The finding for a service whose `task` waits for its data."""
    name, remedy = service.spec.name, remedy_of(task) or types.Remedy()
    volumes = list(primary_nodes.volumes_with_primary(snapshot, service.spec.task, name, task.slot))
    failover = advice_to_wait_for_failover(snapshot, volumes)
    where, advice = remedy.problem, failover or advice_for_waiting_task(snapshot, task)
    if volume := next((each for each in volumes if has_conflict(snapshot, each)), None):
        where, advice = f"see the conflict of volume {volume.spec.name}", ""  # its finding has the details
    waits = f"waits for its data ({_describe_running_count(found)})"
    return caused_by(
        causes_of_missing_tasks(snapshot, service, now),
        finding("service", name, "waits-for-data", f"{waits}: {where}", advice, severity=severity, since=since),
        short_problem=waits if volumes else "",  # the volume's finding says the rest
        needs_advice=not failover,
    )


def _crashing_finding(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], found: ServiceTaskCounts, now: float
) -> Finding | None:
    """The finding for a service whose tasks keep failing. None for other services."""
    current, running = (
        [task for task in tasks if not is_superseded_job_task(service, task)],
        _describe_running_count(found),
    )
    if 0 < found.desired <= found.healthy:
        running += " after a restart"
    if release := release_marked_as_crashing(snapshot, service):
        severity = _severity_of_crashes(service, tasks, found, now)
        return crashing_release_finding(snapshot, service, release, now, running=running, severity=severity)
    if is_last_run_skipped(snapshot, service) or not (loop := find_crash_loop(service, current, now)):
        return None
    name, advice = service.spec.name, _advice_for_failed_task(snapshot, service, loop.task)
    severity, since = _severity_of_crashes(service, tasks, found, now), crash_loop_began_at(service, current, now)
    if (outage := outage_behind_crash_loop(snapshot, service, now)) is None:
        problem = f"keeps failing ({running}): {loop.reason}"
        return finding("service", name, "crashing", problem, advice, severity=severity, since=since)
    problem = f"{_describe_crashes_in_outage(outage, found)}: {loop.reason}"
    if outage.is_over and not _lacks_tasks(found):
        severity = NOTE
    effect = finding("service", name, "crashing", problem, advice, severity=severity, since=since)
    return caused_by(causes_for_outage_of(outage.service), effect, needs_advice=False)


def _describe_crashes_in_outage(outage: Outage, found: ServiceTaskCounts) -> str:
    if not outage.is_over:
        return f"keeps failing while service {outage.service} is down"
    state = f"has not restarted yet ({_describe_running_count(found)})" if _lacks_tasks(found) else "runs again"
    return f"failed while service {outage.service} was down, and {state}"


def _severity_of_crashes(
    service: types.Service, tasks: Sequence[types.Task], found: ServiceTaskCounts, now: float
) -> str:
    """Crashes are critical if no task runs steadily, even while one runs between two crashes."""
    is_down = not is_job(service.spec) and not service.stopped and not has_running_slot_without_recent_exits(tasks, now)
    return CRITICAL if is_down else _severity_of_missing_tasks(service, found)


def _failed_job_run_finding(counts: TaskCounter, service: types.Service) -> Finding | None:
    """The finding for a job whose last run has failed. None for other services."""
    if (run := _last_ended_unreplaced_run(service)) is None or not run.failed:
        return None
    name, reason = service.spec.name, "it exceeded the job's timeout" if run.timed_out else counts.problem(service)
    problem, advice = (
        "failed in its last run" + (f": {reason}" if reason else ""),
        swarmctl("service logs --all {}", name),
    )
    return finding("service", name, "job-failed", problem, advice, since=seconds_of(run.ended_at))


def _lacks_tasks_finding(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], found: ServiceTaskCounts, reason: str
) -> Finding:
    name, unplaced = service.spec.name, _unplaced_tasks(tasks)
    explain = swarmctl("service explain {}", name)
    return finding(
        "service",
        name,
        "lacks-tasks",
        f"lacks tasks ({_describe_running_count(found)}): {reason}",
        explain if unplaced else _advice_for_failed_task(snapshot, service, newest_failed_task(tasks)),
        severity=_severity_of_missing_tasks(service, found),
        since=_earliest_creation_time(unplaced),
    )


def _blocked_update_or_drain_findings(
    snapshot: Snapshot, service: types.Service, found: ServiceTaskCounts, now: float, *, is_drain_held: bool
) -> Iterator[Finding]:
    """Reports an update or a drain that cannot stop a task until a user acts."""
    may_be_held = found.healthy < found.left or service.spec.mode.HasField("global")  # `left` omits drained nodes
    hold = find_drain_block(snapshot, service, now) if is_drain_held else None
    if not hold and (may_be_held or forms_quorum(snapshot, service)):
        hold = find_lasting_block(snapshot, service, now)
    if hold:
        yield finding("service", service.spec.name, "held", f"waits: {hold.reason}", hold.advice)


def _stalled_down_or_starting_findings(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], found: ServiceTaskCounts, now: float
) -> Iterator[Finding]:
    """Yields at most one finding for a service whose tasks have not failed: it is stalled, down, not ready or starting."""
    name, missing, unplaced = service.spec.name, _lacks_tasks(found), _unplaced_tasks(tasks)
    reason = stall_reason(snapshot, service, now) if missing or _is_updating_or_rolling_back(service) else ""
    lacks_node = bool(unplaced or (reason and nodes_keeping_old_tasks(snapshot, service)))
    advice = swarmctl("service explain {}", name) if lacks_node else swarmctl("service ps {}", name)
    starting = (task for task in tasks if task.status.state == types.TASK_STATE_STARTING and is_live(task))
    if service.update_status.state == types.UPDATE_STATE_UPDATING and any(map(has_no_start_timeout, starting)):
        logs = swarmctl("service logs {}", name)
        advice = f"{logs}; if it is not converting its data, {advice_for_paused_update(snapshot, service, now)}"
    since = _earliest_creation_time(unplaced)
    if reason and (lacks_node or _has_stalled_task(service, tasks, now)):
        verb = "cannot continue its update" if _is_updating_or_rolling_back(service) else "does not start"
        problem = f"{verb} ({_describe_running_count(found)}): {reason}"
        yield finding(
            "service",
            name,
            "stalled",
            problem,
            advice,
            severity=_severity_of_missing_tasks(service, found),
            since=since,
        )
    elif why := why_service_is_down(snapshot, service, tasks, found, now):
        yield finding("service", name, "down", f"is down: {why}", advice, severity=CRITICAL)
    elif (unready := unready_task(snapshot, service, found, now)) is not None:
        which = task_name(name, unready.slot, unready.node_id)
        problem = f"has {found.healthy} of {found.desired} tasks ready: {which}: {unready.status.message or 'starting'}"
        advice = swarmctl("service logs {}", name)
        yield finding(
            "service", name, "not-ready", problem, advice, severity=_severity_of_missing_tasks(service, found)
        )
    elif reason:
        yield finding(
            "service",
            name,
            "starting",
            f"is starting ({_describe_running_count(found)}): {reason}",
            advice,
            severity=NOTE,
        )
    elif missing and not is_job(service.spec):  # a job may wait for its time, or run a few tasks at a time
        waits = "waits for another service" if service.waiting else f"is starting ({_describe_running_count(found)})"
        yield finding("service", name, "starting", waits, advice, severity=NOTE)


def _lacks_tasks(found: ServiceTaskCounts) -> bool:
    """Whether fewer tasks run than the managers are trying to run.

    Tasks that the managers have given up starting are ignored here, because the module `outages` reports them."""
    return found.running < min(found.left, found.expected)


def _unplaced_tasks(tasks: Sequence[types.Task]) -> list[types.Task]:
    return [task for task in tasks if is_live(task) and task.status.state == types.TASK_STATE_PENDING]


def _earliest_creation_time(tasks: Sequence[types.Task]) -> float:
    return min((seconds_of(task.meta.created_at) for task in tasks), default=0.0)


def _severity_of_missing_tasks(service: types.Service, found: ServiceTaskCounts) -> str:
    return CRITICAL if found.left and not found.healthy and not is_job(service.spec) else WARNING


def _slow_stop_findings(snapshot: Snapshot, service: types.Service, now: float) -> Iterator[Finding]:
    """Reports the service's tasks that take long to stop, and the time by which the last of them must have stopped.

    Sidecars are omitted, because they only wait for their main task."""
    name, tasks = service.spec.name, snapshot.tasks.of_service(service.id)
    if old := [task for task in tasks if is_slow_to_stop(snapshot, task, now) and not task.partner_id]:
        last = max(old, key=lambda task: stop_deadline(snapshot, task))
        what = (
            "an old task that is finishing its" if len(old) == 1 else f"{len(old)} old tasks that are finishing their"
        )
        nodes = some_of(sorted({snapshot.nodes.name_of(task.node_id) for task in old}))
        problem = f"has {what} work on {nodes} ({describe_stop_deadline(snapshot, last, now)})"
        yield finding("service", name, "finishing", problem, swarmctl("service logs {}", name), severity=NOTE)


def _stopped_finding(service: types.Service) -> Finding:
    name = service.spec.name
    if service.restore_stop.stack:  # the stack has a finding of its own
        return finding("service", name, "stopped", "is stopped for the restore of its stack", "", severity=NOTE)
    if service.HasField("restore_stop"):  # a start now would disturb the restore
        return finding("service", name, "stopped", "is stopped for the restore of a volume", "wait for the restore")
    return finding("service", name, "stopped", "is stopped", swarmctl("service start {}", name), severity=NOTE)


def _routes_in_maintenance(spec: types.ServiceSpec) -> list[str]:
    routes = open_routes(spec)
    return [route_name(each) for each in routes if each.maintenance or (spec.maintenance and not each.redirect)]


def _closed_route_findings(spec: types.ServiceSpec) -> Iterator[Finding]:
    """Reports URL paths whose access-restricted route was removed.

    The proxy answers 503 for these paths, because a public route for a parent path would otherwise expose them."""
    if closed := list(filter(is_closed, spec.routes)):
        problem = (
            f"answers 503 at {some_of([route_name(each) for each in closed])}, because its protected route was removed"
        )
        advice = f"give the path a route again; or, to open it without protection: {opening_command(spec, closed)}"
        yield finding("service", spec.name, "closed-path", problem, advice, severity=NOTE)


def _maintenance_finding(snapshot: Snapshot, spec: types.ServiceSpec, routes: Sequence[str]) -> Finding:
    advice = origin_of_settings(snapshot, spec.labels).lasting("remove the option maintenance from the route")
    if spec.maintenance:
        advice = swarmctl("service update --no-maintenance {}", spec.name)
    problem = f"is in maintenance at {some_of(routes)}"
    return finding("service", spec.name, "maintenance", problem, advice, severity=NOTE)


def _canary_finding(snapshot: Snapshot, counts: TaskCounter, service: types.Service, now: float) -> Finding:
    """The finding for a service with a canary: extra tasks that try a change before it replaces any task.

    Even a healthy canary gets a note, because it waits for a user's decision."""
    name, canary = service.spec.name, service.canary
    what, since = f"has a canary of revision {canary.revision}", seconds_of(canary.started_at)
    running, end = len(counts.canary_tasks(service)), swarmctl("service rollback {}", name)
    crashing = find_crash_loop(service, [task for task in snapshot.tasks.of_service(service.id) if task.canary], now)
    if why := canary.failure or (crashing.reason if crashing else ""):
        problem = f"{what} that {'is paused' if canary.failure else 'keeps failing'}: {why}"
        return finding("service", name, "canary-failed", problem, f"end it: {end}", since=since)
    reason = stall_reason(snapshot, service, now) if running < canary.tasks else ""
    problem = f"{what} ({running} of {canary.tasks} running)" + (f": {reason}" if reason else "")
    advice = f"{swarmctl('service promote {}', name)}, or {end}"
    return finding("service", name, "canary", problem, advice, severity=NOTE, since=since)


def _recent_event_findings(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], now: float
) -> Iterator[Finding]:
    """Reports recent restarts, a recent rollback, and data that the service has left on other nodes."""
    name, update = service.spec.name, service.update_status
    if again := crashes_after_long_runs(service, tasks, now):
        yield finding(
            "service",
            name,
            "restarting",
            f"had to restart tasks {len(again)} times in the last hour: {again[-1].status.error}",
            swarmctl("service logs --all {}", name),
        )
    since = seconds_of(update.completed_at)
    if (
        has_completed_automatic_rollback(service)
        and now - since < ROLLED_BACK_FOR
        and service.update_status.cause != types.UPDATE_CAUSE_STACK
    ):
        yield finding(
            "service",
            name,
            "rolled-back",
            "runs its previous version, because the update failed" + (f": {update.reason}" if update.reason else ""),
            _advice_after_rollback(snapshot, service),
            since=since,
        )
    yield from _data_on_other_nodes_findings(snapshot, service, tasks, now)


def _advice_after_rollback(snapshot: Snapshot, service: types.Service) -> str:
    """The advice for a service whose update was rolled back."""
    origin, stay = origin_of_settings(snapshot, service.spec.labels), swarmctl("service update {}", service.spec.name)
    if rotation := _secret_or_config_update_to_repeat(snapshot, service):
        correct = f"correct the new content: `{rotation}`"
    elif origin.stack:
        correct = f"correct the update and {origin.deploy()}"
        stay = f"take the change out of the stack's files, and run `{stay}`"
    else:
        correct = "correct the update and repeat it"
    return f"{correct}. To stay with this version: {stay}"


def _secret_or_config_update_to_repeat(snapshot: Snapshot, service: types.Service) -> str:
    """The `secret update` or `config update` command that started the service's failed update.

    Empty if the update came from a stack's release, or did not replace a secret or config."""
    last = next((edit for edit in reversed(service.edits) if edit.revision_id != edit.served_revision_id), None)
    if last is None or last.release or (failed := snapshot.revisions.get(last.revision_id)) is None:
        return ""
    running = _secret_and_config_ids(service.spec.task)
    tried = _secret_and_config_ids(failed.spec.task)
    return next((command for command, id_ in tried.items() if running.get(command, id_) != id_), "")


def _secret_and_config_ids(task: types.TaskSpec) -> dict[str, str]:
    """The ids of the task's secrets and configs, keyed by the command that updates each."""
    secrets = {swarmctl("secret update {} FILE", each.name): each.id for each in secrets_of(*containers_of(task))}
    return secrets | {swarmctl("config update {} FILE", each.name): each.id for each in configs_of(task)}


def _data_on_other_nodes_findings(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], now: float
) -> Iterator[Finding]:
    """Reports the local volumes of a single-replica service that also have files on nodes other than its task's node.

    They are reported only for MOVED_FOR seconds after the task started."""
    named = [name for name in local_volume_names(snapshot, service.spec.task, with_fresh=False) if "{{" not in name]
    if (
        not named
        or any(primary_nodes.volumes_with_primary(snapshot, service.spec.task))
        or most_replicas(service.spec) != 1
        or is_job(service.spec)
    ):
        return
    ran = sorted((task for task in tasks if has_run(task)), key=lambda task: seconds_of(task.status.running_since))
    if not ran:
        return
    current = ran[-1]
    if is_live(current) and now - seconds_of(current.status.running_since) < MOVED_FOR:
        for volume in named:
            yield from files_on_other_nodes_findings(snapshot, volume, current.node_id)


def _describe_running_count(counts: ServiceTaskCounts) -> str:
    ready = f", {counts.healthy} ready" if counts.healthy < counts.running else ""
    return f"{counts.running} of {counts.desired} running{ready}"


def _last_ended_unreplaced_run(service: types.Service) -> types.JobRun | None:
    """The job's last finished run, ignoring runs that another run replaced. None if there is none."""
    return next((run for run in reversed(service.runs) if run.HasField("ended_at") and not run.replaced), None)


def _is_updating_or_rolling_back(service: types.Service) -> bool:
    return service.update_status.state in IN_PROGRESS


def _has_stalled_task(service: types.Service, tasks: Sequence[types.Task], now: float) -> bool:
    """Whether a task has stayed in one state before `running` for longer than the start timeout."""
    timeout = start_timeout(service)
    return any(
        is_live(task)
        and task.status.state < types.TASK_STATE_RUNNING
        and now - seconds_of(task.status.recorded_at) > timeout
        for task in tasks
    )


def _advice_for_failed_task(snapshot: Snapshot, service: types.Service, failed: types.Task | None) -> str:
    """The advice for a failed task. A rejected task has no logs, so its advice depends on the cause."""
    name = service.spec.name
    if failed is None or failed.status.state != types.TASK_STATE_REJECTED:
        return swarmctl("service logs --all {}", name)
    update = swarmctl("service update --image IMAGE {}", name)
    correct = origin_of_settings(snapshot, service.spec.labels).correct("its name", update)
    if task_causes.cause_of(failed.status) == types.TASK_CAUSE_IMAGE_DENIED:
        registry = registry_of(service.spec.task.container.image, default_registry(snapshot))
        return f"{swarmctl('login {}', registry)}; if the image does not exist, {correct}"
    if task_causes.cause_of(failed.status) == types.TASK_CAUSE_IMAGE_NOT_FOUND:
        return f"push the image, or {correct}"
    return swarmctl("service ps --no-trunc {}", name)
