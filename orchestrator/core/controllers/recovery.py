"""Computes when a stack has recovered from a disruption, so that earlier errors are not blamed on a new version. Pure.

There are two kinds of disruption: a host is lost or returns, or a service has no serving task because its old task had to
stop before the new one started. The service's clients then need some time to notice that their connections are dead, and to
open new ones. The crash of a task is not a disruption in this sense, so it excuses no errors.
"""

from collections.abc import Iterable, Sequence
from math import inf

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.modes import is_job, replicas_of
from swarm.v1.types_pb2 import NODE_STATE_DOWN, TASK_STATE_COMPLETE, Node, Service, Task

from orchestrator.core.services.update_defaults import client_ports
from orchestrator.core.services.verdicts import has_crashed
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended, is_serving, is_wanted

RECOVERY_PERIOD = 30.0  # seconds
SHORT_RECOVERY_PERIOD = 6.0  # seconds after the restart of a service without a port; callers may use its socket file


def stack_recovered_at(snapshot: Snapshot, services: Sequence[Service], watched_since: float) -> float:
    """The wall-clock time at which these services have recovered from a lost host or a planned restart.

    Only errors after that time may fail an update. The time is infinite while a restarted service has no task yet. A
    service that stopped long before `watched_since` is ignored, because the stack has worked without it."""
    node_ids = {
        task.node_id for service in services for task in _tasks_that_ran_unless_job_or_stopped(snapshot, service)
    }
    changes = (
        seconds_of(node.status.since) + RECOVERY_PERIOD for node in filter(None, map(snapshot.nodes.get, node_ids))
    )
    return max([*changes, recovered_from_restarts_at(snapshot, services, watched_since)])


def recovered_from_restarts_at(snapshot: Snapshot, services: Iterable[Service], watched_since: float) -> float:
    """The wall-clock time at which callers have recovered from restarts that left a service without a serving task.

    Unlike `stack_recovered_at`, this ignores hosts that were lost or have returned."""
    return max((_recovered_from_downtime_at(snapshot, service, watched_since) for service in services), default=0.0)


def is_turned_off(service: Service) -> bool:
    """Whether the service is stopped or scaled to 0. Its domains then answer with 503, which says nothing about an update."""
    return service.stopped or replicas_of(service.spec) == 0


def live_nodes_with_serving_tasks(snapshot: Snapshot, services: Sequence[Service]) -> list[Node]:
    """The nodes that run serving tasks of these services and are not marked as down.

    Check that they still answer before failing an update, or the errors from a dead node are blamed on the new version."""
    ids = {task.node_id for service in services for task in snapshot.tasks.of_service(service.id) if is_serving(task)}
    return [node for node in map(snapshot.nodes.get, sorted(ids)) if node and node.status.state != NODE_STATE_DOWN]


def _tasks_that_ran_unless_job_or_stopped(snapshot: Snapshot, service: Service) -> list[Task]:
    tasks = () if is_job(service.spec) or service.stopped else snapshot.tasks.of_service(service.id)
    return [task for task in tasks if task.status.HasField("running_since")]


def _recovered_from_downtime_at(snapshot: Snapshot, service: Service, watched_since: float) -> float:
    """The wall-clock time at which the service's callers have recovered from a restart with downtime.

    0 unless the last old task stopped before any new one served."""
    ran = _tasks_that_ran_unless_job_or_stopped(snapshot, service)
    has_clients = bool(service.spec.routes) or any(map(client_ports, ran))
    left = {task.id: _stopped_serving_at(snapshot, task, has_clients) for task in ran}
    last = max((task for task in ran if left[task.id] < inf), key=lambda task: left[task.id], default=None)
    if last is None or has_crashed(last) or last.status.state == TASK_STATE_COMPLETE:
        return 0.0
    back_at = min((seconds_of(task.status.recorded_at) for task in ran if left[task.id] == inf), default=inf)
    had_downtime = watched_since - RECOVERY_PERIOD <= left[last.id] <= back_at
    return back_at + (RECOVERY_PERIOD if has_clients else SHORT_RECOVERY_PERIOD) if had_downtime else 0.0


def _stopped_serving_at(snapshot: Snapshot, task: Task, has_clients: bool) -> float:
    """Roughly when a task stopped working for its callers.

    Infinite if it still works. That includes a background worker that is finishing its job after its stop signal."""
    node = snapshot.nodes.get(task.node_id)
    if is_ended(task):
        return seconds_of(task.status.recorded_at)
    if node is None or node.status.state == NODE_STATE_DOWN:
        return seconds_of(node.status.since if node else task.meta.updated_at)
    return seconds_of(task.meta.updated_at) if has_clients and not is_wanted(task) else inf
