"""Plans moves of tasks from crowded nodes to emptier ones, for example to new nodes.

The load has several levels, as in the scheduler: the service's tasks in each *branch* (a group of nodes with the same value
for a placement preference, such as a zone), then the service's tasks on the node, then all tasks on the node. A move must
make the load more even at the first level that it changes. So each move lowers the sum of the squared loads at that level,
and tasks can never move in circles.

A move creates another task in the slot, with a fixed node. The slot's controller then replaces the old task. The new task
starts first, unless the service's update order is explicitly stop-first.

Only healthy tasks of replicated services move. The service must not be updating, and its tasks must not use volumes or host
directories.

The *members* of a *quorum* are tasks that need a majority to work, as in etcd. They move only to get onto separate nodes or
zones, one at a time (`separation`).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.specs.networking.networks import partner_of
from swarm.specs.storage.writers import keeps_data
from swarm.v1.types_pb2 import (
    TASK_STATE_FAILED,
    TASK_STATE_REJECTED,
    UPDATE_STATE_COMPLETED,
    UPDATE_STATE_ROLLBACK_COMPLETED,
    UPDATE_STATE_UNSPECIFIED,
    Node,
    Service,
    Task,
)

from orchestrator.core.controllers.disruption import has_serving_task
from orchestrator.core.controllers.majority import blocking_members, health_of_members
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.separation import plan_quorum_member_moves
from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, Slot
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.queries.node_filters import NodeRequirements, Refusals, all_node_requirements
from orchestrator.core.queries.quorums import forms_quorum, services_replicating_data_of
from orchestrator.core.queries.tallies import NodeTally, tally_node
from orchestrator.core.queries.volumes import mount_holds_data
from orchestrator.core.scheduler.members import destination_node_of
from orchestrator.core.scheduler.spread import BranchKey, spread_branches_of_node
from orchestrator.core.services.update_defaults import advice_to_set_parallelism, effective_parallelism
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_healthy, is_live

FAILURE_WINDOW = 300.0  # seconds; no task moves to a node on which the service failed within this time
_IDLE = (UPDATE_STATE_UNSPECIFIED, UPDATE_STATE_COMPLETED, UPDATE_STATE_ROLLBACK_COMPLETED)


class Move(NamedTuple):
    task: Task
    node_id: str  # the new node
    has_volumes: bool = False  # they move first, and take the task along


@dataclass
class MovePlan:
    """The planned moves of tasks. Those in `begin` may start now.

    Those in `later` must wait, because of the service's update parallelism or because a quorum moves one member at a time."""

    begin: list[Move] = field(default_factory=list)
    later: list[Move] = field(default_factory=list)
    under_way: bool = False  # earlier replacements have not finished yet
    holds: list[str] = field(default_factory=list)  # for each service whose moves wait for a task that does not serve


def plan_moves(
    snapshot: Snapshot, services: Iterable[Service], now: float, *, with_volumes: Collection[str] = ()
) -> MovePlan:
    """Plans moves of tasks to other nodes until no further move would make the load more even.

    `now` is the wall-clock time. `with_volumes` has the ids of the services whose tasks may move together with their volumes.
    Such a task moves only to get away from the node or zone of another task that replicates the same data."""
    services = list(services)
    tallies = _node_loads_after_replacements(snapshot)
    plan = MovePlan()
    movable = [
        found for service in services if (found := _MovableService.of(snapshot, service, tallies, now)) is not None
    ]
    plan.under_way = any(found.under_way for found in movable)
    for own in (True, False):  # first spread each service, which often spreads the total load too
        while _try_plan_one_move_per_service(movable, plan, own=own):
            pass
    waiting = {move.task.service_id for move in plan.later} - {move.task.service_id for move in plan.begin}
    plan.holds = [
        found.describe_blocked_moves(snapshot) for found in movable if found.missing and found.service.id in waiting
    ]
    for group in _replica_groups_to_spread(snapshot, services, with_volumes):
        _plan_quorum_spread(snapshot, group, with_volumes, plan, now)
    return plan


def plan_moves_off_current_nodes(snapshot: Snapshot, tasks: Sequence[Task], now: float) -> list[Move]:
    """Plans a move to the best other node for each of these tasks that may move, even if the load gets less even."""
    tallies, moves = _node_loads_after_replacements(snapshot) if tasks else {}, []
    for service in filter(None, map(snapshot.services.get, sorted({task.service_id for task in tasks}))):
        movable = _MovableService.of(snapshot, service, tallies, now)
        for task in tasks:
            if movable is not None and (move := movable.best_move_for_task(task)) is not None:
                movable.apply_move_to_counts(move)
                moves.append(move)
    return moves


def _node_loads_after_replacements(snapshot: Snapshot) -> dict[str, NodeTally]:
    """The tasks and reservations of each node once the task replacements in progress have finished, by node id.

    If a slot has several live tasks, only the newest is included in the task counts."""
    tallies = {node.id: tally_node(snapshot, node) for node in snapshot.nodes}
    for service in snapshot.services:
        for _, tasks in snapshot.tasks.slots(service.id):
            if len(tasks) > 1:
                for task in list(filter(is_live, tasks))[:-1]:
                    _subtract_task(tallies, task)
    return tallies


def _try_plan_one_move_per_service(movable: Iterable[_MovableService], plan: MovePlan, *, own: bool) -> bool:
    """Adds the best move of each service to the plan. Returns whether there was any."""
    moved = False
    for found in movable:
        if (move := found.best_move(own=own)) is not None:
            found.apply_move_to_counts(move)
            (plan.begin if found.room > 0 else plan.later).append(move)
            found.room -= 1
            moved = True
    return moved


def _replica_groups_to_spread(
    snapshot: Snapshot, services: Iterable[Service], with_volumes: Collection[str]
) -> Iterable[list[Service]]:
    """The services whose tasks may move so that a quorum's members do not share a node or zone, grouped by quorum.

    A service in `with_volumes` that has no quorum but a volume for each slot is a group of its own. Services with an
    unfinished update are omitted."""
    groups: dict[str, list[Service]] = {}
    for service in services:
        peers = services_replicating_data_of(snapshot, service)
        if (
            peers
            and (forms_quorum(snapshot, service) or service.id in with_volumes)
            and _has_no_pending_change(service)
        ):
            groups.setdefault(peers[0].id, []).append(service)
    return groups.values()


def _has_no_pending_change(service: Service) -> bool:
    return not (service.removing or service.waiting) and service.update_status.state in _IDLE


def _plan_quorum_spread(
    snapshot: Snapshot, group: Sequence[Service], with_volumes: Collection[str], plan: MovePlan, now: float
) -> None:
    """Adds the moves to `plan` that put the members of one quorum on different nodes and in different zones."""
    state = ServiceState(snapshot, group[0], snapshot.revisions[group[0].revision_id], now)
    member_health = health_of_members(state)
    members = [each.member for each in member_health]
    allowed = {each.id for each in group if each.id in with_volumes or not keeps_data(each.spec.task)}
    is_moving = any(each.is_healthy and destination_node_of(snapshot, each) != each.node_id for each in members)
    plan.under_way |= is_moving
    movable = [each for each in members if each.service.id in allowed]
    for number, found in enumerate(plan_quorum_member_moves(snapshot, members, movable, now)):
        needed = blocking_members(member_health, [found.member.id])
        may_begin = not (number or is_moving or needed)
        (plan.begin if may_begin else plan.later).append(Move(found.task, found.node_id, found.has_volumes))
        if not number and (missing := [each.member.name for each in needed if not each.is_changing]):
            plan.holds.append(
                f"{found.member.name} cannot move to another node while {missing[0]} does not serve, "
                f"because their quorum would lose its majority; repair {missing[0]} first"
            )


def _subtract_task(tallies: dict[str, NodeTally], task: Task) -> None:
    found = tallies.get(task.node_id)
    if found is not None:
        found.tasks -= 1
        found.by_service[task.service_id] = found.by_service.get(task.service_id, 0) - 1


@dataclass
class _MovableService:
    """A service whose tasks may move, and the nodes that may run them."""

    service: Service
    demand: NodeRequirements
    preferences: Sequence[str]
    tallies: dict[str, NodeTally]
    targets: list[NodeTally]
    tasks: dict[str, list[Task]]  # the movable tasks by node
    under_way: int
    room: int  # how many moves may still begin now
    missing: list[Task]  # the newest task of each slot that does not serve

    @classmethod
    def of(
        cls, snapshot: Snapshot, service: Service, tallies: dict[str, NodeTally], now: float
    ) -> _MovableService | None:
        revision = snapshot.revisions.get(service.revision_id)
        if (
            revision is None
            or not _has_no_pending_change(service)
            or forms_quorum(snapshot, service)
            or not mode_of(service).may_move
        ):
            return None
        state = ServiceState(snapshot, service, revision, now)
        spec = state.spec_with_sidecars
        mounts_data = any(mount_holds_data(snapshot, each) for each in spec.container.mounts)
        if mounts_data or state.anonymous_data_path or partner_of(spec):
            return None
        slots = [slot for slot in state.slots() if slot.current]
        if any(state.is_outdated(slot.newest) for slot in slots):
            return None
        demand = all_node_requirements(snapshot, service.id, spec)
        failed = _recent_failures_by_node(snapshot, service, now)
        by_node: dict[str, list[Task]] = {}
        for slot in slots:
            if _is_slot_settled_and_healthy(state, slot):
                by_node.setdefault(slot.newest.node_id, []).append(slot.newest)
        unsettled = sum(not _is_slot_settled_and_healthy(state, slot) for slot in slots)
        return cls(
            service,
            demand,
            spec.placement.spread,
            tallies,
            [
                found
                for node_id, found in sorted(tallies.items())
                if not failed[node_id] and demand.why_node_is_unsuitable(found.node, Refusals()) is None
            ],
            by_node,
            sum(bool(slot.older) for slot in slots),
            effective_parallelism(service.spec.update, len(slots)) - unsettled,
            [slot.newest for slot in slots if not has_serving_task(state, slot)],
        )

    def describe_blocked_moves(self, snapshot: Snapshot) -> str:
        """A warning that names a task which is not healthy and so blocks the service's moves, with the remedies."""
        name = self.service.spec.name
        command = advice_to_set_parallelism(snapshot, self.service, len(self.missing) + 1)
        return (
            f"no task of {name} can move to another node while {name_of_task(self.missing[0])} does not serve; "
            f"repair that task, or let more tasks be replaced at once: {command}"
        )

    def best_move(self, *, own: bool) -> Move | None:
        """The move that evens out the load most, or None if none helps.

        With `own`, it must spread this service's own tasks better; evening out only the total load is not enough."""
        branches = self._tasks_per_branch()
        even = (0,) * (len(self.preferences) + 2)
        found: tuple[tuple[int, ...], str, str] | None = None
        for source, tasks in self.tasks.items():
            for target in self.targets:
                if not tasks or target.node.id == source or self._should_avoid_node(target):
                    continue
                change = self._change_of_imbalance(branches, self.tallies[source], target)
                helps = change[:-1] < even[:-1] if own else change < even
                better = helps and (found is None or (change, source, target.node.id) < found)
                if better and self.demand.why_node_has_no_room(target, tasks[-1], Refusals()) is None:
                    found = change, source, target.node.id
        return None if found is None else Move(self.tasks[found[1]][-1], found[2])

    def best_move_for_task(self, task: Task) -> Move | None:
        """The move of this task that harms the balance least. None if it cannot move, or belongs to another service."""
        if task not in self.tasks.get(task.node_id, ()):
            return None
        branches, source = self._tasks_per_branch(), self.tallies[task.node_id]
        others = (each for each in self.targets if each is not source)
        able = (each for each in others if self.demand.why_node_has_no_room(each, task, Refusals()) is None)
        best = min(
            able,
            key=lambda each: (self._should_avoid_node(each), self._change_of_imbalance(branches, source, each)),
            default=None,
        )
        return None if best is None else Move(task, best.node.id)

    def _should_avoid_node(self, target: NodeTally) -> bool:
        return bool(target.conflicting_services(self.service.spec.name, self.demand.avoid, preferred=True))

    def apply_move_to_counts(self, move: Move) -> None:
        """Updates the counts of both nodes as if the move had happened."""
        self.tasks[move.task.node_id].remove(move.task)
        _subtract_task(self.tallies, move.task)
        self.tallies[move.node_id].add_task(move.task, self.demand.resources, self.demand.avoid)

    def _tasks_per_branch(self) -> Counter[BranchKey]:
        """The number of the service's tasks in each branch of the placement preferences."""
        counts: Counter[BranchKey] = Counter()
        if self.preferences:
            for found in self.tallies.values():
                for branch in self._branches_of_node(found.node):
                    counts[branch] += found.by_service.get(self.service.id, 0)
        return counts

    def _branches_of_node(self, node: Node) -> list[BranchKey]:
        return spread_branches_of_node(node, self.preferences)

    def _change_of_imbalance(
        self, branches: Counter[BranchKey], source: NodeTally, target: NodeTally
    ) -> tuple[int, ...]:
        """How a move from `source` to `target` would change the balance, with one number for each level of the load.

        Each number is half the change of the sum of the squared loads. Negative values mean a more even load."""
        change = [
            0 if left == entered else branches[entered] + 1 - branches[left]
            for left, entered in zip(
                self._branches_of_node(source.node), self._branches_of_node(target.node), strict=True
            )
        ]
        id_ = self.service.id
        change.append(target.by_service.get(id_, 0) + 1 - source.by_service.get(id_, 0))
        change.append(target.tasks + 1 - source.tasks)
        return tuple(change)


def _is_slot_settled_and_healthy(state: ServiceState, slot: Slot) -> bool:
    newest = slot.newest
    if slot.older or slot.leaving or not newest.node_id or not is_healthy(newest):
        return False
    settled_at = seconds_of(newest.status.recorded_at) + seconds_of(state.service.spec.update.delay)
    return settled_at <= state.now and state.node_condition(newest) is NodeCondition.OK


def _recent_failures_by_node(snapshot: Snapshot, service: Service, now: float) -> Counter[str]:
    """How often tasks of the service failed recently, by node. Ignores tasks from before the node's last change."""
    return Counter(
        task.node_id
        for task in snapshot.tasks.of_service(service.id)
        if task.status.state in (TASK_STATE_FAILED, TASK_STATE_REJECTED)
        and seconds_of(task.status.recorded_at) > now - FAILURE_WINDOW
        and (node := snapshot.nodes.get(task.node_id)) is not None
        and seconds_of(task.meta.created_at) >= seconds_of(node.meta.updated_at)
    )
