"""Converts the requests of stacks from before feature level 9. Pure.

Level 8 stores a request's stage in its rehearsal, its release or the deployment of its source. Lower levels store no requests.
"""

from itertools import chain, takewhile

from swarm.basics.ids import IdSource
from swarm.v1.sources_pb2 import Source
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.stacks_pb2 import Release
from swarm.v1.stacks_pb2 import StackRequest as Request

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.requests import open_rehearsals
from orchestrator.core.store import Change, Snapshot, copy_of, kinds, merge_changes
from orchestrator.core.teams.sources import user_name_of_source
from orchestrator.features.delivery.releases.history import ReleaseHistory, changes_to_save, changes_to_save_stack
from orchestrator.features.delivery.requests.bases import record_spec_checksums
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.pushes import STATES, is_open
from orchestrator.features.delivery.requests.states import release_or_rehearsal_of

_STAGES = {state: stage for stage, state in STATES.items()} | {Deployment.INTERRUPTED: Request.STAGE_QUEUED}


def stack_names(snapshot: Snapshot) -> list[str]:
    """The stacks that may have requests."""
    return sorted({each.spec.name for each in (*snapshot.table(kinds.STACK), *snapshot.table(kinds.SOURCE))})


def migrate_requests(snapshot: Snapshot, name: str, now: float, ids: IdSource) -> list[Change]:
    """The changes that migrate a stack's requests and its source.

    They are one transaction, because the source's deployments name the requests."""
    stack, stored_source = copy_of(stored_stack_or_empty(snapshot, name)), snapshot.table(kinds.SOURCE).by_name(name)
    requests, source = list(copy_of(stack).requests), copy_of(stored_source or Source())
    _complete(snapshot, name, requests, source)
    for request in requests:
        if request.trigger == Request.TRIGGER_IMAGE and not (request.base or request.release):
            _add_base(snapshot, name, request, now, ids)
    del stack.requests[:]
    stack.requests.extend(requests)
    changes = [
        *changes_to_save_stack(snapshot, name, stack, ids),
        *(changes_to_save(stored_source, source) if stored_source else ()),
    ]
    if not changes:
        return []
    return merge_changes([*changes, *chain(*RequestLedger(snapshot.with_changes(changes), name).commits(ids))])


def _complete(snapshot: Snapshot, name: str, requests: list[Request], source: Source) -> None:
    records = [*snapshot.releases.rehearsals_of(name), *snapshot.releases.of_stack(name)]
    for request in (each for each in requests if not each.attempts):
        own = [each for each in records if each.request == request.number]
        request.attempts = max(1, sum(bool(each.rehearsal.stage) for each in own))
        for record in own:
            _link(request, record)
    for index, deployment in enumerate(source.status.deployments):
        if not deployment.request and (index == 0 or is_open(deployment)):
            request = _request_of(requests, source, deployment)
            deployment.request = request.number
            _take_over(snapshot, source, index, request, records)


def _link(request: Request, record: Release) -> None:
    request.stage = Request.STAGE_RELEASING  # until it follows the record
    if record.HasField("rehearsal"):
        request.rehearsal_id = record.id
    else:
        request.release = record.number


def _request_of(requests: list[Request], source: Source, deployment: Deployment) -> Request:
    taken, user = {each.request for each in source.status.deployments}, user_name_of_source(source)
    for each in reversed(requests):
        is_later = each.created_at.ToNanoseconds() >= deployment.started_at.ToNanoseconds()
        if (each.user, each.commit) == (user, deployment.commit) and is_later and each.number not in taken:
            return each
    made = Request(trigger=Request.TRIGGER_PUSH, created_at=deployment.started_at, user=user, commit=deployment.commit)
    made.number = 1 + max((each.number for each in requests), default=0)
    requests.append(made)
    return made


def _take_over(snapshot: Snapshot, source: Source, index: int, request: Request, records: list[Release]) -> None:
    deployment, *earlier = source.status.deployments[index:]
    same = Deployment.INTERRUPTED, deployment.inputs, deployment.generation
    interrupted = takewhile(lambda each: (each.state, each.inputs, each.generation) == same, earlier)
    request.attempts = 1 + max(deployment.retries, len(list(interrupted)))
    if request.stage == Request.STAGE_UNCHANGED:
        return
    request.stage, request.detail = _STAGES[deployment.state], deployment.error
    request.release, request.rehearsal_id = deployment.release, deployment.rehearsal_id
    if deployment.HasField("retry_at") or deployment.state == Deployment.INTERRUPTED:
        request.retry_at.CopyFrom(deployment.retry_at)
    if deployment.waiting_request or (request.release and release_or_rehearsal_of(snapshot, source.spec.name, request)):
        request.stage = Request.STAGE_RELEASING
    elif not (request.release or request.rehearsal_id):  # its process may have submitted one
        for each in records:
            is_own = (each.commit, each.actor.user, each.restores) == (request.commit, request.user, 0)
            if is_own and each.meta.created_index > deployment.after_index:
                _link(request, each)


def _add_base(snapshot: Snapshot, name: str, request: Request, now: float, ids: IdSource) -> None:
    """Gives the request its base if it is an image update that is being rehearsed.

    If another release has served meanwhile, all services count as changed."""
    rehearsal = next((each for each in open_rehearsals(snapshot, name) if each.id == request.rehearsal_id), None)
    if rehearsal is None:
        return
    record_spec_checksums(snapshot, name, request)
    (history := ReleaseHistory(snapshot, name, ids)).record_manual_changes(now)
    if any(each.number > rehearsal.rehearsal.previous for each in history.successful_releases):
        request.base.update(dict.fromkeys(request.base, 0))
