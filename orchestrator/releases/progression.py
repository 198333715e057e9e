"""Takes the last release of a stack one step further: writes its objects, judges it, rolls it back or prunes."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from swarm.clock import seconds_of
from swarm.errors import SwarmError
from swarm.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.releases.contents import by_name, captured, present_of, stack_of
from orchestrator.releases.draft import Draft, StillHeld, TransactionFull
from orchestrator.releases.history import Commits, History
from orchestrator.releases.outcomes import any_rolls_back, outcome_of
from orchestrator.releases.submission import add_rollback
from orchestrator.stacks.execution import leave_timeout, remove_objects, service_removals
from orchestrator.stacks.plan import plan
from orchestrator.stacks.states import has_outcome, is_finished
from orchestrator.store import Change, Snapshot

RECHECK = 1.0  # seconds after which an unfinished release is looked at without an event


class Advance(NamedTuple):
    commits: Commits
    wait: float = RECHECK  # seconds


def unfinished_stacks(snapshot: Snapshot) -> list[str]:
    return sorted({release.stack for release in snapshot.releases if not is_finished(release)})


def advance(snapshot: Snapshot, name: str, now: float, *, ids: IdSource) -> Advance:
    """Call it again after the commits. `now` is the wall-clock time."""
    history = History(snapshot, name, ids)
    if not history.releases or is_finished(release := history.last):
        return Advance([])
    if release.state == stacks.RELEASE_STATE_PENDING:
        return Advance(history.commits(_write(history, now)))
    if has_outcome(release) or release.pruning == stacks.PRUNING_WHEN_WRITTEN:
        commits = history.commits(_prune(history, now))
        if commits or has_outcome(release):
            return Advance(commits)
    outcome = outcome_of(snapshot, release, now)
    release.failed_service = outcome.service
    if outcome.error is None:
        release.state = outcome.state
    else:
        _fail(history, outcome.state, outcome.error)
    return Advance(history.commits(), min(RECHECK, outcome.stable_in or RECHECK))


def _write(history: History, now: float) -> list[Change]:
    """Plans again each time, and takes as many steps as fit into one transaction."""
    snapshot, release = history.snapshot, history.last
    stack, present = stack_of(snapshot, release), present_of(snapshot)
    planned, draft = plan(stack, present, prune=bool(release.pruning)), Draft(snapshot, release, now, history.ids)
    try:
        draft.run(planned.steps)
    except TransactionFull:
        return draft.changes
    except SwarmError as error:
        is_in_time = now < seconds_of(release.meta.updated_at) + leave_timeout(stack, present)
        if isinstance(error, StillHeld) and (draft.changes or is_in_time):
            return draft.changes
        del release.steps[len(snapshot.releases[release.id].steps) :]
        rolls_back = any_rolls_back(snapshot, stack.services)
        _fail(history, stacks.RELEASE_STATE_ROLLED_BACK if rolls_back else stacks.RELEASE_STATE_FAILED, error)
        return []
    result = captured(draft.snapshot, stack.name, without={step.stored.id for step in planned.pruned})
    served, written = by_name(history.served_stack(), "service"), by_name(result, "service")
    for service in release.services:
        service.decides |= served.get(service.name) != written.get(service.name)
    history.written(result)
    if not planned.pruned:
        release.ClearField("pruning")
    return draft.changes


def _fail(history: History, state: stacks.ReleaseState.ValueType, error: SwarmError) -> None:
    if state != stacks.RELEASE_STATE_ROLLED_BACK:
        history.end(state, error)
    elif history.last.restores or not history.served_stack().services:
        history.end(stacks.RELEASE_STATE_FAILED, error)
    else:
        history.end(state, error)
        wanted = stacks.Release(team=history.last.team, actor=history.last.actor)
        add_rollback(history, history.served[-1], stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK, wanted)


def _prune(history: History, now: float) -> list[Change]:
    snapshot, release = history.snapshot, history.last
    stack, present = stack_of(snapshot, release), present_of(snapshot)
    draft = Draft(snapshot, release, now, history.ids)
    try:
        with suppress(TransactionFull):
            if steps := service_removals(stack, present):
                draft.run(steps)
            else:
                for line in remove_objects(draft, stack, present):
                    release.steps.append(line)
                release.ClearField("pruning")
    except SwarmError as error:
        history.end(release.state, error)
    return draft.changes
