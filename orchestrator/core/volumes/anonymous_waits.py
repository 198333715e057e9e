"""Says why a new task waits while the task that it replaces may still write to an anonymous volume that it inherits."""

from swarm.v1.types_pb2 import (
    NODE_STATE_READY,
    TASK_STATE_RUNNING,
    Task,
)

from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.states import is_ended, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.anonymous import may_pass_on_anonymous_data


def why_waits_for_old_task_to_stop(snapshot: Snapshot, task: Task) -> Waiting | None:
    """The status of a task that waits for its slot's old task to stop, or None.

    It waits if the old task may still write to an anonymous volume that this one inherits."""
    for old in (
        () if task.desired_state != TASK_STATE_RUNNING else snapshot.tasks.in_slot(task.service_id, slot_key(task))
    ):
        if not (is_wanted(old) or is_ended(old)) and may_pass_on_anonymous_data(snapshot, old):
            node = snapshot.nodes.get(old.node_id)
            if node is not None and node.status.state == NODE_STATE_READY:
                return Waiting(f"waits for its old task on {node_name(node)} to stop")
    return None
