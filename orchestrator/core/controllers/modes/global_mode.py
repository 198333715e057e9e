"""Global services have one slot on every suitable node.

A node is suitable if it meets the constraints, can run the image, is not drained and has not left the swarm. A paused node
keeps its task but gets no new one. If a node is down, its slot stays, and the task continues when the node returns.

If an update excludes a task's node, that task stays until a new task has found a node. A host that is renamed, and
so no longer meets a hostname constraint, keeps its task too, but gets no new one.
"""

from collections.abc import Collection, Hashable, Iterable, Sequence
from weakref import WeakKeyDictionary

from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.rules.task_causes import cause_of, has_left
from swarm.specs.images.platforms import runs_on
from swarm.specs.scheduling.constraints import HOST_NAME, parse_constraint
from swarm.specs.scheduling.modes import mode_name
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    NODE_STATE_READY,
    TASK_CAUSE_NO_SUITABLE_NODE,
    TASK_STATE_ASSIGNED,
    UPDATE_STATE_UNSPECIFIED,
    Node,
    Service,
    ServiceSpec,
    Task,
)

from orchestrator.core.controllers.disruption import DisruptionBudget
from orchestrator.core.controllers.modes.mode import Mode, SlotArrangement
from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot, stop_task
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.queries.renamed_hosts import meets_constraint_now_or_before_rename
from orchestrator.core.queries.team_rules import service_and_team_constraints
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.store.states import is_live, is_unplaceable, is_wanted
from orchestrator.core.store.tables import NodeTable
from orchestrator.core.store.task_table import SlotKey

_SUITABLE: WeakKeyDictionary[NodeTable, dict[Hashable, tuple[int, list[str]]]] = WeakKeyDictionary()


class Global(Mode):
    name = "global"
    follows_nodes = True

    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        active, paused = _active_node_count_and_paused_ids(snapshot, service)
        suitable = active + sum(any(map(is_wanted, tasks)) for _, tasks in snapshot.tasks.slots(service.id, paused))
        if any(
            parse_constraint(text).key == HOST_NAME for text in service_and_team_constraints(snapshot, service.spec)
        ):
            suitable += _count_ready_nodes(snapshot, _renamed_nodes_keeping_tasks(snapshot, service))
        return suitable or _count_ready_nodes(snapshot, nodes_keeping_old_tasks(snapshot, service))

    def arrange_slots(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        nodes = view.snapshot.nodes
        changed = nodes if view.keys is None else [nodes[str(key)] for key in view.keys if key in nodes]
        allowed = _allowed_nodes(view.snapshot, changed, view.service.spec)
        used = {slot.key for slot in slots if slot.current}
        leaving = {slot.key for slot in slots if slot.leaving}
        excluded = [slot for slot in slots if slot.current and slot.key not in allowed]
        kept = (
            nodes_keeping_old_tasks(view.snapshot, view.service)
            | _renamed_nodes_keeping_tasks(view.snapshot, view.service)
            if excluded
            else ()
        )
        changes = _stop_slots_within_disruption_budget(view, [slot for slot in excluded if slot.key not in kept])
        running = {node_id for node_id, node in sorted(allowed.items()) if _should_suitable_node_have_task(node, used)}
        changes += [view.new_task(node_id, opens_slot=True) for node_id in sorted(running - used - leaving)]
        return SlotArrangement(changes, [slot for slot in slots if slot.current and slot.key in running])

    def arrange_slots_while_waiting(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        """While the service waits for a dependency, keeps its slots on ready nodes and stops tasks on removed or drained nodes.

        A task on a node that is removed, drained or down is not replaced, because the new task would be on the same node."""
        go, stay = [], []
        for slot in slots:
            node = view.snapshot.nodes.get(str(slot.key))
            if node is None or _is_drained_or_has_left(node):
                go.append(slot)
            elif node.status.state == NODE_STATE_READY:
                stay.append(slot)
        return SlotArrangement(_stop_slots_within_disruption_budget(view, go), stay)


def _count_ready_nodes(snapshot: Snapshot, node_ids: Iterable[str]) -> int:
    return sum(snapshot.nodes[id_].status.state == NODE_STATE_READY for id_ in node_ids)


def _stop_slots_within_disruption_budget(view: ServiceView, slots: Sequence[Slot]) -> list[Change]:
    """Stops the tasks of these slots.

    A task on a drained node keeps running while too many of the service's other tasks are unavailable."""
    disruptions = DisruptionBudget(view, view.keys, view.idle)
    has_quorum = forms_quorum(view.snapshot, view.service)
    return [
        stop_task(task)
        for slot in slots
        for task in slot.current
        if view.node_condition(task) is not NodeCondition.DRAINING
        or (disruptions.try_reserve_stop(task) if has_quorum else not disruptions.blocking_slots(task))
    ]


def nodes_keeping_old_tasks(snapshot: Snapshot, service: Service) -> set[str]:
    """The ids of the nodes that keep a global service's old tasks, although the new spec no longer allows these nodes.

    They keep the tasks only until a task of the new spec has found a node."""
    revision = snapshot.revisions.get(service.revision_id)
    is_updating = service.update_status.state in (UPDATE_STATE_UNSPECIFIED, *IN_PROGRESS)
    if revision is None or not is_updating or not may_keep_old_global_tasks(service):
        return set()
    state = ServiceState(snapshot, service, revision, now=0.0)
    kept = set()
    for task in filter(is_live, snapshot.tasks.of_service(service.id)):
        if not state.has_old_spec(task):
            if state.node_condition(task) is NodeCondition.OK and _is_assigned_or_has_suitable_node(task):
                return set()
        elif _is_excluded_by_update(state, task):
            kept.add(task.node_id)
    return kept


def _renamed_nodes_keeping_tasks(snapshot: Snapshot, service: Service) -> set[str]:
    """The ids of the nodes that fail the service's hostname constraint since they were renamed, but keep their task.

    Only a task with the service's current spec is kept."""
    revision = snapshot.revisions.get(service.revision_id)
    if revision is None:
        return set()
    state, kept = ServiceState(snapshot, service, revision, now=0.0), set()
    for task in filter(is_live, snapshot.tasks.of_service(service.id)):
        node = snapshot.nodes.get(task.node_id)
        if node is None or task.status.state < TASK_STATE_ASSIGNED or state.has_old_spec(task):
            continue
        if _allowed_nodes(snapshot, [node], service.spec, task) and not _allowed_nodes(snapshot, [node], service.spec):
            kept.add(node.id)
    return kept


def may_keep_old_global_tasks(service: Service) -> bool:
    """Whether this is a global service that keeps its old tasks while an update fits no node.

    False if the service is stopped. Also False while `stack deploy` stops its tasks on purpose, with a constraint that
    no node meets (`UNFINISHED_DEPLOY`)."""
    is_global = mode_name(service.spec) == Global.name and not service.stopped
    is_on_purpose = UNFINISHED_DEPLOY in service.spec.task.placement.constraints
    return is_global and not is_on_purpose


def _is_assigned_or_has_suitable_node(task: Task) -> bool:
    """Whether the task is assigned, or has a suitable node and only waits for data or an address.

    The second case counts because an old task may hold that data or address. If the old task waited, neither could proceed."""
    is_refused = cause_of(task.status) == TASK_CAUSE_NO_SUITABLE_NODE
    return task.status.state >= TASK_STATE_ASSIGNED or (is_unplaceable(task) and not is_refused)


def _is_excluded_by_update(state: ServiceState, task: Task) -> bool:
    """Whether the task's node meets the task's own spec, but not the service's new spec."""
    snapshot, condition = state.snapshot, state.node_condition(task)
    own = snapshot.revisions.get(task.revision_id)
    if (
        own is None
        or task.status.state < TASK_STATE_ASSIGNED
        or condition not in (NodeCondition.OK, NodeCondition.LOST)
    ):
        return False
    node = [snapshot.nodes[task.node_id]]
    return bool(_allowed_nodes(snapshot, node, own.spec, task)) and not _allowed_nodes(
        snapshot, node, state.service.spec
    )


def node_ids_that_should_have_task(snapshot: Snapshot, service: Service, used: Collection[SlotKey]) -> list[str]:
    """The ids of the nodes that should have a task now. `used` contains the nodes that have one."""
    allowed = _allowed_nodes(snapshot, snapshot.nodes, service.spec)
    return sorted(node_id for node_id, node in allowed.items() if _should_suitable_node_have_task(node, used))


def _active_node_count_and_paused_ids(snapshot: Snapshot, service: Service) -> tuple[int, list[str]]:
    """The number of active nodes and the ids of the paused ones, among the suitable nodes that are up.

    Every service listing needs this, and nodes seldom change. So the result is cached until a node changes."""
    known = _SUITABLE.setdefault(snapshot.nodes, {})
    key = service.spec.task.placement.SerializeToString(), *service_and_team_constraints(snapshot, service.spec)
    if key not in known:
        allowed = _allowed_nodes(snapshot, snapshot.nodes, service.spec)
        up = [node for node in allowed.values() if node.status.state == NODE_STATE_READY]
        paused = [node.id for node in up if node.spec.availability == AVAILABILITY_PAUSE]
        known[key] = len(up) - len(paused), paused
    return known[key]


def _allowed_nodes(
    snapshot: Snapshot, nodes: Iterable[Node], spec: ServiceSpec, task: Task | None = None
) -> dict[str, Node]:
    """The nodes that may keep a task with this spec, by id.

    With `task`, a node is also allowed if it met a hostname constraint before its host was renamed."""
    placement = spec.task.placement
    constraints = [parse_constraint(text) for text in service_and_team_constraints(snapshot, spec)]
    return {
        node.id: node
        for node in nodes
        if not _is_drained_or_has_left(node)
        and all(
            meets_constraint_now_or_before_rename(node, task, each) if task else each.allows(node)
            for each in constraints
        )
        and runs_on(placement.platforms, node.description)
    }


def _is_drained_or_has_left(node: Node) -> bool:
    return node.spec.availability == AVAILABILITY_DRAIN or has_left(node)


def _should_suitable_node_have_task(node: Node, used: Collection[SlotKey]) -> bool:
    """Whether a suitable node should have a task now: it must be ready, and if it is paused, it must have a task already.

    `used` contains the ids of the nodes that have a task."""
    return node.status.state == NODE_STATE_READY and (node.spec.availability != AVAILABILITY_PAUSE or node.id in used)
