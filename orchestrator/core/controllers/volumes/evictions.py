"""Begins the moves of volumes that follow from drains, constraints and full nodes, not from a user's command. Pure.

A *group* is a set of volumes on one node that must move together. An `Owner` names a slot by service id and number.

* Every volume that may move (`volumes.departures`) leaves a drained node that is up, whenever a target has room for its tasks.
* A task's volumes move if its constraints exclude their node, or if they are on several nodes. They stay if another slot
  uses them. A directory of the host never moves, so the volumes of its slot move to that host.
* If a task's node is full and its volumes are empty, they move to a node with room. That can happen after
  `volume promote --empty`.

The volumes that tasks use all begin to move at once, so that their targets keep room for them. The source node limits
how many it sends at a time. Volumes that no task needs are queued, and only MAX_IDLE_MOVES groups of them move at a
time.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from swarm.specs.storage.volumes import volume_mounts
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_STATE_READY,
    TASK_CAUSE_AWAITS_DATA,
    Node,
    Service,
    Task,
    TaskSpec,
    Volume,
)

from orchestrator.core.controllers.volumes.ranking import best_target_node
from orchestrator.core.queries.node_filters import all_node_requirements
from orchestrator.core.queries.pods import revision_with_listed_sidecars
from orchestrator.core.scheduler.empty_volumes import has_room_for_task
from orchestrator.core.store import Change, ObjectChange, Snapshot, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.states import holds_node_resources, is_live, is_wanted
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.contents import needs_backup_repository_scan
from orchestrator.core.volumes.copies import requirements_for_copy_node
from orchestrator.core.volumes.departures import (
    MEANT_TO_STAY,
    groups_with_stay_causes,
    may_drain_skip,
    volume_moving_away_from,
    volume_names_on,
)
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.groups import MoveGroup, move_groups_of
from orchestrator.core.volumes.locations import locate_slot_data
from orchestrator.core.volumes.moves import begin_group_move
from orchestrator.core.volumes.primary_nodes import create_or_update, volume_report_of
from orchestrator.core.volumes.room import FreeResources, requirements_of_slots
from orchestrator.core.volumes.slots import is_new_and_empty, is_volume_empty_on_node
from orchestrator.core.volumes.targets import MoveTargets
from orchestrator.core.volumes.users import Owner, VolumeSlotIndex

MAX_IDLE_MOVES = 8  # groups that leave one node at a time, if no task needs them
STEP = "the controller that starts automatic volume moves"


def may_affect_volume_moves(change: ObjectChange, *, is_blocked: bool) -> bool:
    """Whether a change in the store may begin or end the move of a volume.

    `is_blocked` says that in the last round, a volume should have moved and could not."""
    old, new = change.old, change.new
    if change.kind is kinds.TASK:
        if isinstance(new, Task) and new.status.cause == TASK_CAUSE_AWAITS_DATA and is_live(new):
            return True
        return (
            is_blocked
            and isinstance(old, Task)
            and _wanted_and_holds_resources_flags(old) != _wanted_and_holds_resources_flags(new)
        )
    if isinstance(old, Node) and isinstance(new, Node):
        return is_blocked and _node_resources_and_problems(old) != _node_resources_and_problems(new)
    if change.kind is kinds.SERVICE:
        return is_blocked or (
            isinstance(old, Service) and _constraints_if_it_has_mounts(old) != _constraints_if_it_has_mounts(new)
        )
    return is_blocked and change.kind is kinds.CLUSTER


def _wanted_and_holds_resources_flags(obj: object) -> tuple[bool, bool]:
    return (is_wanted(obj), holds_node_resources(obj)) if isinstance(obj, Task) else (False, False)


def _node_resources_and_problems(node: Node) -> tuple[object, ...]:
    return node.description.problems, node.description.resources, node.description.memory_reserve_bytes


def _constraints_if_it_has_mounts(obj: object) -> list[str]:
    task = obj.spec.task if isinstance(obj, Service) else TaskSpec()
    return list(task.placement.constraints) if task.container.mounts else []


def may_need_volume_move(snapshot: Snapshot, task: Task) -> bool:
    """Whether a task without a node may need its volumes moved before it can start.

    This is a quick check, because a round may have thousands of such tasks."""
    pod = revision_with_listed_sidecars(snapshot, task) if task.slot and not task.node_id and is_live(task) else None
    if pod is None:
        return False
    spec, inherited = (
        pod.spec.task,
        [each.node_id for each in anonymous.anonymous_volumes_inherited_by(snapshot, task) if each.binds],
    )
    count = len(volume_mounts(spec)) + len(inherited)
    if count != 1 or any(directories_pinning_task(snapshot, task)):
        return count > 0
    constraints = all_node_requirements(snapshot, task.service_id, spec).constraints
    if not constraints and not snapshot.nodes.drained():
        return False
    location = locate_slot_data(snapshot, task, spec)
    node = snapshot.nodes.get(location.node_id) if location else None
    return node is not None and (
        node.spec.availability == AVAILABILITY_DRAIN or not all(each.allows(node) for each in constraints)
    )


@dataclass
class VolumeEvictions:
    """Begins the automatic moves of volumes for one round.

    `decide` collects them in `changes`, and applies each to `snapshot`."""

    snapshot: Snapshot
    now: float
    new_id: Callable[[], str]
    max_idle_moves: int = MAX_IDLE_MOVES
    changes: list[Change] = field(default_factory=list)
    is_blocked: bool = False  # a volume should move, but cannot

    def __post_init__(self) -> None:
        self._users = VolumeSlotIndex(self.snapshot)  # no move that begins changes where a slot has its data
        self._rooms = FreeResources(self.snapshot, self._users)

    def decide(self, faults: Faults) -> None:
        """Begins the moves that drains, constraints and full nodes call for, and collects them in `changes`."""
        for node in sorted(self.snapshot.nodes.drained(), key=lambda each: each.id):
            if node.status.state == NODE_STATE_READY:
                with faults.guard(STEP):
                    self._move_volumes_off_drained_node(node)
        waiting = (task for task in self.snapshot.tasks.unplaced() if may_need_volume_move(self.snapshot, task))
        for owner in sorted({(task.service_id, task.slot) for task in waiting if task.slot}):
            with faults.guard(STEP):
                self._move_volumes_to_allowed_node(owner)
        for task in sorted(filter(_is_replica_awaiting_data, self.snapshot.tasks.unplaced()), key=lambda each: each.id):
            with faults.guard(STEP):
                self._move_empty_volumes_off_full_node(task)

    def _move_empty_volumes_off_full_node(self, task: Task) -> None:
        snapshot, owner = self.snapshot, (task.service_id, task.slot)
        places = self._volume_names_by_node(owner)
        node = snapshot.nodes.get(min(places, default="")) if len(places) == 1 else None
        if node is None or node.status.state != NODE_STATE_READY:
            return
        demand = requirements_for_copy_node(snapshot, snapshot.services[task.service_id])
        if has_room_for_task(snapshot, node, demand, task):
            return
        for group in move_groups_of(snapshot, self._users, node, places[node.id]):
            volumes = [snapshot.volumes.on_node(name, node.id) or Volume() for name in group.names]
            is_resting = all(each.home.node_id and not each.home.next_node_id for each in volumes)
            is_empty = all(
                is_new_and_empty(snapshot, each) or is_volume_empty_on_node(snapshot, node, each.spec.name)
                for each in volumes
            )
            if is_resting and is_empty and _is_movable_and_used_only_by(group, owner):
                roomy = filter(MoveTargets(snapshot, self._users, group, self._rooms).is_valid_target, snapshot.nodes)
                self._try_begin_move(group, min(roomy, key=lambda each: each.id, default=None))

    def _move_volumes_off_drained_node(self, node: Node) -> None:
        """Begins to move the volumes off a drained node.

        A node may have hundreds of volumes that no service mounts. Their groups and targets are computed only while fewer
        than `max_idle_moves` groups without tasks are moving."""
        left = {used.name for used in node.description.used_volumes if used.left_behind}
        gone = {name for name in left if _has_other_primary_node(self.snapshot, name, node)}
        names = [name for name in volume_names_on(self.snapshot, self._users, node) if name not in gone]
        unused = {
            name: volume_moving_away_from(self.snapshot, name, node) for name in names if not self._users.mounts(name)
        }
        room = self.max_idle_moves - sum(not volume_report_of(node, each).problem for each in unused.values() if each)
        room = self._move_given_volumes_off_node(node, [name for name in names if name not in unused], room)
        queue = sorted((name for name, moving in unused.items() if not moving), key=lambda name: (name in left, name))
        while queue and room > 0:
            next_ones, queue = queue[:room], queue[room:]
            room = self._move_given_volumes_off_node(node, next_ones, room)

    def _move_given_volumes_off_node(self, node: Node, names: Sequence[str], room: int) -> int:
        """Begins to move these volumes off a drained node.

        `room` limits the moves of idle groups, that is, of volumes that no task needs. Returns `room` minus the idle groups
        among these volumes that are now moving, except those whose transfer reports a problem."""
        waiting = []
        for group, causes in groups_with_stay_causes(self.snapshot, self._users, node, names):
            moves = [volume_moving_away_from(self.snapshot, name, node) for name in group.names]
            if all(moves):
                room -= group.is_idle and not any(volume_report_of(node, each).problem for each in moves if each)
            elif any(causes):
                self.is_blocked |= not MEANT_TO_STAY.issuperset(causes)
            else:
                waiting.append(group)
        for group in sorted(waiting, key=lambda each: each.is_idle):
            if not group.is_idle or room > 0:
                has_begun = self._try_begin_move(
                    group, best_target_node(self.snapshot, self._users, group, self._rooms)
                )
                room -= has_begun and group.is_idle
        return room

    def _move_volumes_to_allowed_node(self, owner: Owner) -> None:
        """Brings the volumes of a waiting slot to one node that its constraints allow."""
        service, places = self.snapshot.services.get(owner[0]), self._volume_names_by_node(owner)
        bound = {
            each.data.node_id
            for each in directories_pinning_task(self.snapshot, Task(service_id=owner[0], slot=owner[1]))
        }
        nodes = _nodes_if_all_ready(self.snapshot, {*places, *bound})
        if service is None or not nodes:
            return
        constraints = requirements_for_copy_node(self.snapshot, service).constraints
        allowed = {node.id for node in nodes if all(each.allows(node) for each in constraints)}
        if len(nodes) == len(allowed) == 1:
            return
        groups = [
            group for node in nodes for group in self._volume_groups_that_must_move(node, places.get(node.id, ()))
        ]
        if any(map(self._is_group_moving, groups)):
            return
        staying = [node for node in nodes if node.id in bound]
        staying += (group.node for group in groups if not _is_movable_and_used_only_by(group, owner))
        self._gather_volumes_on_one_node(groups, staying, allowed)

    def _volume_groups_that_must_move(self, node: Node, names: Sequence[str]) -> list[MoveGroup]:
        groups = move_groups_of(self.snapshot, self._users, node, names)
        return [group for group in groups if not may_drain_skip(self.snapshot, group)]

    def _is_group_moving(self, group: MoveGroup) -> bool:
        return any(volume_moving_away_from(self.snapshot, name, group.node) for name in group.names)

    def _gather_volumes_on_one_node(
        self, groups: Sequence[MoveGroup], staying: Sequence[Node], allowed: Collection[str]
    ) -> None:
        """Begins to move the groups of volumes to one node, preferably an `allowed` node that already has one of the groups.

        `staying` lists the nodes with data that cannot move. If there are any, the groups move only if all that data is on
        a single allowed node, which is then the target."""
        anchor = next((node for node in (*staying, *(group.node for group in groups)) if node.id in allowed), None)
        if any(node is not anchor for node in staying):
            self.is_blocked = True
            return
        for group in groups:
            if group.node is not anchor:
                anchor = anchor or best_target_node(self.snapshot, self._users, group, self._rooms)
                suits = anchor is not None and MoveTargets(
                    self.snapshot, self._users, group, self._rooms
                ).is_valid_target(anchor)
                self._try_begin_move(group, anchor if suits else None)

    def _volume_names_by_node(self, owner: Owner) -> Mapping[str, Sequence[str]]:
        """The names of a slot's volumes, by the node that has them."""
        places: dict[str, list[str]] = {}
        for name in self._users.volume_names_of_slot(*owner):
            if node_id := self._users.node_id_of_volume(name, owner):
                places.setdefault(node_id, []).append(name)
        return places

    def _try_begin_move(self, group: MoveGroup, target: Node | None) -> bool:
        """Begins to move the group to the target if it can, and returns whether it moves now."""
        snapshot = self.snapshot
        declared = filter(None, map(snapshot.volumes.by_name, group.names))
        if target is None or any(needs_backup_repository_scan(snapshot, volume) for volume in declared):
            self.is_blocked = True
            return False
        changes = []
        for volume in begin_group_move(snapshot, self._users, group, target.id, self.now, ids=self.new_id):
            moving = volume_moving_away_from(snapshot, volume.spec.name, group.node)
            if moving is None or moving.home.next_node_id != target.id:
                changes.append(create_or_update(snapshot, volume))
        self._rooms.reserve(target, requirements_of_slots(snapshot, group.users))
        self.snapshot = snapshot.with_changes(changes)
        self.changes += changes
        return True


def _has_other_primary_node(snapshot: Snapshot, name: str, node: Node) -> bool:
    volume = snapshot.volumes.on_node(name, node.id)
    return volume is not None and volume.home.node_id not in ("", node.id)


def _is_replica_awaiting_data(task: Task) -> bool:
    """Whether a replicated service's task is pending, because it cannot start on the node that has its data."""
    return bool(task.slot) and task.status.cause == TASK_CAUSE_AWAITS_DATA and is_live(task)


def _nodes_if_all_ready(snapshot: Snapshot, node_ids: Collection[str]) -> list[Node]:
    """The nodes with these ids, sorted by id. Empty if any of them is missing or not ready."""
    nodes = filter(None, map(snapshot.nodes.get, sorted(node_ids)))
    ready = [node for node in nodes if node.status.state == NODE_STATE_READY]
    return ready if len(ready) == len(node_ids) else []


def _is_movable_and_used_only_by(group: MoveGroup, owner: Owner) -> bool:
    """Whether the group of volumes may move, and no slot other than `owner` uses it."""
    others = (user for user in group.users if user.owner != owner and user.is_kept and user.node_id)
    return not any(each.cause for each in group.members) and not any(others)
