"""Reserves the resources that an update has freed until that update has ended, so that its rollback still fits.

An update frees resources if its tasks reserve less than those before them, or drop a host port or a device. The update
of a stack's service lasts as long as its release, and all services of that stack may use them. So may any other update
that has freed resources itself, so that two updates never wait for each other.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property

from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec

from orchestrator.core.queries.claims import Claim, given_up_by
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.scheduler.node_cache import STEP
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.stacks.states import has_ever_served, has_outcome


@dataclass
class RollbackRoom:
    """The resources that unfinished updates have freed and their rollbacks would need, during one step of the
    scheduler."""

    snapshot: Snapshot
    faults: Faults

    def claims_against(self, revision: ServiceRevision) -> Iterator[Claim]:
        """Yields the reservations for rollbacks that the tasks of this revision must leave free."""
        if self._given_up and self._change_of(revision.spec) not in self._given_up:
            yield from (claim for _, claims in sorted(self._given_up.items()) for claim in claims)

    @cached_property
    def _given_up(self) -> dict[tuple[str, str], list[Claim]]:
        found: dict[tuple[str, str], list[Claim]] = {}
        for service in self._unfinished():
            with self.faults.guard(STEP, kinds.SERVICE, service.id):
                if claims := list(given_up_by(self.snapshot, service)):
                    found.setdefault(self._change_of(service.spec), []).extend(claims)
        return found

    def _unfinished(self) -> Iterator[Service]:
        """The services whose updates may still be undone."""
        yield from self.snapshot.services.updating()
        for stack, served in self._releasing.items():
            for service in self.snapshot.services.in_stack(stack):
                has_ended = service.update_status.state and service.update_status.state not in IN_PROGRESS
                if has_ended and any(edit.release > served for edit in service.edits):
                    yield service

    @cached_property
    def _releasing(self) -> dict[str, int]:
        """The stacks with an unfinished release, each with the number of its last release that was deployed
        successfully."""
        releases = self.snapshot.releases
        stacks = {each.stack for each in releases if not has_outcome(each) and not each.HasField("rehearsal")}
        return {
            name: max((each.number for each in releases.named(name) if has_ever_served(each)), default=0)
            for name in stacks
        }

    def _change_of(self, spec: ServiceSpec) -> tuple[str, str]:
        """Names what is undone together: a stack during its release, or else one service."""
        stack = spec.labels.get(STACK_LABEL, "")
        return ("stack", stack) if stack in self._releasing else ("service", spec.name)
