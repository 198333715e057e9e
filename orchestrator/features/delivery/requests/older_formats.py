"""Requests below feature level 9. Pure.

Level 8 stores a request's stage in its rehearsal, its release or the deployment of its source. Lower levels store no requests.
"""

from __future__ import annotations

from itertools import takewhile

from swarm.basics.ids import IdSource
from swarm.rules.feature_levels import RELEASE_RULES, REQUESTS
from swarm.v1.sources_pb2 import Source
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.stacks_pb2 import Release, Stack
from swarm.v1.stacks_pb2 import StackRequest as Request

from orchestrator.core.store import Snapshot, features
from orchestrator.core.teams.sources import user_of
from orchestrator.features.delivery.releases.history import History
from orchestrator.features.delivery.requests.pushes import STATES, is_open
from orchestrator.features.delivery.requests.states import record_of
from orchestrator.stacks.states import OPEN_STAGES

_STAGES = {state: stage for stage, state in STATES.items()} | {Deployment.INTERRUPTED: Request.STAGE_QUEUED}


def complete(snapshot: Snapshot, name: str, requests: list[Request], source: Source) -> None:
    """Edits the requests and the source that were read, so that they have the form of level 9."""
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
    taken, user = {each.request for each in source.status.deployments}, user_of(source)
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
    if deployment.waiting_request or (request.release and record_of(snapshot, source.spec.name, request)):
        request.stage = Request.STAGE_RELEASING
    elif not (request.release or request.rehearsal_id):  # its process may have submitted one
        for each in records:
            is_own = (each.commit, each.actor.user, each.restores) == (request.commit, request.user, 0)
            if is_own and each.meta.created_index > deployment.after_index:
                _link(request, each)


def changed_since(snapshot: Snapshot, request: Request, rehearsal: Release, now: float, ids: IdSource) -> list[str]:
    """Returns the stack's name if the stack has changed during an image update that has no base. Otherwise empty.

    An image update has no base below level 9. So the whole stack counts as changed if another release has served meanwhile."""
    if request.trigger != Request.TRIGGER_IMAGE or request.base:
        return []
    (history := History(snapshot, rehearsal.stack, ids)).adopt(now)
    return [rehearsal.stack] if any(each.number > rehearsal.rehearsal.previous for each in history.served) else []


def reduce(snapshot: Snapshot, stack: Stack, source: Source) -> None:
    """Removes what the swarm's level cannot store."""
    level = features.level_of(snapshot.cluster)
    if level >= RELEASE_RULES:
        return
    if level < REQUESTS:
        del stack.requests[:]
    for request in stack.requests:
        open_fields = ("stage", "release", "detail") if request.stage in OPEN_STAGES else ()
        for field in (*open_fields, "cause", "attempts", "retry_at", "author", "base", "rehearsal_id"):
            request.ClearField(field)  # type: ignore[arg-type]
    for deployment in source.status.deployments:
        deployment.request = 0
        if level < REQUESTS:
            deployment.retries = 0
            deployment.ClearField("retry_at")
