"""Decides whether a task outlasts an outage of its node. Pure.

A task whose successor could only run on the same node gains nothing from a replacement. So it stays wanted while the node is
down. It still gets a prepared successor, whose status says what the slot waits for. If that successor finds another node
after all, the old task is marked for shutdown. If the node returns first, the successor is removed.

A task on an unfit node may be the last one that serves. So it stays until its successor can take over, as in a drain.
"""

from __future__ import annotations

from swarm.specs.scheduling.modes import is_job
from swarm.task_causes import has_left, is_out_of_service
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, TASK_STATE_READY, TASK_STATE_STARTING, Node, Task

from orchestrator.controllers.service_view import NodeCondition, ServiceState
from orchestrator.scheduler.filters import whole_demand
from orchestrator.scheduler.volumes.placement import volumes_with_primary
from orchestrator.scheduler.volumes.primaries import local_volumes
from orchestrator.store.states import is_live, is_serving


def outlasts_outage(state: ServiceState, task: Task) -> bool:
    """Whether the task's node is down, and the task should keep running there."""
    return state.node_condition(task) is NodeCondition.LOST and _is_bound(state, task)


def serves_while_unfit(state: ServiceState, task: Task) -> bool:
    """Whether the task's node is unfit, and the task should keep running until its successor can take over."""
    if state.node_condition(task) is not NodeCondition.LOST or is_job(state.service.spec):
        return False
    return is_out_of_service(state.snapshot.nodes[task.node_id]) and is_serving(task) and _keeps_volumes(state, task)


def is_needless(state: ServiceState, successor: Task, old: Task) -> bool:
    """Whether the node of the old task is back, and the waiting successor would only repeat that task."""
    if successor.node_id or successor.desired_state != TASK_STATE_READY:
        return False
    is_same = successor.revision_id == old.revision_id if state.is_dirty(successor) else not state.is_dirty(old)
    return is_same and state.node_condition(old) is NodeCondition.OK and _is_bound(state, old)


def _is_bound(state: ServiceState, task: Task) -> bool:
    """Whether the task has started, may stay on its node, and can run on no other."""
    if not task.slot or not is_live(task) or task.status.state < TASK_STATE_STARTING:
        return False
    snapshot, spec = state.snapshot, state.whole_spec
    node, constraints = snapshot.nodes[task.node_id], whole_demand(snapshot, task.service_id, spec).constraints

    def is_allowed(candidate: Node) -> bool:
        return candidate.spec.availability != AVAILABILITY_DRAIN and all(each.allows(candidate) for each in constraints)

    if node.description.shutting_down or has_left(node) or not is_allowed(node) or not _keeps_volumes(state, task):
        return False
    has_data = any(local_volumes(snapshot, spec, with_fresh=False))
    return has_data or not any(is_allowed(other) for other in snapshot.nodes if other.id != node.id)


def _keeps_volumes(state: ServiceState, task: Task) -> bool:
    volumes = volumes_with_primary(state.snapshot, state.whole_spec, task.service_name, task.slot)
    return all(each.home.node_id == task.node_id and not each.home.HasField("leaving_since") for each in volumes)
