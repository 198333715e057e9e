"""Says until when a stack may fail its visitors for a reason that is no fault of a new version. Pure.

There are two such reasons: a host is lost or returns, or a service has no serving task because its old one had to stop first.
Callers then need some time to notice that their connections are dead, and to open new ones. A crash is no such reason.
"""

from collections.abc import Iterator, Sequence
from math import inf

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import NODE_STATE_DOWN, TASK_STATE_COMPLETE, Node, Service, Task

from orchestrator.core.services.update_defaults import client_ports
from orchestrator.core.services.verdicts import has_crashed
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended, is_serving, is_wanted

RECOVERY = 30.0  # seconds
SHORT_RECOVERY = 6.0  # seconds after the restart of a service without a port; callers may use its socket file


def recovered_at(snapshot: Snapshot, services: Sequence[Service], watched_since: float) -> float:
    """The wall-clock time from which errors count again. It is infinite while one of the services is still away.

    A service that was away long before `watched_since` does not count, because the stack has worked without it."""
    return max((at for service in services for at in _recoveries(snapshot, service, watched_since)), default=0.0)


def serving_nodes(snapshot: Snapshot, services: Sequence[Service]) -> list[Node]:
    """The nodes whose death would look like a bad version until the managers notice it."""
    ids = {task.node_id for service in services for task in snapshot.tasks.of_service(service.id) if is_serving(task)}
    return [node for node in map(snapshot.nodes.get, sorted(ids)) if node and node.status.state != NODE_STATE_DOWN]


def _recoveries(snapshot: Snapshot, service: Service, watched_since: float) -> Iterator[float]:
    if is_job(service.spec) or service.stopped:
        return
    ran = [task for task in snapshot.tasks.of_service(service.id) if task.status.HasField("running_since")]
    nodes = filter(None, map(snapshot.nodes.get, {task.node_id for task in ran}))
    yield from (seconds_of(node.status.since) + RECOVERY for node in nodes)
    has_clients = bool(service.spec.routes) or any(map(client_ports, ran))
    serving = [seconds_of(task.status.recorded_at) for task in ran if _left_at(snapshot, task, has_clients) == inf]
    back_at = min(serving, default=inf)
    earlier = [task for task in ran if _left_at(snapshot, task, has_clients) < inf]
    last = max(earlier, key=lambda task: _left_at(snapshot, task, has_clients), default=None)
    if last is None or has_crashed(last) or last.status.state == TASK_STATE_COMPLETE:
        return
    if watched_since - RECOVERY <= _left_at(snapshot, last, has_clients) <= back_at:
        yield back_at + (RECOVERY if has_clients else SHORT_RECOVERY)


def _left_at(snapshot: Snapshot, task: Task, has_clients: bool) -> float:
    """About when a task stopped working for its callers. Infinite if it has not, or if it is a worker that finishes its job."""
    node = snapshot.nodes.get(task.node_id)
    if is_ended(task):
        return seconds_of(task.status.recorded_at)
    if node is None or node.status.state == NODE_STATE_DOWN:
        return seconds_of(node.status.since if node else task.meta.updated_at)
    return seconds_of(task.meta.updated_at) if has_clients and not is_wanted(task) else inf
