"""Tells a service that is down or not ready from one that starts for the first time, or that has no task on purpose."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.clock import seconds_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types

from orchestrator.controllers.progress import Counts
from orchestrator.controllers.stall_reason import stall_reason
from orchestrator.queries.update_status import IN_PROGRESS
from orchestrator.store import Snapshot
from orchestrator.store.states import has_run, is_live, is_unready

STALLED_AFTER = 600.0  # seconds
RESTART = 20.0  # seconds in which a restarted task may become ready, beyond the start period of its health check
FIRST_START = 60.0  # seconds in which a new service with a route or a published port may be unreachable


def start_timeout(service: types.Service) -> float:
    """Seconds that a new service may have no running task, and that a starting task may stay in one state."""
    return STALLED_AFTER + seconds_of(service.spec.task.container.health.start_period)


def why_down(
    snapshot: Snapshot, service: types.Service, tasks: Sequence[types.Task], counts: Counts, now: float
) -> str:
    """Why no task runs although one should. Empty if the service is not down. `now` is the wall-clock time."""
    if counts.running or service.stopped or is_job(service.spec):
        return ""
    has_clients = bool(service.spec.routes or service.spec.ports)
    last = max(filter(has_run, tasks), key=lambda task: task.meta.created_index, default=None)
    if last is not None and last.status.state == types.TASK_STATE_COMPLETE and not has_clients:
        return ""  # it is used like a job: once, or with a restart delay
    if not counts.desired:
        node = None if last is None else snapshot.nodes.get(last.node_id)
        is_missed = has_clients or (node is not None and node.status.state == types.NODE_STATE_DOWN)
        return "no node can run it" if service.spec.mode.HasField("global") and is_missed else ""
    age = now - seconds_of(service.meta.created_at)
    if last is None and age <= (FIRST_START if has_clients else start_timeout(service)):
        return ""
    if service.waiting:
        return "it waits for another service"
    state = "new tasks are starting" if any(map(is_live, tasks)) else "its tasks have stopped"
    return stall_reason(snapshot, service, now) or state


def unready_task(snapshot: Snapshot, service: types.Service, counts: Counts, now: float) -> types.Task | None:
    """A task whose container runs but does not serve, although its slot has served. An update may take its time."""
    if counts.healthy >= counts.left or is_job(service.spec):
        return None
    grace_period = RESTART + seconds_of(service.spec.task.container.health.start_period)
    lost = set(snapshot.nodes.ids_in(types.NODE_STATE_DOWN))
    found = []
    for _, tasks in snapshot.tasks.slots(service.id):
        task = next((each for each in tasks if is_live(each) and each.node_id not in lost), None)
        if task is None or task.canary:
            continue
        is_restart = service.update_status.state not in IN_PROGRESS and not task.opens_slot and any(map(has_run, tasks))
        is_late = now - seconds_of(task.status.recorded_at) > grace_period
        if is_unready(task) or (task.status.state == types.TASK_STATE_STARTING and is_restart and is_late):
            found.append(task)
    return min(found, key=lambda task: (task.slot, task.node_id), default=None)
