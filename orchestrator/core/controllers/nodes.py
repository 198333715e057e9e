"""Orphans the tasks of lost nodes.

The dispatcher marks nodes as down, and the service controllers replace their tasks. This controller sets the old tasks to
ORPHANED if their node has been down for a day or was removed from the swarm. Their addresses stay reserved until the agent
confirms that the tasks have stopped, or until the node is removed.
"""

from collections.abc import Iterable

from swarm.basics.clock import seconds_of, timestamp
from swarm.rules.task_causes import is_out_of_service
from swarm.v1.types_pb2 import NODE_STATE_DOWN, TASK_STATE_ORPHANED, TASK_STATE_SHUTDOWN, Task, TaskStatus

from orchestrator.core.store import Change, Decision, SetDesiredState, SetTaskStatus, Snapshot
from orchestrator.core.store.states import is_ended

ORPHANED_AFTER = 24 * 3600.0  # seconds after the node went down


def orphan_tasks_of_removed_or_dead_node(snapshot: Snapshot, node_id: str, now: float) -> Decision:
    """Orphans the tasks of a node if it was removed or is down for too long. `now` is the wall-clock time."""
    node = snapshot.nodes.get(node_id)
    if node is not None:
        if node.status.state != NODE_STATE_DOWN or is_out_of_service(node):
            return Decision()
        if (at := seconds_of(node.status.since) + ORPHANED_AFTER) > now:
            return Decision(wake_at=at)
    why = "the node was removed from the swarm" if node is None else "the node has been down for a day"
    tasks = sorted(snapshot.tasks.on_node(node_id), key=lambda task: task.id)
    return Decision(tuple(change for task in tasks if not is_ended(task) for change in _orphan_task(task, why, now)))


def _orphan_task(task: Task, why: str, now: float) -> Iterable[Change]:
    status = TaskStatus()
    status.CopyFrom(task.status)
    status.state, status.error = TASK_STATE_ORPHANED, why
    status.at.CopyFrom(timestamp(now))
    yield SetTaskStatus(task.id, status)
    if task.slot == 0:  # a global task; the service controller replaces and stops replicated tasks itself
        yield SetDesiredState(task.id, TASK_STATE_SHUTDOWN)
