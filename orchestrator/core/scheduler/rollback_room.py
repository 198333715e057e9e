"""Reserves the resources that an update has freed until that update has ended, so that its rollback still fits.

An update frees resources if its tasks reserve less than those before them, or drop a host port or a device. During a
stack's *release* (one deployment of it), these resources stay reserved until the release has ended, but all services of
that stack may use them. So may any other update that has freed resources itself, so that two updates never wait for each
other.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec

from orchestrator.core.queries.claims import SlotResourceClaim, resource_claims_for_rollback
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.scheduler.node_cache import STEP
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.stacks.states import has_ever_served, has_outcome


@dataclass
class RollbackReservations:
    """The resources that unfinished updates have freed and their rollbacks would need, during one step of the
    scheduler."""

    snapshot: Snapshot
    faults: Faults

    def reservations_to_leave_free(self, revision: ServiceRevision) -> Iterator[SlotResourceClaim]:
        """Yields the reservations for rollbacks that the tasks of this revision must leave free."""
        if (
            self._claims_by_rollback_scope
            and self._rollback_scope_of(revision.spec) not in self._claims_by_rollback_scope
        ):
            yield from (claim for _, claims in sorted(self._claims_by_rollback_scope.items()) for claim in claims)

    @cached_property
    def _claims_by_rollback_scope(self) -> dict[tuple[str, str], list[SlotResourceClaim]]:
        found: dict[tuple[str, str], list[SlotResourceClaim]] = {}
        for service in self._services_that_may_roll_back():
            with self.faults.guard(STEP, kinds.SERVICE, service.id):
                if claims := list(resource_claims_for_rollback(self.snapshot, service)):
                    found.setdefault(self._rollback_scope_of(service.spec), []).extend(claims)
        return found

    def _services_that_may_roll_back(self) -> Iterator[Service]:
        """The services whose updates may still be undone."""
        yield from self.snapshot.services.updating()
        for stack, served in self._stacks_with_unfinished_release.items():
            for service in self.snapshot.services.in_stack(stack):
                has_ended = service.update_status.state and service.update_status.state not in IN_PROGRESS
                if has_ended and any(edit.release > served for edit in service.edits):
                    yield service

    @cached_property
    def _stacks_with_unfinished_release(self) -> dict[str, int]:
        """The stacks with an unfinished release, each with the number of its last release that was deployed
        successfully."""
        releases = self.snapshot.releases
        stacks = {each.stack for each in releases if not has_outcome(each) and not each.HasField("rehearsal")}
        return {
            name: max((each.number for each in releases.named(name) if has_ever_served(each)), default=0)
            for name in stacks
        }

    def _rollback_scope_of(self, spec: ServiceSpec) -> tuple[str, str]:
        """The kind and name of the unit that is rolled back: the service's stack during a release, or else the service."""
        stack = spec.labels.get(STACK_LABEL, "")
        return ("stack", stack) if stack in self._stacks_with_unfinished_release else ("service", spec.name)
