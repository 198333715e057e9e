"""Finds and records the requests of a stack, and the rehearsals that hold them until they are released."""

from __future__ import annotations

from swarm.clock import timestamp
from swarm.errors import Conflict
from swarm.feature_levels import REQUESTS
from swarm.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release, StackRequest

from orchestrator.queries.clones import stack_named
from orchestrator.stacks.states import has_outcome, is_waiting, shrink
from orchestrator.store import Change, Create, Snapshot, Update, copy_of, features

KEPT_REQUESTS = 20  # the newest of each stack, besides the open ones
UNATTENDED = (StackRequest.TRIGGER_PUSH, StackRequest.TRIGGER_IMAGE)


def keeps_requests(snapshot: Snapshot) -> bool:
    return features.level_of(snapshot.cluster) >= REQUESTS


def request_of(snapshot: Snapshot, release: Release) -> StackRequest:
    """Empty if it has none."""
    requests = stack_named(snapshot, release.stack).requests
    return next((each for each in requests if each.number == release.request), StackRequest())


def rehearsal_of(snapshot: Snapshot, stack: str, request: int) -> Release | None:
    """The newest one of the request with this number."""
    rehearsals = reversed(snapshot.releases.rehearsals_of(stack))
    return next((each for each in rehearsals if request and each.request == request), None)


def open_rehearsals(snapshot: Snapshot, stack: str) -> list[Release]:
    """Those that may still become a release."""
    rehearsals = snapshot.releases.rehearsals_of(stack)
    return [each for each in rehearsals if is_waiting(each) or not (has_outcome(each) or each.rehearsal.spec.only)]


def superseded(rehearsal: Release, reason: str) -> Change:
    ended = copy_of(rehearsal)
    ended.state, ended.error, ended.error_kind = stacks.RELEASE_STATE_SUPERSEDED, reason, Conflict(reason).kind
    shrink(ended)
    return Update(ended)


def new_request(
    snapshot: Snapshot, name: str, trigger: StackRequest.Trigger.ValueType, wanted: Release, now: float
) -> StackRequest:
    """Its number is 0 while the swarm keeps no requests."""
    made = StackRequest(trigger=trigger, created_at=timestamp(now), user=wanted.actor.user, commit=wanted.commit)
    if keeps_requests(snapshot):
        made.number = 1 + max((each.number for each in stack_named(snapshot, name).requests), default=0)
    return made


def recorded(snapshot: Snapshot, name: str, request: StackRequest, ids: IdSource) -> list[Change]:
    """Adds the request to its stack, or replaces it there."""
    if not request.number:
        return []
    stored = stack_named(snapshot, name)
    stack, held = copy_of(stored), {each.request for each in open_rehearsals(snapshot, name)}
    del stack.requests[:]
    for each in stored.requests:
        if each.number in held or 0 < request.number - each.number < KEPT_REQUESTS:
            stack.requests.append(each)
    stack.requests.append(request)
    if stored.id:
        return [Update(stack)]
    stack.id, stack.spec.name = ids(), name
    return [Create(stack)]
