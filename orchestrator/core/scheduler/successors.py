"""Reserves the resources of an exited task for its successor, during one step of the scheduler (`queries.claims`).

The *successor* is the next task of the same slot, and its reservation is a *claim*. Successors with a claim are placed
first. If one finds no node even then, its claim ends, so that no resources stay unused for a task that cannot use them.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from swarm.v1.types_pb2 import ServiceRevision, Task

from orchestrator.core.queries.claims import SlotResourceClaim, claim_sort_key, resource_claim_for_successor
from orchestrator.core.queries.node_filters import Refusals, all_node_requirements
from orchestrator.core.scheduler.node_cache import STEP, HeldReservation, NodeCache
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import Faults

type Groups = Sequence[tuple[ServiceRevision, list[Task]]]


@dataclass
class SuccessorReservations:
    """Reserves the resources of exited tasks for the tasks that replace them, during one step of the scheduler."""

    snapshot: Snapshot
    cache: NodeCache
    held: dict[str, HeldReservation] = field(default_factory=dict)  # by the id of the successor

    def reserve_for_successors(self, groups: Groups, faults: Faults) -> Groups:
        """Reserves the resources of each slot's exited task for its successor, and returns the tasks to place first.

        These are the successors, and also sidecars, because the resources that a main task's placement left for its sidecars
        are not reserved. The result is empty if nothing was reserved."""
        claims: dict[str, SlotResourceClaim] = {}
        for revision, tasks in groups:
            with faults.guard(STEP, kinds.SERVICE, revision.service_id):
                claims |= self._usable_reservations(revision, tasks)
        for task_id, claim in sorted(claims.items(), key=lambda item: claim_sort_key(item[1])):
            if hold := self.cache.try_reserve_claim(claim):
                self.held[task_id] = hold
                self.cache.touch(claim.task.node_id)  # the next step begins without it
        if not self.held:
            return []
        return [(whole, [each for each in tasks if each.id in self.held or each.partner_id]) for whole, tasks in groups]

    def _usable_reservations(self, revision: ServiceRevision, tasks: Iterable[Task]) -> dict[str, SlotResourceClaim]:
        """The reservations of these tasks, by task id, except those on nodes that can no longer run them."""
        claims = {task.id: claim for task in tasks if (claim := resource_claim_for_successor(self.snapshot, task))}
        if not claims:
            return {}
        demand = all_node_requirements(self.snapshot, revision.service_id, revision.spec.task)
        return {
            task_id: claim
            for task_id, claim in claims.items()
            if (found := self.cache.tallies.get(claim.task.node_id)) is not None
            and not demand.why_node_is_unsuitable(found.node, Refusals(), has_data=True)
        }

    def release_reservations(self, tasks: Iterable[Task]) -> None:
        """Frees the resources that are reserved for these tasks, just before they are placed.

        A reservation is kept while a sidecar of the exited task still runs."""
        for task in tasks:
            if task.id in self.held and self.held[task.id].claim.is_whole:
                self.cache.release_reservation(self.held.pop(task.id))
