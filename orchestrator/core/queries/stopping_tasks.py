"""Finds the tasks that are stopping, and says how long they may take. Pure.

A stopping task first waits for its connections to close, and then for its process to exit. Each wait may last as long as
the grace period. The task's status is updated when a long wait begins, so the times here are measured from its last update.
They are estimates for users.
"""

from datetime import UTC, datetime

from swarm.basics.clock import seconds_of
from swarm.specs.containers.stopping import DEFAULT_GRACE_PERIOD, grace_period
from swarm.specs.syntax.wording import duration
from swarm.v1.types_pb2 import NODE_STATE_DOWN, TASK_CAUSE_AWAITS_CONNECTIONS, Task

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import holds_node_resources, is_wanted

LONG_STOP = 5.0  # seconds; most tasks have stopped by then, so a shorter stop is not worth a word


def is_still_stopping(snapshot: Snapshot, task: Task) -> bool:
    """Whether the task is marked for shutdown, and its node is up and has not stopped it yet."""
    if is_wanted(task) or not holds_node_resources(task):
        return False
    node = snapshot.nodes.get(task.node_id)
    return node is not None and node.status.state != NODE_STATE_DOWN


def is_slow_to_stop(snapshot: Snapshot, task: Task, now: float) -> bool:
    """Whether the task has been stopping for LONG_STOP seconds, or waits for its connections to close.

    `now` is the wall-clock time."""
    is_long = now - seconds_of(task.meta.updated_at) >= LONG_STOP or _awaits_connections(task)
    return is_long and is_still_stopping(snapshot, task)


def stop_deadline(snapshot: Snapshot, task: Task) -> float:
    """The wall-clock time at which a stopping task is killed at the latest."""
    partner = snapshot.tasks.get(task.partner_id)
    if partner is not None and is_still_stopping(snapshot, partner):  # a sidecar stops after its main task
        return stop_deadline(snapshot, partner) + _max_seconds_to_stop(snapshot, task)
    return seconds_of(task.meta.updated_at) + _max_seconds_to_stop(snapshot, task)


def describe_stop_deadline(snapshot: Snapshot, task: Task, now: float) -> str:
    """How long the task may take to stop, for example `at most 10m, until 19:54:40 UTC`.

    The text has no countdown, so a command that prints each change to a pipe prints it only once."""
    deadline = stop_deadline(snapshot, task)
    if now > deadline + LONG_STOP:
        return "longer than its grace period"
    longest = round(deadline - seconds_of(task.meta.updated_at))
    return f"at most {duration(longest)}, until {datetime.fromtimestamp(deadline, UTC):%H:%M:%S} UTC"


def stopping_tasks_on(snapshot: Snapshot, node_id: str) -> list[Task]:
    """The tasks of a node that are still stopping, sorted by name."""
    found = (task for task in snapshot.tasks.on_node(node_id) if is_still_stopping(snapshot, task))
    return sorted(found, key=lambda task: (task.service_name, task.slot))


def grace_period_of(snapshot: Snapshot, task: Task) -> float:
    """Seconds between the task's stop signal and SIGKILL."""
    revision = snapshot.revisions.get(task.revision_id)
    return DEFAULT_GRACE_PERIOD if revision is None else grace_period(revision.spec.task.container)


def _awaits_connections(task: Task) -> bool:
    return task.status.cause == TASK_CAUSE_AWAITS_CONNECTIONS


def _max_seconds_to_stop(snapshot: Snapshot, task: Task) -> float:
    grace = grace_period_of(snapshot, task)
    longest = 2 * grace if _awaits_connections(task) else grace
    return min(longest, DEFAULT_GRACE_PERIOD) if task.has_short_grace else longest
