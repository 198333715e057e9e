"""The status of a task that waits for an anonymous volume of its slot."""

from swarm.specs.scheduling.schedules import show_time
from swarm.v1.types_pb2 import (
    NODE_STATE_DOWN,
    NODE_STATE_READY,
    TASK_CAUSE_NO_SUITABLE_NODE,
    TASK_STATE_RUNNING,
    SlotData,
    Task,
    TaskSpec,
)

from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.states import is_ended, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.anonymous import Inherited, awaited_until
from orchestrator.core.volumes.ways_out import waits_for


def waits_for_node(snapshot: Snapshot, task: Task, spec: TaskSpec, each: Inherited, why: str) -> Waiting:
    """The status of a task whose anonymous volume is on a node that cannot run it.

    `why` completes a sentence that begins with the volume's node."""
    node = snapshot.nodes[each.node_id]
    if node.status.state == NODE_STATE_READY and not node.description.shutting_down:
        return waits_for(snapshot, task, spec, SlotData(name=each.name, node_id=node.id), why)
    message = f"no suitable node: its data at {each.volume.target} is on {node_name(node)}, which {why}"
    if node.status.state == NODE_STATE_DOWN:
        message += f"; from {show_time(awaited_until(snapshot, each), '')} it may start empty elsewhere"
    return Waiting(message, TASK_CAUSE_NO_SUITABLE_NODE)


def waits_for_last_write(snapshot: Snapshot, task: Task) -> Waiting | None:
    """The status of a task that must wait, because its old task is stopping and may still report data. Otherwise None."""
    for old in (
        () if task.desired_state != TASK_STATE_RUNNING else snapshot.tasks.in_slot(task.service_id, slot_key(task))
    ):
        if old.status.anonymous_volumes and not (is_wanted(old) or is_ended(old)):
            node = snapshot.nodes.get(old.node_id)
            if node is not None and node.status.state == NODE_STATE_READY:
                return Waiting(f"waits for its old task on {node_name(node)} to stop")
    return None
