"""Assigns PENDING tasks to nodes.

The scheduler groups tasks by revision and filters the nodes once for each group. If no node has room for a task, the task
may still get the node of its predecessor in the slot. Then it starts after its predecessor has stopped (desired state READY),
even if the service's tasks should start first. Only in that place may it use the memory that the host reserves (`reserve`).
If the predecessor has exited, the slot still claims its place (`successors`), and the room for a rollback (`rollback_room`).

A task with volumes or host directories returns to the node where its slot ran last, because its data is there. If that node
cannot run it, a task with data there waits, and others get another node (`slots`). No constraint changes that. A new task
joins the services that volumes link it to, or waits for room there (`companions`).

A task also returns to the anonymous volumes of its slot, and inherits them. If their node is down, it waits only for a while.

Volumes with copies or backups have one primary node for all tasks (`volumes.homes`). The first task's node becomes it.

The members of a quorum prefer nodes and zones without other members (`members`).

Whatever chose the node, a task waits for the task that it replaces (`writers`) and for the current contents (`admission`).
On an isolated node it gets closed egress, or waits (`isolated_nodes`).

The main task of a pod is placed with the volumes, constraints and reservations of all its sidecars, which come first in the
next step. A loose sidecar goes to a node with a task of its partner. These are placed last, so their partners have nodes.
"""

from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby
from math import isfinite
from operator import itemgetter
from sys import maxsize

from swarm.basics.clock import timestamp
from swarm.specs.networking.networks import partner_of
from swarm.specs.networking.ports import PortKey, port_key
from swarm.specs.storage.volumes import leaves_files
from swarm.v1.types_pb2 import (
    NODE_STATE_READY,
    TASK_CAUSE_NO_SUITABLE_NODE,
    TASK_STATE_ASSIGNED,
    TASK_STATE_PENDING,
    TASK_STATE_READY,
    TASK_STATE_SHUTDOWN,
    GenericResource,
    Resources,
    Service,
    ServiceRevision,
    Task,
    Volume,
)

from orchestrator.core.queries.clones import closed_egress
from orchestrator.core.queries.isolated_nodes import is_isolated_node, nodes_closed_to
from orchestrator.core.queries.node_filters import Refusals, explain, explain_one, whole_demand
from orchestrator.core.queries.pods import listed_sidecars, pod_of_task, sidecar_task, sidecars_of, whole_pod
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.quorums import MemberId, forms_quorum, member_id
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.scheduler.avoidance import break_deadlock
from orchestrator.core.scheduler.members import Crowds, destinations
from orchestrator.core.scheduler.move_room import MoveRoom
from orchestrator.core.scheduler.node_cache import STEP, NodeCache
from orchestrator.core.scheduler.reserve import node_with_reserve, with_reserve
from orchestrator.core.scheduler.rollback_room import RollbackRoom
from orchestrator.core.scheduler.spread import PlacementRequest, SpreadTree, avoided_nodes, failing_node
from orchestrator.core.scheduler.successors import Groups, Successors
from orchestrator.core.scheduler.yielding import displaced_by
from orchestrator.core.store import Change, Decision, SetDesiredState, SetTaskStatus, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.store.decisions import Waiting, waiting_because
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.states import holds_place, is_live
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.admission import why_refused
from orchestrator.core.volumes.anonymous_waits import waits_for_last_write, waits_for_node
from orchestrator.core.volumes.companions import Companions, companions
from orchestrator.core.volumes.contents import awaited_node
from orchestrator.core.volumes.directories import directories_of
from orchestrator.core.volumes.homes import set_primary, volumes_with_primary
from orchestrator.core.volumes.remedies import why_not_on_primary, why_undecided
from orchestrator.core.volumes.shared_storage import why_not_alone
from orchestrator.core.volumes.slots import (
    has_data_on,
    local_volumes,
    primary_of,
    why_missing,
)
from orchestrator.core.volumes.ways_out import REMOVED, waits_beside, waits_for, waits_for_primary, why_removed
from orchestrator.core.volumes.writers import OldWriters


def step(
    snapshot: Snapshot,
    now: float,
    cache: NodeCache | None = None,
    allocated: Iterable[Task] = (),
    faults: Faults = STRICT,
) -> Decision:
    """Assigns all PENDING tasks. If no node is suitable, the task's status says why. `now` is the wall-clock time.

    `allocated` are further PENDING tasks, which the snapshot still has as NEW."""
    waiting = [task for task in snapshot.tasks.unplaced() if task.status.state == TASK_STATE_PENDING]
    waiting += allocated
    if not waiting:
        return Decision()
    groups = _groups(snapshot, waiting, faults)
    cache = cache or NodeCache()
    cache.count(snapshot, faults)
    changes: list[Change] = []
    sharing: Mapping[str, Companions] = {}
    with faults.guard(STEP):  # otherwise each group looks for its own
        sharing = companions(snapshot, (revision for revision, _ in groups))
    new_primaries: dict[str, Volume] = {}
    displaced: set[str] = set()
    members: dict[MemberId, str] = {}
    tried: set[str] = set()  # no task may stop for one that was set aside
    wakes: list[float] = []
    successors, rollback_room = Successors(snapshot, cache), RollbackRoom(snapshot, faults)
    writers, move_room = OldWriters(snapshot), MoveRoom(snapshot, faults)
    early = successors.hold_claims(groups, faults)
    for turn, (revision, alike) in enumerate((*early, *groups)):
        if not (tasks := [task for task in alike if task.id not in tried]):
            continue
        with faults.guard(STEP, kinds.SERVICE, revision.service_id), cache.undone_on_error():
            successors.release_claims(tasks)
            shared = (sharing or companions(snapshot, [revision]))[revision.id]
            group = _Group(snapshot, revision, cache, now, shared, dict(new_primaries), members, writers)
            needs_room = revision.spec.task.reservations.ByteSize() or any(task.host_ports for task in tasks)
            closed = chain(rollback_room.claims_against(revision), move_room.claims_against(tasks))
            with cache.holding(closed if needs_room and turn >= len(early) else ()):
                decided = list(group.place(tasks))
            if turn < len(early) and successors.held:  # those that wait try again when the other claims have ended
                decided = [change for change in decided if not isinstance(change, SetTaskStatus)]
                tried.update(id_ for _, id_ in map(key_of_change, decided))
            else:
                displaced |= group.displaced
                tried.update(task.id for task in tasks)
            changes += decided
            wakes += group.wakes
            new_primaries = group.new_primaries
    changes += (SetDesiredState(id_, TASK_STATE_SHUTDOWN) for id_ in sorted(displaced))
    changes += map(Update, new_primaries.values())
    with faults.guard(STEP):
        changes += list(break_deadlock(snapshot, [task for task in waiting if task.id in tried], changes, cache))
    return Decision(tuple(changes), min(filter(isfinite, wakes), default=None))


def _groups(snapshot: Snapshot, waiting: Iterable[Task], faults: Faults) -> Groups:
    """The tasks that are alike, with their revision, in the order in which they are placed."""
    by_pod: dict[tuple[str, ...], list[Task]] = {}
    for task in sorted(waiting, key=_order):
        by_pod.setdefault((task.revision_id, *task.sidecars), []).append(task)
    groups = []
    for tasks in by_pod.values():
        with faults.guard(STEP, kinds.SERVICE, tasks[0].service_id):
            if (whole := _whole(snapshot, tasks[0])) is not None:
                groups.append((_turn(snapshot, whole, tasks[0]), whole, tasks))
    return [(whole, tasks) for _, whole, tasks in sorted(groups, key=itemgetter(0))]


def _whole(snapshot: Snapshot, task: Task) -> ServiceRevision | None:
    """The task's revision, with what its sidecars need. That includes those that will join it later."""
    revision, listed = snapshot.revisions.get(task.revision_id), listed_sidecars(snapshot, task)
    sidecars = sidecars_of(snapshot, task.service_id)
    return revision and whole_pod(
        revision, (listed.get(each.id) or snapshot.revisions[each.revision_id] for each in sidecars)
    )


def _turn(snapshot: Snapshot, revision: ServiceRevision, task: Task) -> tuple[bool, int]:
    comes_last = has_low_priority(snapshot, task.service_name)
    return comes_last, -1 if task.partner_id else int(bool(partner_of(revision.spec.task)))


def _order(task: Task) -> tuple[int, str, int, str]:
    """Sorts the oldest tasks first. Tasks that are not committed yet have no index and come last."""
    return task.meta.created_index or 1 << 63, task.service_id, task.slot, task.id


def _is_among(node_ids: Collection[str], found: NodeTally) -> bool:
    return found.node.id in node_ids


@dataclass
class _Group:
    """The tasks of one revision."""

    snapshot: Snapshot
    revision: ServiceRevision
    cache: NodeCache
    now: float
    sharing: Companions
    new_primaries: dict[
        str, Volume
    ]  # the volumes that got their first primary node in this step; the group adds to them
    members: dict[MemberId, str]  # the same for the members of quorums, with their nodes
    writers: OldWriters

    def __post_init__(self) -> None:
        self.tallies = self.cache.tallies
        self.displaced: set[str] = set()  # ids of the tasks with low priority that must stop
        self.wakes: list[float] = []  # when tasks no longer wait for anonymous volumes
        self.at = timestamp(self.now)
        spec = self.revision.spec.task
        self.closed = nodes_closed_to(self.snapshot, spec)
        self.demand = whole_demand(self.snapshot, self.revision.service_id, spec)
        service = self.snapshot.services.get(self.revision.service_id)
        has_quorum = service is not None and forms_quorum(self.snapshot, service)
        self.places = destinations(self.snapshot, service) if service and has_quorum else {}
        self.places.update((id_, node_id) for id_, node_id in self.members.items() if id_ in self.places)

    def place(self, tasks: Sequence[Task]) -> Iterable[Change]:
        spec, others = self.revision.spec.task, []
        if not (spec.container.mounts or self.closed or any(map(self._follows_anonymous, tasks))):
            yield from self._place_all(tasks)
            return
        awaited = awaited_node(self.snapshot) if any(local_volumes(self.snapshot, spec, with_fresh=False)) else None
        unreported = "" if awaited is None else f"waits for {node_name(awaited)} to report its volumes after a recovery"
        for task in tasks:  # one by one, because the first may choose the primary node of the others
            found = volumes_with_primary(self.snapshot, spec, task.service_name, task.slot)
            volumes = [self.new_primaries.get(volume.id, volume) for volume in found]
            if message := unreported or self.writers.why_wait(task, spec):
                yield from self._wait(task, Waiting(message))
            elif (
                reason := why_not_alone(self.snapshot, task, spec)
                or waits_for_last_write(self.snapshot, task)
                or why_removed(self.snapshot, task, spec)
                or why_undecided(self.snapshot, volumes)
            ):
                yield from self._wait(task, reason)
            elif volumes:
                yield from self._place_on_primary(task, volumes)
            else:
                others.append(task)
        yield from self._admitted(others, self._place_all(others))

    def _follows_anonymous(self, task: Task) -> bool:
        return bool(anonymous.of_task(self.snapshot, task) or waits_for_last_write(self.snapshot, task))

    def _awaited(self, task: Task) -> list[anonymous.Inherited]:
        """The anonymous volumes that the task waits for. A sidecar's main task has waited for it."""
        found = [] if task.partner_id else anonymous.awaited(self.snapshot, task, self.now)
        self.wakes += (anonymous.awaited_until(self.snapshot, each) for each in found)
        return found

    def _return_to_anonymous(self, task: Task) -> Sequence[Change] | None:
        """Assigns a task to the node of its slot's anonymous volumes, or lets it wait. None: they do not decide."""
        awaited, refusals = self._awaited(task), Refusals()
        preferred = () if self.revision.spec.task.container.mounts else anonymous.of_task(self.snapshot, task)
        if not (volumes := awaited or preferred) or (found := self.tallies.get(volumes[0].node_id)) is None:
            return None
        if (assigned := self._assign_to(task, found, refusals, has_data=True)) is not None:
            return [assigned]
        why = explain_one(next(iter(refusals.counts)), refusals, self.demand)
        spec = self.revision.spec.task
        return list(self._wait(task, waits_for_node(self.snapshot, task, spec, awaited[0], why))) if awaited else None

    def _why_not_there(self, assigned: Task) -> Waiting | None:
        """The status of a task that something else has taken away from its anonymous volumes."""
        for each in self._awaited(assigned):
            if each.node_id != assigned.node_id:
                why = f"is not {self.snapshot.nodes.name_of(assigned.node_id)}, where it must run"
                return waits_for_node(self.snapshot, assigned, self.revision.spec.task, each, why)
        return None

    def _wait(self, task: Task, reason: Waiting) -> Iterable[Change]:
        return waiting_because(self.now, task, reason)

    def _admitted(self, tasks: Sequence[Task], changes: Iterable[Change]) -> Iterable[Change]:
        """Passes on the changes, except assignments to nodes where the tasks must not start, or not use their volumes."""
        waiting = {task.id: task for task in tasks}
        for change in changes:
            if isinstance(change, Update) and isinstance(assigned := change.object, Task):
                node = self.snapshot.nodes[assigned.node_id]
                if refusal := (
                    self.closed.get(node.id)
                    or why_refused(self.snapshot, assigned, self.revision.spec.task, node)
                    or self._why_not_there(assigned)
                ):
                    self.cache.touch(assigned.node_id)  # its tally has counted the task
                    yield from self._wait(waiting[assigned.id], refusal)
                    continue
                directories = (each.data for each in directories_of(self.snapshot, assigned))
                assigned.expected_directories.extend(each.name for each in directories if each.hostname)
            yield change

    def _place_on_primary(self, task: Task, volumes: Sequence[Volume]) -> Iterable[Change]:
        placed = [volume for volume in volumes if volume.home.node_id]
        changes = list(self._admitted([task], self._return_to(placed, task) if placed else self._place_all([task])))
        assigned = (each.object for each in changes if isinstance(each, Update))
        node_id = next((obj.node_id for obj in assigned if isinstance(obj, Task)), "")
        for volume in volumes:
            if node_id and not volume.home.node_id:
                self.new_primaries[volume.id] = copy_of(volume)
                set_primary(self.snapshot, self.new_primaries[volume.id], node_id, self.now, keeps_own=True)
        return changes

    def _return_to(self, volumes: Sequence[Volume], task: Task) -> Iterable[Change]:
        """Assigns a task to the primary node of its volumes, or says why it waits."""
        primary, refusals = self.tallies.get(volumes[0].home.node_id), Refusals()
        if waiting := why_not_on_primary(self.snapshot, task, volumes):
            return self._wait(task, waiting)
        if primary is not None:
            assigned = self._assign_to(task, primary, refusals, has_data=True)
            if assigned is not None:
                return [assigned]
        reasons = [explain_one(reason, refusals, self.demand) for reason in refusals.counts]
        why = next(iter(reasons), REMOVED)
        return self._wait(task, waits_for_primary(self.snapshot, task, self.revision.spec.task, volumes[0], why))

    def _place_all(self, tasks: Sequence[Task]) -> Iterable[Change]:
        for task in tasks:
            if task.node_id:  # global services and rebalancing choose the node themselves
                yield from self._place_bound(task)
        free = [task for task in tasks if not task.node_id]
        free = yield from _place_some(free, self._return_to_anonymous)
        if leaves_files(self.revision.spec.task):
            free = yield from _place_some(free, self._return_to_primary)
        if (partner := self.snapshot.services.by_name(partner_of(self.revision.spec.task))) is not None:
            for task in free:
                yield from self._place_beside(task, partner)
        elif self.sharing.linked.ids:
            for task in free:
                yield from self._place_linked(task)
        else:
            for ports, alike in groupby(free, key=lambda task: tuple(map(port_key, task.host_ports))):
                yield from self._place_free(list(alike), ports)

    def _linked_nodes(self) -> list[NodeTally]:
        """The nodes of the linked services, as far as the revision's constraints allow them."""
        linked = self.sharing.linked
        ids = {linked.last_node, *(found.node.id for each in linked.ids for found in self.cache.nodes_with(each))}
        used = filter(linked.are_on, (self.tallies[node_id] for node_id in sorted(ids) if node_id in self.tallies))
        return [found for found in used if all(each.allows(found.node) for each in self.demand.constraints)]

    def _place_linked(self, task: Task) -> Iterable[Change]:
        """Assigns a task to the node of the linked services, or lets it wait for room there."""
        if (home := self.sharing.home_of_replicas) and home not in self.snapshot.nodes:
            return self._wait(task, Waiting("it shares a volume with replicas that wait for a removed node"))
        allowed = self._linked_nodes()
        if not allowed:
            return self._place_free([task], tuple(map(port_key, task.host_ports)))
        nearest, refusals = min(map(self.sharing.distance, allowed)), Refusals()
        nodes = [found for found in allowed if self.sharing.distance(found) == nearest]
        for found in sorted(nodes, key=lambda found: found.by_service.get(task.service_id, 0)):
            if (assigned := self._assign_to(task, found, refusals, has_data=True)) is not None:
                return [assigned]
        why = explain_one(next(reversed(refusals.counts)), refusals, self.demand)
        return self._wait(task, waits_beside(self.snapshot, task, self.revision.spec.task, found.node, why))

    def _place_beside(self, task: Task, partner: Service) -> Iterable[Change]:
        """Assigns a loose sidecar to the node where most tasks of `partner` lack one."""

        def rank(found: NodeTally) -> tuple[int, str]:
            return found.by_revision.get(self.revision.id, 0) - found.by_service[partner.id], found.node.id

        refusals = Refusals()
        for found in sorted(self.cache.nodes_with(partner.id), key=rank):
            if (assigned := self._assign_to(task, found, refusals)) is not None:
                return [assigned]
        why = explain(refusals, self.demand) if refusals.counts else "no node has one"
        return self._wait(task, Waiting(f"must run beside a task of {partner.spec.name}; {why}"))

    def _place_bound(self, task: Task) -> Iterable[Change]:
        refusals = Refusals()
        found = self.tallies.get(task.node_id)
        if found is None:
            yield from self._wait(task, Waiting("its node is no longer part of the swarm"))
            return
        if waiting := self._why_missing(task, found):
            yield from self._wait(task, waiting)
            return
        assigned = self._assign_to(task, found, refusals, has_data=leaves_files(self.revision.spec.task))
        if assigned is not None:
            yield assigned
        else:
            yield from self._wait(task, Waiting(explain(refusals, self.demand), TASK_CAUSE_NO_SUITABLE_NODE))

    def _return_to_primary(self, task: Task) -> Sequence[Change] | None:
        """Assigns a task to the node where its slot ran last, or lets it wait for its data there. None: any node will do."""
        spec = self.revision.spec.task
        primary = primary_of(self.snapshot, task, spec)
        if primary is None or (self._linked_nodes() and not has_data_on(self.snapshot, task, spec, primary)):
            return None
        found, refusals = self.tallies[primary.node_id], Refusals()
        if waiting := self._why_missing(task, found):
            return list(self._wait(task, waiting))
        assigned = self._assign_to(task, found, refusals, has_data=True)
        if assigned is not None:
            return [assigned]
        if primary.data is None or not has_data_on(self.snapshot, task, spec, primary):
            return None
        (reason,) = refusals.counts
        why = explain_one(reason, refusals, self.demand)
        return list(self._wait(task, waits_for(self.snapshot, task, spec, primary.data, why)))

    def _why_missing(self, task: Task, found: NodeTally) -> Waiting | None:
        is_up = found.node.status.state == NODE_STATE_READY  # the remedies need the node
        return why_missing(self.snapshot, task, self.revision.spec.task, found.node) if is_up else None

    def _assign_to(self, task: Task, found: NodeTally, refusals: Refusals, *, has_data: bool = False) -> Change | None:
        """Assigns a task to a given node. If the node cannot run it, adds the reason to `refusals` and returns None."""
        if self._came_with_partner(task, found):
            return self._assign(task, found)
        static = self.demand.static_refusal(found.node, refusals, has_data=has_data)
        reason = static or self.demand.dynamic_refusal(found, task, refusals)
        if reason is None:
            return self._assign(task, found)
        if not static and (assigned := self._place_as_successor(task, lambda other: other is found)) is not None:
            return assigned
        self.displaced.update(displaced_by(self.snapshot, task, self.demand, [found]))
        refusals.add(reason)
        return None

    def _came_with_partner(self, task: Task, found: NodeTally) -> bool:
        """Whether the node was chosen for this sidecar too. Its predecessor may still hold its generic resources."""
        partner = self.snapshot.tasks.get(task.partner_id)
        is_listed = partner is not None and task.revision_id in partner.sidecars
        if not is_listed or found.conflicts(task.service_name, self.demand.avoid):
            return False
        return found.choose(self.demand.resources) is not None

    def _place_free(self, tasks: Sequence[Task], ports: tuple[PortKey, ...]) -> Iterable[Change]:
        """Places tasks that any node may get, and that need the same host ports."""
        demand, unread, why_not = self.demand, Refusals(), self.cache.explanations
        retries = any(task.consecutive_failures for task in tasks)
        avoided = avoided_nodes(self.snapshot, self.revision, self.now) if retries else {}
        avoided |= dict.fromkeys(self.closed, maxsize)  # a worker of the original is better than a wait
        tree = self.cache.tree(PlacementRequest(self.revision, avoided, self.sharing, ports), demand)
        for task in tasks:
            if self.places and (assigned := self._place_apart(task, tree.request)) is not None:
                yield assigned
                continue
            found = tree.best(
                lambda each: demand.dynamic_refusal(each, tasks[0], unread) is not None,
                last_resort=failing_node(self.snapshot, task),
            )
            if found is not None:
                yield self._assign(task, found)
                self.cache.put(found)
                continue
            assigned = self._place_as_successor(task, lambda each: not demand.static_refusal(each.node, unread))
            if assigned is not None:
                yield assigned
            else:
                if task is tasks[-1]:  # once for the group; later steps make room for the others
                    self.displaced.update(displaced_by(self.snapshot, task, demand, self.tallies.values()))
                key = self.revision.id, tuple(task.sidecars), ports, demand.version, demand.key
                if key not in why_not:
                    why_not[key] = self._explain(task)
                yield from self._wait(task, Waiting(why_not[key], TASK_CAUSE_NO_SUITABLE_NODE))

    def _place_apart(self, task: Task, request: PlacementRequest) -> Change | None:
        """Assigns a member to the best of the nodes with the fewest other members. None if no node can run it."""
        crowds, unread = Crowds(self.snapshot, self.places, [member_id(task)]), Refusals()
        tree, last_resort = SpreadTree(request), failing_node(self.snapshot, task)
        suitable = [each for each in self.tallies.values() if not self.demand.static_refusal(each.node, unread)]
        ranks = {each.node.id: (each.node.id == last_resort, crowds.at(each.node)) for each in suitable}
        for rank in sorted(set(ranks.values())):
            alike = {node_id for node_id, each in ranks.items() if each == rank}
            for each in suitable:
                tree.put(each)
            if found := tree.best(partial(self._is_refused, task, alike)):
                return self._assign(task, found)
            if assigned := self._place_as_successor(task, partial(_is_among, alike)):
                return assigned
        return None

    def _is_refused(self, task: Task, allowed: Collection[str], found: NodeTally) -> bool:
        return not _is_among(allowed, found) or self.demand.dynamic_refusal(found, task, Refusals()) is not None

    def _explain(self, task: Task) -> str:
        """Why no node can run the task."""
        refusals = Refusals()
        for _, found in sorted(self.tallies.items()):
            if reason := self.demand.static_refusal(found.node, refusals) or self.demand.dynamic_refusal(
                found, task, refusals
            ):
                refusals.add(reason)
        return explain(refusals, self.demand)

    def _place_as_successor(self, task: Task, is_suitable: Callable[[NodeTally], bool]) -> Change | None:
        """Gives a task the place that its predecessor holds, or has left. None if the task does not fit there."""
        if (leaving := self._predecessor_with_room(task, is_suitable)) is not None:
            return self._take_over(task, self.tallies[leaving.node_id], leaving)
        found = self.tallies.get(node_with_reserve(self.snapshot, task, self.demand.resources))
        if found is None or not is_suitable(found) or self._has_predecessor_on(task, found):
            return None
        return None if self.demand.dynamic_refusal(with_reserve(found), task, Refusals()) else self._assign(task, found)

    def _has_predecessor_on(self, task: Task, found: NodeTally) -> bool:
        slot = self.snapshot.tasks.in_slot(task.service_id, slot_key(task))
        return any(other.node_id == found.node.id and holds_place(other) for other in slot)

    def _predecessor_with_room(self, task: Task, is_suitable: Callable[[NodeTally], bool]) -> Task | None:
        """The predecessor of a task in its slot, if its node will have room for the task after the predecessor has stopped."""
        for other in self.snapshot.tasks.in_slot(task.service_id, slot_key(task)):
            found = self.tallies.get(other.node_id)
            if other.id == task.id or found is None or not holds_place(other) or not is_suitable(found):
                continue
            yields = bool(other.resources) and has_low_priority(self.snapshot, task.service_name)
            if (yields or task.desired_state != TASK_STATE_READY) and not is_live(other):
                continue  # it is stopping already, and the task gets the place like any other
            if self._fits_without(task, other, found):
                return other
        return None

    def _fits_without(self, task: Task, other: Task, found: NodeTally) -> bool:
        old = pod_of_task(self.snapshot, other)
        if old is None:
            return False
        held, wanted = old.spec.task.reservations, self.demand.resources
        if found.node.id == node_with_reserve(self.snapshot, task, wanted):
            found = with_reserve(found)
        free_memory = max(0, found.memory_bytes + held.memory_bytes)
        if wanted.nano_cpus > found.nano_cpus + held.nano_cpus or wanted.memory_bytes > free_memory:
            return False
        if found.choose(wanted, self._pod_resources(other)) is None:
            return False
        if found.conflicts(task.service_name, self.demand.avoid):
            return False
        limit = self.demand.max_replicas_per_node
        counted = found.by_service.get(task.service_id, 0) - (1 if is_live(other) else 0)
        if limit and counted >= limit:
            return False
        return all(found.host_ports.get(port_key(port), other.id) == other.id for port in task.host_ports)

    def _pod_resources(self, task: Task) -> list[GenericResource]:
        """The generic resources that the task and its sidecars hold."""
        sidecars = (sidecar_task(self.snapshot, id_, task) for id_ in listed_sidecars(self.snapshot, task))
        return [resource for each in (task, *sidecars) if each is not None for resource in each.resources]

    def _take_over(self, task: Task, found: NodeTally, leaving: Task) -> Change:
        """Gives a task the place of its predecessor, so that it starts after that one has stopped."""
        if task.desired_state == TASK_STATE_READY:
            return self._assign(task, found, leaving)
        if task.meta.created_index:
            # A stored desired state never goes back. The next round creates another task, which gets the place.
            return SetDesiredState(task.id, TASK_STATE_SHUTDOWN)
        refusals = Refusals()
        reason = self.demand.dynamic_refusal(found, task, refusals)
        prepared = copy_of(task)
        prepared.desired_state = TASK_STATE_READY
        if reason is not None:
            prepared.stop_first_reason = f"{node_name(found.node)} {explain_one(reason, refusals, self.demand)}"
        return self._assign(prepared, found, leaving)

    def _assign(self, task: Task, found: NodeTally, leaving: Task | None = None) -> Change:
        """Assigns a task to a node. It may take over the resources of `leaving`."""
        assigned = copy_of(task)
        if self.demand.resources.generic or self.demand.resources.shared:
            own = self.snapshot.revisions[task.revision_id].spec.task.reservations
            assigned.resources.extend(found.choose(own, leaving.resources if leaving is not None else ()) or ())
            # The sidecars take theirs in the next step. Until then no other task of this step may get them.
            found.held += found.choose(Resources(generic=self.demand.resources.generic[len(own.generic) :])) or ()
        assigned.node_id = found.node.id
        if is_isolated_node(self.snapshot, found.node.id):
            assigned.team_limits.egress.CopyFrom(closed_egress())
        assigned.inherited.extend(
            each.volume for each in anonymous.of_task(self.snapshot, task) if each.node_id == found.node.id
        )
        if self.places:
            self.places[member_id(task)] = self.members[member_id(task)] = found.node.id
        status = assigned.status
        status.state, status.message = TASK_STATE_ASSIGNED, "assigned to a node"
        status.ClearField("cause")
        status.ClearField("remedy")
        status.at.CopyFrom(self.at)
        found.take(assigned, self.demand.resources, self.demand.avoid)
        self.cache.changed(assigned.node_id, assigned.service_id)
        return Update(assigned)


def _place_some(
    tasks: Sequence[Task], place: Callable[[Task], Iterable[Change] | None]
) -> Generator[Change, None, list[Task]]:
    """Yields the changes for the tasks that `place` takes. Returns the others."""
    placed = {task.id: changes for task in tasks if (changes := place(task)) is not None}
    for changes in placed.values():
        yield from changes
    return [task for task in tasks if task.id not in placed]
