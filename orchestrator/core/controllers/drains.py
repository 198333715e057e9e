"""Says which tasks a drain is still replacing, and which it leaves running. Pure. The module `slots` replaces them.

A task keeps running on a drained node until its *successor*, the next task of its slot, can take over. It stays if that
successor cannot start, or if too many other replicas are out of service (`disruption`). Tasks of global services need
no successors.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from swarm.rules.task_causes import cause_of
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_STATE_READY,
    TASK_CAUSE_AWAITS_DATA,
    TASK_STATE_READY,
    Node,
    Service,
    Task,
)

from orchestrator.core.controllers.disruption import DisruptionBudget, LastingBlock
from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, Slot
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_healthy, is_live, is_stuck, is_unplaceable
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.task_table import slot_key


class DrainedTask(NamedTuple):
    """A task that still runs on a drained node."""

    task: Task
    why_stays: str  # empty while its replacement is under way
    lacks_successor: bool
    missed: str  # the slot that keeps it from stopping, if any


def tasks_left_on_drained_node(snapshot: Snapshot, node: Node, now: float) -> list[DrainedTask]:
    """The tasks on a drained node that are not marked for shutdown yet, sorted by name.

    Leaves out sidecars, and tasks whose volumes are moving. `now` is the wall-clock time."""
    services = filter(None, map(snapshot.services.get, {task.service_id for task in snapshot.tasks.on_node(node.id)}))
    found = (each for service in services for each in _drained_tasks_of_service(snapshot, service, node, now))
    return sorted(found, key=lambda each: (each.task.service_name, each.task.slot))


def drained_tasks_with_stuck_successor(
    snapshot: Snapshot, service: Service, now: float, node_ids: Collection[str] = ()
) -> list[DrainedTask]:
    """The service's tasks that stay on drained nodes, because the tasks that should replace them cannot start."""
    nodes = sorted((each for each in snapshot.nodes.drained() if not node_ids or each.id in node_ids), key=node_name)
    return [
        each
        for node in nodes
        for each in _drained_tasks_of_service(snapshot, service, node, now)
        if each.lacks_successor
    ]


def find_drain_block(
    snapshot: Snapshot, service: Service, now: float, node_ids: Collection[str] = ()
) -> LastingBlock | None:
    """Why a drain cannot replace a task of the service, and how to stop that task anyway. None if it can replace all.

    With `node_ids`, only the drains of these nodes are considered."""
    if not (found := drained_tasks_with_stuck_successor(snapshot, service, now, node_ids)):
        return None
    task, why, _, missed = found[0]
    stop = f"stop the service: {swarmctl('service stop {}', service.spec.name)}"
    anyway = f"To stop it anyway, shut its host down, or {stop}"
    if missed:
        anyway = f"Repair {missed} before you shut its host down. To stop it anyway, {stop}"
    return LastingBlock(
        f"the drain of {snapshot.nodes.name_of(task.node_id)} leaves {name_of_task(task)} running, because {why}",
        f"the task stops by itself as soon as its successor can start on another node. {anyway}",
    )


def is_being_replaced(snapshot: Snapshot, task: Task) -> bool:
    """Whether the task's slot has a newer task that is starting or running, and is not stuck."""
    newest = snapshot.tasks.in_slot(task.service_id, slot_key(task))[-1]
    return newest.id != task.id and is_live(newest) and not is_stuck(newest)


def _drained_tasks_of_service(snapshot: Snapshot, service: Service, node: Node, now: float) -> Iterator[DrainedTask]:
    is_drained = node.spec.availability == AVAILABILITY_DRAIN and node.status.state == NODE_STATE_READY
    revision = snapshot.revisions.get(service.revision_id)
    if not is_drained or revision is None or service.removing or main_service_of(snapshot, service.id) is not None:
        return
    state = ServiceState(snapshot, service, revision, now)
    disruptions = DisruptionBudget(state)
    here = (task for task in snapshot.tasks.on_node(node.id) if task.service_id == service.id)
    for slot in state.slots({slot_key(task) for task in here if is_live(task)}):
        task = next(each for each in slot.current if each.node_id == node.id and is_live(each))
        if state.node_condition(task) is not NodeCondition.DRAINING:
            continue
        why = _why_successor_is_stuck(slot) if task.slot and not state.must_stop_even_without_successor(task) else ""
        missed = next((each.name for each in disruptions.blocking_slots(task) if each.is_lasting), "")
        yield DrainedTask(task, why or (missed and f"{missed} does not serve"), bool(why), missed)


def _why_successor_is_stuck(slot: Slot) -> str:
    successor, status = slot.newest, slot.newest.status
    is_prepared = is_healthy(successor) or status.state == successor.desired_state == TASK_STATE_READY
    if not slot.older or is_prepared or not is_stuck(successor):
        return ""
    if cause_of(status) == TASK_CAUSE_AWAITS_DATA:
        return "its data cannot move to another node"
    if is_unplaceable(successor):
        return f"its successor cannot start ({status.message})"
    error = next((task.status.error for task in reversed(slot.tasks) if task.status.error), "")
    return f"its successor fails to start ({error})" if error else "its successor does not become ready"
