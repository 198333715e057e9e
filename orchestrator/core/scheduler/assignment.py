"""Assigns a task to the node that was chosen for it, if it fits there.

If the node has no room, the task may still take over the resources of its *predecessor*, the task that it replaces in its
slot. It then waits with the desired state READY until the predecessor has stopped, even if the update order is `start-first`.
Only on its predecessor's node may a task use the memory that the host reserves for itself (`reserve`).

A node's *tally* counts its tasks and free resources. *Generic resources* are Docker's name for devices such as GPUs.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from swarm.basics.clock import timestamp
from swarm.specs.networking.ports import port_keys
from swarm.v1.types_pb2 import (
    TASK_STATE_ASSIGNED,
    TASK_STATE_READY,
    TASK_STATE_SHUTDOWN,
    GenericResource,
    Resources,
    ServiceRevision,
    Task,
)

from orchestrator.core.queries.clones import deny_all_egress
from orchestrator.core.queries.isolated_nodes import is_isolated_node
from orchestrator.core.queries.node_filters import Refusals, all_node_requirements, explain_unsuitable_node
from orchestrator.core.queries.pods import revision_with_listed_sidecars, sidecar_revisions_of, sidecar_task
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.quorums import MemberId, forms_quorum, member_id
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.scheduler.members import destination_node_ids_by_slot
from orchestrator.core.scheduler.node_cache import NodeCache
from orchestrator.core.scheduler.preemption import tasks_to_preempt
from orchestrator.core.scheduler.reserve import node_with_usable_reserve, tally_with_host_reserve_free
from orchestrator.core.store import Change, SetDesiredState, Snapshot, Update, copy_of
from orchestrator.core.store.decisions import Waiting, changes_to_set_waiting_reason
from orchestrator.core.store.states import holds_node_resources, is_live
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.task_table import slot_key
from orchestrator.core.volumes import anonymous


@dataclass
class Assigner:
    """Assigns the tasks of one revision to nodes, and subtracts their reservations from the nodes' free resources."""

    snapshot: Snapshot
    revision: ServiceRevision
    cache: NodeCache
    now: float
    members: dict[MemberId, str]  # the members of quorums that got a node in this step; it adds to them

    def __post_init__(self) -> None:
        self.tallies = self.cache.tallies
        self.displaced: set[str] = set()  # ids of the tasks with low priority that must stop
        self.at = timestamp(self.now)
        self.demand = all_node_requirements(self.snapshot, self.revision.service_id, self.revision.spec.task)
        service = self.snapshot.services.get(self.revision.service_id)
        has_quorum = service is not None and forms_quorum(self.snapshot, service)
        self.places = destination_node_ids_by_slot(self.snapshot, service) if service and has_quorum else {}
        self.places.update((id_, node_id) for id_, node_id in self.members.items() if id_ in self.places)

    def leave_pending(self, task: Task, reason: Waiting) -> Iterable[Change]:
        return changes_to_set_waiting_reason(self.now, task, reason)

    def try_assign_to_node(
        self, task: Task, found: NodeTally, refusals: Refusals, *, has_data: bool = False
    ) -> Change | None:
        """Assigns a task to a given node. If the node cannot run it, adds the reason to `refusals` and returns None.

        In that case it also adds to `displaced` the tasks with low priority that must stop to make room."""
        if self._can_sidecar_skip_node_checks(task, found):
            return self.assign(task, found)
        static = self.demand.why_node_is_unsuitable(found.node, refusals, has_data=has_data)
        reason = static or self.demand.why_node_has_no_room(found, task, refusals)
        if reason is None:
            return self.assign(task, found)
        if not static and (assigned := self.assign_as_successor(task, lambda other: other is found)) is not None:
            return assigned
        self.displaced.update(tasks_to_preempt(self.snapshot, task, self.demand, [found]))
        refusals.add(reason)
        return None

    def _can_sidecar_skip_node_checks(self, task: Task, found: NodeTally) -> bool:
        """Whether this is a sidecar whose needs were already checked on this node, when its main task was placed there.

        Returns False anyway if the node runs a service that the sidecar must avoid (`--avoid`), or if the generic
        resources that it needs are not free yet."""
        partner = self.snapshot.tasks.get(task.partner_id)
        is_listed = partner is not None and task.revision_id in partner.sidecars
        if not is_listed or found.conflicting_services(task.service_name, self.demand.avoid):
            return False
        return found.choose_generic_resources(self.demand.resources) is not None

    def assign_as_successor(self, task: Task, is_suitable: Callable[[NodeTally], bool]) -> Change | None:
        """Assigns a task to its predecessor's node, with the resources that the predecessor holds or has released.

        None if the task does not fit there."""
        if (leaving := self._predecessor_whose_stop_makes_room(task, is_suitable)) is not None:
            return self._assign_in_place_of_predecessor(task, self.tallies[leaving.node_id], leaving)
        found = self.tallies.get(node_with_usable_reserve(self.snapshot, task, self.demand.resources))
        if found is None or not is_suitable(found) or self._slot_holds_resources_on(task, found):
            return None
        return (
            None
            if self.demand.why_node_has_no_room(tally_with_host_reserve_free(found), task, Refusals())
            else self.assign(task, found)
        )

    def _slot_holds_resources_on(self, task: Task, found: NodeTally) -> bool:
        slot = self.snapshot.tasks.in_slot(task.service_id, slot_key(task))
        return any(other.node_id == found.node.id and holds_node_resources(other) for other in slot)

    def _predecessor_whose_stop_makes_room(self, task: Task, is_suitable: Callable[[NodeTally], bool]) -> Task | None:
        """The predecessor of a task in its slot, if its node will have room for the task after the predecessor has stopped."""
        for other in self.snapshot.tasks.in_slot(task.service_id, slot_key(task)):
            found = self.tallies.get(other.node_id)
            if other.id == task.id or found is None or not holds_node_resources(other) or not is_suitable(found):
                continue
            yields = bool(other.resources) and has_low_priority(self.snapshot, task.service_name)
            if (yields or task.desired_state != TASK_STATE_READY) and not is_live(other):
                continue  # it is stopping already, and the task gets the place like any other
            if self._fits_after_stop_of(task, other, found):
                return other
        return None

    def _fits_after_stop_of(self, task: Task, other: Task, found: NodeTally) -> bool:
        """Whether `task` would fit on the node after its predecessor `other` has stopped."""
        old = revision_with_listed_sidecars(self.snapshot, other)
        if old is None:
            return False
        held, wanted = old.spec.task.reservations, self.demand.resources
        if found.node.id == node_with_usable_reserve(self.snapshot, task, wanted):
            found = tally_with_host_reserve_free(found)
        free_memory = max(0, found.memory_bytes + held.memory_bytes)
        if wanted.nano_cpus > found.nano_cpus + held.nano_cpus or wanted.memory_bytes > free_memory:
            return False
        if found.choose_generic_resources(wanted, self._generic_resources_of_task_and_sidecars(other)) is None:
            return False
        if found.conflicting_services(task.service_name, self.demand.avoid):
            return False
        limit = self.demand.max_replicas_per_node
        counted = found.by_service.get(task.service_id, 0) - (1 if is_live(other) else 0)
        if limit and counted >= limit:
            return False
        return all(found.host_ports.get(key, other.id) == other.id for key in port_keys(task.host_ports))

    def _generic_resources_of_task_and_sidecars(self, task: Task) -> list[GenericResource]:
        """The generic resources that the task and its sidecars hold."""
        sidecars = (sidecar_task(self.snapshot, id_, task) for id_ in sidecar_revisions_of(self.snapshot, task))
        return [resource for each in (task, *sidecars) if each is not None for resource in each.resources]

    def _assign_in_place_of_predecessor(self, task: Task, found: NodeTally, leaving: Task) -> Change:
        """Assigns a task to the node of its predecessor `leaving`, to start after the predecessor has stopped.

        If the task is already stored with the desired state RUNNING, it is shut down instead, and is replaced later."""
        if task.desired_state == TASK_STATE_READY:
            return self.assign(task, found, leaving)
        if task.meta.created_index:
            # A stored desired state never goes back. The next round creates another task, which gets the place.
            return SetDesiredState(task.id, TASK_STATE_SHUTDOWN)
        refusals = Refusals()
        reason = self.demand.why_node_has_no_room(found, task, refusals)
        prepared = copy_of(task)
        prepared.desired_state = TASK_STATE_READY
        if reason is not None:
            prepared.stop_first_reason = (
                f"{node_name(found.node)} {explain_unsuitable_node(reason, refusals, self.demand)}"
            )
        return self.assign(prepared, found, leaving)

    def assign(self, task: Task, found: NodeTally, leaving: Task | None = None) -> Change:
        """Assigns a task to a node. The task may take over the generic resources of its predecessor `leaving`."""
        assigned = copy_of(task)
        if self.demand.resources.generic or self.demand.resources.shared:
            own = self.snapshot.revisions[task.revision_id].spec.task.reservations
            assigned.resources.extend(
                found.choose_generic_resources(own, leaving.resources if leaving is not None else ()) or ()
            )
            # The sidecars take theirs in the next step. Until then no other task of this step may get them.
            found.held += (
                found.choose_generic_resources(Resources(generic=self.demand.resources.generic[len(own.generic) :]))
                or ()
            )
        assigned.node_id = found.node.id
        if is_isolated_node(self.snapshot, found.node.id):
            assigned.team_limits.egress.CopyFrom(deny_all_egress())
        assigned.inherited.extend(
            each.volume
            for each in anonymous.anonymous_volumes_inherited_by(self.snapshot, task)
            if each.node_id == found.node.id
        )
        if self.places:
            self.places[member_id(task)] = self.members[member_id(task)] = found.node.id
        status = assigned.status
        status.state, status.message = TASK_STATE_ASSIGNED, "assigned to a node"
        status.ClearField("cause")
        status.ClearField("remedy")
        status.at.CopyFrom(self.at)
        found.add_task(assigned, self.demand.resources, self.demand.avoid)
        self.cache.record_tally_change(assigned.node_id, assigned.service_id)
        return Update(assigned)
