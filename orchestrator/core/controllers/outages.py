"""Decides what becomes of a task while its node is down, and when the node returns. Pure.

A task's *successor* is the next task of its slot. A node that sends no heartbeats is *silent*, but may still run its tasks.
So reversible steps happen early, and irreversible ones late:

* A stateless task gets a successor at once. But it stays *wanted*, not marked for shutdown, until that successor serves.
* A task that could only run on the same node again gets a successor that does not start yet, and whose status says what the
  slot waits for. It stays wanted until that successor finds another node after all, as after a failover.
* A job's task gets no successor for JOB_WAIT, because its work would be done twice. Then its restart policy decides.
* A task that writes to shared storage waits for `SILENT_NODE_WAIT`, because two tasks would write to the same files. So
  do all tasks of a node that keeps falling silent, and those with a *lease*, a permission to run that expires. Their
  successors also wait until it has expired (`leases`).
* A task without a lease that must be the only writer of some shared storage stays wanted, and its successor waits for the
  node (`volumes.shared_storage`).
* If the node returns while its task is still wanted, that task serves again, and the successor is dropped.

An *unfit* node sends heartbeats, but its disk or tunnels do not work. Its task may be the last one that serves. So it
stays until its successor can take over, as in a drain.
"""

from swarm.basics.clock import seconds_of
from swarm.rules.task_causes import has_left, is_out_of_service, is_silent
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    TASK_STATE_ASSIGNED,
    TASK_STATE_ORPHANED,
    TASK_STATE_READY,
    TASK_STATE_STARTING,
    Node,
    Task,
    VolumeHome,
)

from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot
from orchestrator.core.queries.restarts import allows_restart
from orchestrator.core.store.states import is_ended, is_live, is_serving
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.shared_storage import shared_storage_of
from orchestrator.core.volumes.slots import local_volume_names

JOB_WAIT = 60.0  # seconds
SILENT_NODE_WAIT = 12.0  # seconds; with the 3 s until a node is down, that is Docker's timeout
REPORT_DELAY = 2.0  # seconds in which a node that has returned reports the tasks that it has lost


def replacement_due_at(view: ServiceView, task: Task) -> float:
    """The wall-clock time from which a task whose node is down or removed may be replaced."""
    node = view.snapshot.nodes.get(task.node_id)
    if node is None or not is_silent(node) or task.status.state < TASK_STATE_ASSIGNED:
        return 0.0
    if is_job(view.service.spec):
        return _node_state_changed_at(view, task) + JOB_WAIT
    waits = view.writes_to_shared_storage or task.lease or view.budget.is_flapping(node)
    return _node_state_changed_at(view, task) + SILENT_NODE_WAIT if waits else 0.0


def is_job_task_lost_for_good(state: ServiceState, slot: Slot) -> bool:
    """Whether a job has lost the slot's task with its node, and its restart policy allows no other attempt.

    The task may still run on that node. Always False for a global job, which skips the nodes that are down."""
    task = slot.newest
    if not task.slot or not is_job(state.service.spec):
        return False
    if task.status.state < TASK_STATE_ASSIGNED or (is_ended(task) and task.status.state != TASK_STATE_ORPHANED):
        return False
    node = state.snapshot.nodes.get(task.node_id)
    is_lost = (
        is_ended(task)
        or node is None
        or (is_silent(node) and _node_state_changed_at(state, task) + JOB_WAIT <= state.now)
    )
    return is_lost and not allows_restart(task, slot.tasks, state.restart_policy_of(task), state.now)


def is_tied_to_node(state: ServiceState, task: Task) -> bool:
    """Whether the task is tied to its node, so that no other node may take over while that one sends no heartbeats.

    A task is tied if its data is on that node, or if its constraints allow no other node. It is also tied if it must be the
    only writer of some shared storage, and has no lease whose expiry would stop it."""
    if not _has_started_and_may_stay_on_node(state, task):
        return False
    if state.is_sole_writer and not task.lease and shared_storage_of(state.snapshot, task):
        return True
    others = (node for node in state.snapshot.nodes if node.id != task.node_id)
    return _has_data_on_node(state, task) or not any(_may_run_on_node(state, node) for node in others)


def is_stateless_on_silent_node(state: ServiceState, task: Task) -> bool:
    """Whether the task is stateless and its node sends no heartbeats, so that a successor may safely run beside it."""
    if state.node_condition(task) is not NodeCondition.LOST or not is_silent(state.snapshot.nodes[task.node_id]):
        return False
    is_stateless = not (
        _has_data_on_node(state, task) or state.writes_to_shared_storage or is_job(state.service.spec) or task.lease
    )
    return is_stateless and _has_started_and_may_stay_on_node(state, task)


def stays_wanted_in_outage(state: ServiceState, task: Task, successor: Task) -> bool:
    """Whether a task whose node is down must not be marked for shutdown yet, because `successor` cannot take over."""
    if state.node_condition(task) is not NodeCondition.LOST:
        return False
    if not successor.node_id and is_tied_to_node(state, task):
        return True
    is_prepared = successor.desired_state == TASK_STATE_READY and bool(successor.node_id)
    return serves_while_unfit(state, task) or (
        is_stateless_on_silent_node(state, task) and not is_prepared and not is_serving(successor)
    )


def serves_while_unfit(state: ServiceState, task: Task) -> bool:
    """Whether the task should keep serving until its successor can take over, although its node is unfit.

    An unfit node sends heartbeats, but its disk or tunnels do not work."""
    if state.node_condition(task) is not NodeCondition.LOST or is_job(state.service.spec):
        return False
    return (
        is_out_of_service(state.snapshot.nodes[task.node_id])
        and is_serving(task)
        and _volumes_stay_on_node(state, task)
    )


def time_to_drop_successor(state: ServiceState, successor: Task, old: Task) -> float | None:
    """The wall-clock time at which to drop the task that was to replace `old`, because the node of `old` is back.

    None if that successor is still needed."""
    is_same = successor.revision_id == old.revision_id if state.is_outdated(successor) else not state.is_outdated(old)
    if (
        not is_same
        or state.node_condition(old) is not NodeCondition.OK
        or not _has_started_and_may_stay_on_node(state, old)
    ):
        return None
    if not successor.node_id:
        return 0.0  # also after a drain that has left the old task running
    if seconds_of(successor.meta.created_at) > (back_at := _node_state_changed_at(state, old)):
        return None  # it has another cause, such as rebalancing
    return None if is_serving(successor) and not is_serving(old) else back_at + REPORT_DELAY


def _node_state_changed_at(state: ServiceState, task: Task) -> float:
    """The wall-clock time at which the task's node last went down or returned.

    0 if that time is more than `JOB_WAIT` in the future, because a clock was wrong."""
    since = seconds_of(state.snapshot.nodes[task.node_id].status.since)
    return since if since <= state.now + JOB_WAIT else 0.0


def _has_started_and_may_stay_on_node(state: ServiceState, task: Task) -> bool:
    """Whether the task has started, and has no reason to leave its node other than an outage. False for a global task."""
    if not task.slot or not is_live(task) or task.status.state < TASK_STATE_STARTING:
        return False
    node = state.snapshot.nodes[task.node_id]
    has_gone = node.description.shutting_down or has_left(node)
    return not has_gone and _may_run_on_node(state, node) and _volumes_stay_on_node(state, task)


def _may_run_on_node(state: ServiceState, node: Node) -> bool:
    return node.spec.availability != AVAILABILITY_DRAIN and all(each.allows(node) for each in state.constraints)


def _has_data_on_node(state: ServiceState, task: Task) -> bool:
    has_volumes = any(local_volume_names(state.snapshot, state.spec_with_sidecars, with_fresh=False))
    return (
        has_volumes
        or state.has_anonymous_data_in_slot(slot_key(task))
        or any(directories_pinning_task(state.snapshot, task))
    )


def _volumes_stay_on_node(state: ServiceState, task: Task) -> bool:
    volumes = volumes_with_primary(state.snapshot, state.spec_with_sidecars, task.service_name, task.slot)
    node = state.snapshot.nodes[task.node_id]
    return all(each.home.node_id == node.id and not _must_stop_tasks_for_move(each.home, node) for each in volumes)


def _must_stop_tasks_for_move(primary: VolumeHome, node: Node) -> bool:
    """Whether the managers must stop the volume's tasks, because the volume is leaving this node.

    They need not if the node sends no heartbeats. The volume then only loses its lease, and the node stops the tasks
    itself when that has expired."""
    return primary.HasField("leaving_since") and not is_silent(node)
