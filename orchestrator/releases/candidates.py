"""Adds and ends the records of rehearsals. Such a record holds the contents of a request until that is released. Pure."""

from __future__ import annotations

from swarm.errors import Conflict, DeadlineExceeded, SwarmError
from swarm.feature_levels import ONE_WAY_RELEASES
from swarm.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release, StackRequest

from orchestrator.queries.requests import request_of
from orchestrator.releases.contents import stack_of
from orchestrator.releases.history import MAX_ERROR, Commits, History, end
from orchestrator.releases.policy import deploy_with_policy
from orchestrator.stacks.states import has_outcome, is_waiting, shrink
from orchestrator.store import Change, Create, Remove, Snapshot, copy_of, features, kinds

KEPT = 5  # finished rehearsals of each stack, besides the last scheduled one


def numbered(snapshot: Snapshot, name: str, wanted: Release, ids: IdSource) -> Release:
    made = copy_of(wanted)
    made.id, made.stack, made.state = ids(), name, stacks.RELEASE_STATE_PENDING
    made.source = stacks.RELEASE_SOURCE_DEPLOY
    made.number = 1 + max((each.number for each in snapshot.releases.rehearsals_of(name)), default=0)
    return made


def added(snapshot: Snapshot, rehearsal: Release) -> list[Change]:
    earlier = snapshot.releases.rehearsals_of(rehearsal.stack)
    finished = [each for each in earlier if has_outcome(each) and not is_waiting(each)]
    scheduled = [each for each in finished if each.rehearsal.is_scheduled][-1:]
    return [Create(rehearsal), *(Remove(kinds.RELEASE, each.id) for each in finished[:-KEPT] if each not in scheduled)]


def options_of(rehearsal: Release) -> Release:
    """What its request has asked for."""
    return Release(
        commit=rehearsal.commit,
        logins=rehearsal.logins,
        pruning=rehearsal.pruning,
        team=rehearsal.team,
        actor=rehearsal.actor,
        request=rehearsal.request,
        policy=rehearsal.policy if rehearsal.HasField("policy") else None,
    )


def release(snapshot: Snapshot, rehearsal: Release, now: float, ids: IdSource) -> Commits:
    """Ends it as passed. The commits begin its release, if one follows. Raises SwarmError."""
    commits: Commits = []
    if request_of(snapshot, rehearsal).trigger == StackRequest.TRIGGER_IMAGE:
        _check_unchanged(History(snapshot, rehearsal.stack, ids), rehearsal, now)
    if not rehearsal.rehearsal.spec.only:
        wanted = options_of(rehearsal)
        if features.level_of(snapshot.cluster) >= ONE_WAY_RELEASES:
            wanted.one_way = rehearsal.rehearsal.way_back == stacks.Rehearsal.WAY_BACK_FAILS
        begun = deploy_with_policy(snapshot, stack_of(snapshot, rehearsal), wanted, now, ids)
        commits, rehearsal.rehearsal.released_as = begun.commits, begun.release.number
    rehearsal.state, rehearsal.error, rehearsal.error_kind = stacks.RELEASE_STATE_SERVED, "", ""
    shrink(rehearsal)
    return commits


def _check_unchanged(history: History, rehearsal: Release, now: float) -> None:
    """An image update has the specs from its beginning, and must not undo what users have changed since."""
    history.adopt(now)
    if any(each.number > rehearsal.rehearsal.previous for each in history.served):
        raise Conflict("the stack was changed meanwhile, so the image is rehearsed again")


def hold(rehearsal: Release, reason: str) -> None:
    """It waits for approval."""
    rehearsal.state = stacks.RELEASE_STATE_WAITING
    rehearsal.error, rehearsal.error_kind = reason[:MAX_ERROR], DeadlineExceeded(reason).kind


def fail(rehearsal: Release, error: SwarmError) -> None:
    is_superseded = isinstance(error, Conflict)
    end(rehearsal, stacks.RELEASE_STATE_SUPERSEDED if is_superseded else stacks.RELEASE_STATE_FAILED, error)
    shrink(rehearsal)
