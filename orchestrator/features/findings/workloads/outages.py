"""Decides whether a service is down or not ready, as opposed to starting for the first time or idle on purpose."""

from collections.abc import Iterator, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import UNFINISHED_DEPLOY, task_name
from swarm.specs.scheduling.modes import is_job
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.progress import ServiceTaskCounts
from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.queries.servers import has_domain_or_published_port, is_server
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_lost_readiness, has_run, is_live, is_wanted
from orchestrator.features.findings.causes import caused_by, causes_if_down
from orchestrator.features.findings.finding import CRITICAL, NOTE, finding

STALLED_AFTER = 600.0  # seconds
RESTART_GRACE_PERIOD = 20.0  # seconds for a restarted task to become ready, after its health check's start period
FIRST_START_GRACE_PERIOD = 60.0  # seconds in which a new service with a route or a published port may be unreachable


def start_timeout(service: types.Service) -> float:
    """The seconds after which a new service without a running task is down, and a task that is still starting is stalled."""
    return STALLED_AFTER + seconds_of(service.spec.task.container.health.start_period)


def why_service_is_down(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], counts: ServiceTaskCounts, now: float
) -> str:
    """Why no task of the service runs, although one should. Empty if the service is not down. `now` is the wall-clock time."""
    if counts.running or not counts.left or not counts.expected or is_job(service.spec):
        return ""
    last = _newest_task_that_ran(tasks)
    if last is not None and last.status.state == types.TASK_STATE_COMPLETE and not is_server(service, tasks):
        return ""  # it is used like a job, with a restart delay
    age = now - seconds_of(service.meta.created_at)
    if last is None and age <= (
        FIRST_START_GRACE_PERIOD if has_domain_or_published_port(service) else start_timeout(service)
    ):
        return ""
    if service.waiting:
        return "it waits for another service"
    state = "new tasks are starting" if any(map(is_live, tasks)) else "its tasks have stopped"
    return stall_reason(snapshot, service, now) or state


def exited_or_no_node_findings(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], counts: ServiceTaskCounts
) -> Iterator[Finding]:
    """Reports a service that lacks tasks which the managers will not start.

    Either a task exited with 0 and the restart policy does not restart it, or the service is global and no node can run it."""
    name = service.spec.name
    if service.stopped or is_job(service.spec) or UNFINISHED_DEPLOY in service.spec.task.placement.constraints:
        return
    explain = swarmctl("service explain {}", name)
    if not counts.abandoned:
        if mode_of(service).follows_nodes and not counts.desired and _newest_task_that_ran(tasks) is None:
            yield finding("service", name, "no-node", "has no task, because no node can run it", explain, severity=NOTE)
        return
    stop = f"If it is not needed: {swarmctl('service stop {}', name)}"
    if not counts.desired:
        advice = f"`{explain}` says why. {stop}"
        found = finding("service", name, "down", "is down: no node can run it", advice, severity=CRITICAL)
        last = _newest_task_that_ran(tasks)
        yield caused_by(causes_if_down(snapshot.nodes.get(last.node_id)) if last else (), found)
        return
    completed = (each for each in tasks if is_wanted(each) and each.status.state == types.TASK_STATE_COMPLETE)
    task = max(completed, key=lambda each: seconds_of(each.status.recorded_at), default=None)
    if task is None:
        return  # it is a canary's
    why = f"{task_name(name, task.slot, task.node_id)} has exited with 0, and its restart policy does not restart it"
    advice, since = swarmctl("service restart {}", name), seconds_of(task.status.recorded_at)
    if counts.left or counts.running:
        problem = f"lacks tasks ({counts.running} of {counts.expected} running): {why}"
        yield finding("service", name, "exited", problem, advice, since=since)
    else:
        advice = f"start it with `{advice}`. {stop}"
        yield finding("service", name, "down", f"is down: {why}", advice, severity=CRITICAL, since=since)


def _newest_task_that_ran(tasks: Sequence[types.Task]) -> types.Task | None:
    return max(filter(has_run, tasks), key=lambda task: task.meta.created_index, default=None)


def unready_task(
    snapshot: Snapshot, service: types.Service, counts: ServiceTaskCounts, now: float
) -> types.Task | None:
    """A task whose container runs but is not ready, or None.

    A restarted task is also returned if it is still starting after RESTART_GRACE_PERIOD plus its health check's start period.
    That time limit does not apply during an update."""
    if counts.healthy >= counts.left or is_job(service.spec):
        return None
    grace_period = RESTART_GRACE_PERIOD + seconds_of(service.spec.task.container.health.start_period)
    lost = set(snapshot.nodes.ids_in_state(types.NODE_STATE_DOWN))
    found = []
    for _, tasks in snapshot.tasks.slots(service.id):
        task = next((each for each in tasks if is_live(each) and each.node_id not in lost), None)
        if task is None or task.canary:
            continue
        is_restart = service.update_status.state not in IN_PROGRESS and not task.opens_slot and any(map(has_run, tasks))
        is_late = now - seconds_of(task.status.recorded_at) > grace_period
        if has_lost_readiness(task) or (task.status.state == types.TASK_STATE_STARTING and is_restart and is_late):
            found.append(task)
    return min(found, key=lambda task: (task.slot, task.node_id), default=None)
