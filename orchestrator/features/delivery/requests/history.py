"""Lists the deployments and rollbacks of a stack for users, with the job, service or approval that each one waits for."""

from collections.abc import Iterator

from swarm.basics.names import some_of
from swarm.v1.control_pb2 import OUTCOME_CONVERGED
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, Release, StackRequest

from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.store import Snapshot
from orchestrator.core.store.audit import AuditLog
from orchestrator.features.delivery.clones import rehearsals
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.states import release_or_rehearsal_of


def describe_requests(snapshot: Snapshot, name: str, now: float, audit: AuditLog) -> Iterator[StackRequest]:
    """Yields the stack's deployments and rollbacks, the newest first, with details of what they wait for.

    A request whose stage is unknown, because its release is no longer stored, is left out."""
    for request in reversed(RequestLedger(snapshot, name).requests):
        record = release_or_rehearsal_of(snapshot, name, request)
        if record and request.stage == StackRequest.STAGE_REHEARSING:
            request.detail = rehearsals.describe_progress(snapshot, record, now)
        elif record and request.stage == StackRequest.STAGE_RELEASING:
            request.detail = _describe_release_progress(snapshot, record, now)
        elif (
            record
            and request.stage == StackRequest.STAGE_WAITING
            and (changes := _describe_user_changes(audit, request, record))
        ):
            request.detail += f"; the changes: {some_of(changes)}"
        if request.stage:
            yield request


def _describe_release_progress(snapshot: Snapshot, release: Release, now: float) -> str:
    if release.state == RELEASE_STATE_PENDING:
        return f"waits for job {release.awaited[-1]}" if release.awaited else "".join(release.steps[-1:]).strip()
    for entry in release.services:
        service = snapshot.services.get(entry.id)
        if (
            service
            and entry.decides
            and measure_rollout(snapshot, service, entry.before, now).outcome != OUTCOME_CONVERGED
        ):
            reason = stall_reason(snapshot, service, now)
            return f"waits for {entry.name}" + (reason and f" ({reason})")
    return ""


def _describe_user_changes(audit: AuditLog, request: StackRequest, held: Release) -> list[str]:
    """Lists who has changed which settings of the services since the request began."""
    names = {spec.name for spec in held.contents.services}
    found = (
        f"{each.action} {each.target} by {each.actor.user}" + (each.detail and f" ({each.detail})")
        for each in audit.changes_since(request.created_at)
        if each.action.startswith("service ")
        if each.target in names or (held.pruning and each.target.startswith(f"{held.stack}_"))
    )
    return list(dict.fromkeys(found))
