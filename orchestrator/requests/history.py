"""Says how far each request has come. Its rehearsal and its release have that state."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.control_pb2 import OUTCOME_CONVERGED
from swarm.v1.stacks_pb2 import Release, StackRequest

from orchestrator.clones import rehearsals
from orchestrator.controllers.progress import measure
from orchestrator.controllers.stall_reason import stall_reason
from orchestrator.queries.clones import stack_named
from orchestrator.queries.requests import rehearsal_of
from orchestrator.stacks.states import has_outcome, has_served
from orchestrator.store import Snapshot, copy_of

_STAGES = {
    stacks.RELEASE_STATE_WAITING: StackRequest.STAGE_WAITING,
    stacks.RELEASE_STATE_SERVED: StackRequest.STAGE_SERVED,
    stacks.RELEASE_STATE_ROLLED_BACK: StackRequest.STAGE_ROLLED_BACK,
    stacks.RELEASE_STATE_SUPERSEDED: StackRequest.STAGE_SUPERSEDED,
}


def described(snapshot: Snapshot, name: str, now: float) -> Iterator[StackRequest]:
    """The requests with their stages, the newest first. Leaves out those whose records are gone."""
    for request in reversed(copy_of(stack_named(snapshot, name)).requests):
        if record := _record_of(snapshot, name, request.number):
            is_rehearsal = record.HasField("rehearsal")
            request.release = 0 if is_rehearsal else record.number
            if has_outcome(record):
                request.stage, request.detail = _STAGES.get(record.state, StackRequest.STAGE_FAILED), record.error
            elif is_rehearsal:
                request.stage = StackRequest.STAGE_REHEARSING
                request.detail = rehearsals.waiting_for(snapshot, record, now)
            else:
                request.stage, request.detail = StackRequest.STAGE_RELEASING, _waiting_for(snapshot, record, now)
        if request.stage:
            yield request


def _record_of(snapshot: Snapshot, name: str, number: int) -> Release | None:
    releases, rehearsal = snapshot.releases.of_stack(name), rehearsal_of(snapshot, name, number)
    if rehearsal is not None and has_served(rehearsal):
        return next((each for each in releases if each.number == rehearsal.rehearsal.released_as), None)
    return next((each for each in releases if each.request == number), rehearsal)


def _waiting_for(snapshot: Snapshot, release: Release, now: float) -> str:
    if release.state == stacks.RELEASE_STATE_PENDING:
        return f"waits for job {release.awaited[-1]}" if release.awaited else "".join(release.steps[-1:]).strip()
    for entry in release.services:
        service = snapshot.services.get(entry.id)
        if service and entry.decides and measure(snapshot, service, entry.before, now).outcome != OUTCOME_CONVERGED:
            return f"waits for {stall_reason(snapshot, service, now) or entry.name}"
    return ""
