"""Begins a release: a deployment or a rollback."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from typing import NamedTuple

from swarm.errors import FailedPrecondition, NotFound, ResourceExhausted, SwarmError
from swarm.ids import IdSource
from swarm.specs.manifests import is_hook
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release
from swarm.v1.types_pb2 import TaskSpec

from orchestrator.queries.clones import stack_named
from orchestrator.releases.contents import captured, current_objects, differences, service_named, stack_of
from orchestrator.releases.draft import Draft, StillHeld
from orchestrator.releases.history import Commits, History
from orchestrator.releases.hooks import event_of, replaces_tasks, with_hooks
from orchestrator.releases.rollbacks import return_to
from orchestrator.releases.scope import changed_by
from orchestrator.sources.deployments import after_rollback
from orchestrator.stacks.execution import NOTHING_DEPLOYED, refuse
from orchestrator.stacks.hooks import keep_order
from orchestrator.stacks.messages import size_problem
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import Remove, plan
from orchestrator.stacks.states import has_failed, has_outcome, has_served
from orchestrator.store import Snapshot, copy_of, kinds


class Submitted(NamedTuple):
    """If the request changes nothing, `release` is the stack's last one, with the lines and services of this request."""

    commits: Commits
    release: Release
    is_new: bool = True


def deploy(snapshot: Snapshot, stack: Stack, wanted: Release, now: float, *, ids: IdSource) -> Submitted:
    """`stack` has valid specs with pinned images. `wanted` has the options. Raises SwarmError."""
    history = History(snapshot, stack.name, ids)
    history.adopt(now)
    stack = _with_retries(snapshot, stack)
    if any(map(is_hook, stack.services)) and not wanted.restores:
        stack = _with_hooks(history, stack, wanted, now)
    trial = _try(snapshot, stack, wanted, now, ids)
    if trial.is_whole and not trial.pruned and history.releases and _repeats_last(history, trial.draft, stack):
        shown = trial.draft.release
        shown.stack, shown.number, shown.state = stack.name, history.last.number, history.last.state
        shown.pruning = history.last.pruning
        return Submitted(history.commits(trial.draft.changes), shown, is_new=False)
    release = history.add(copy_of(wanted), stack)
    release.source = stacks.RELEASE_SOURCE_DEPLOY
    return Submitted(history.commits(), release)


def roll_back(
    snapshot: Snapshot,
    name: str,
    number: int,
    now: float,
    *,
    ids: IdSource,
    wanted: Release | None = None,
    dry_run: bool = False,
) -> Submitted:
    """Returns to release `number`, or with 0 to the last one that served. `wanted` says who asks. Raises SwarmError.

    After a dry run, the release has the lines and warnings that it would get."""
    check_size(snapshot, Stack(name))
    if stack_named(snapshot, name).removing:
        raise FailedPrecondition(f'stack "{name}" is being removed; deploy it again when it is gone')
    history = History(snapshot, name, ids)
    if number or not (history.releases and has_failed(history.last)):
        history.adopt(now)
    if not history.releases:
        raise NotFound(f"nothing found in stack: {name}")
    target = _numbered(history, number) if number else _previous(history)
    if target is None:
        return Submitted([], copy_of(history.last), is_new=False)
    release = return_to(history, target, wanted or Release())
    release.warnings.extend(pause_warnings(snapshot, name))
    trial = _try(snapshot, stack_of(history.snapshot, release), release, now, ids)
    if not dry_run:
        return Submitted(history.commits(after_rollback(snapshot, name, target.number)), release)
    shown = trial.draft.release
    if not trial.is_whole:
        shown.steps.append("Continuing when the old tasks have stopped")
    shown.steps.extend(f"Removing {step.kind} {step.stored.spec.name}" for step in trial.pruned)
    return Submitted([], shown)


def pause_warnings(snapshot: Snapshot, name: str) -> list[str]:
    is_followed = snapshot.table(kinds.SOURCE).by_name(name)
    return [f"a rollback pauses following; to continue: swarmctl source resume {name}"] if is_followed else []


def check_size(snapshot: Snapshot, stack: Stack) -> None:
    """Raises ResourceExhausted."""
    if problem := size_problem(stack, current_objects(snapshot)):
        raise ResourceExhausted(problem)


def _with_retries(snapshot: Snapshot, stack: Stack) -> Stack:
    """A job whose last run failed runs again, also if its spec is the same."""
    stack = deepcopy(stack)
    for spec in stack.services:
        job = service_named(snapshot, spec.name)
        if job is not None and job.runs and job.runs[-1].failed and not spec.schedule.cron:
            spec.task.force_update += 1
    return stack


def _with_hooks(history: History, stack: Stack, wanted: Release, now: float) -> Stack:
    """A deployment that replaces no tasks runs no hooks, and leaves their order as it is."""
    snapshot, same = history.snapshot, deepcopy(stack)
    keep_order(same, current_objects(snapshot))
    trial = _try(snapshot, same, wanted, now, history.ids)
    if trial.is_whole and not any(replaces_tasks(snapshot, trial.draft.snapshot, spec.name) for spec in stack.services):
        return same
    return with_hooks(stack, event_of(snapshot, history.name, history.releases))


class _Trial(NamedTuple):
    draft: Draft
    pruned: Sequence[Remove]
    is_whole: bool  # false if a step has to wait for old tasks


def _try(snapshot: Snapshot, stack: Stack, release: Release, now: float, ids: IdSource) -> _Trial:
    """Raises what the steps would raise."""
    planned = plan(stack, current_objects(snapshot), prune=bool(release.pruning))
    closing = "Nothing was rolled back." if release.source else NOTHING_DEPLOYED
    refuse(planned.refusals, closing)
    draft = Draft(snapshot, copy_of(release), now, ids, is_trial=True)
    try:
        with suppress(StillHeld):
            draft.run(planned.steps)
            return _Trial(draft, planned.pruned, is_whole=True)
    except SwarmError as error:
        refuse([error], closing)
    return _Trial(draft, planned.pruned, is_whole=False)


def _repeats_last(history: History, trial: Draft, stack: Stack) -> bool:
    last = history.last
    if has_failed(last) or last.state == stacks.RELEASE_STATE_PENDING:
        return False
    names = {spec.name for spec in stack.services}
    if any(each is not last or not changed_by(each) <= names for each in history.unfinished):
        return False  # its client would wait for the release of another
    before, after = (captured(each, history.name) for each in (trial.base, trial.snapshot))
    has_same_volumes = current_objects(trial.base).volumes == current_objects(trial.snapshot).volumes
    return has_same_volumes and before == after and not any(differences(stack_of(history.snapshot, last), after))


def _numbered(history: History, number: int) -> Release:
    name, advice = history.name, f"`swarmctl stack history {history.name}` lists the releases"
    release = next((each for each in history.releases if each.number == number), None)
    if release is None:
        lacks = "no longer keeps" if number < history.last.number else "has no"
        raise NotFound(f'stack "{name}" {lacks} release {number}; {advice}')
    if not has_served(release):
        raise FailedPrecondition(f'release {number} of stack "{name}" has not served; {advice}')
    return release


def _previous(history: History) -> Release | None:
    """None if the stack has gone back by itself, or is going back. So `deploy || rollback` ends on the good release."""
    last, served = history.last, history.served
    went_back = last.source == stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK and (has_served(last) or last.kept)
    if went_back or (last.restores and not has_outcome(last)):
        return None
    if has_served(last):
        current = served.pop()
        # Scaling or restarting a release does not make it another one.
        while served and current.source == stacks.RELEASE_SOURCE_ADOPTED and _tasks(current) == _tasks(served[-1]):
            current = served.pop()
        served = [each for each in served if each.number < (current.restores or current.number)]
    served = [each for each in served if each.contents.services]
    if not served:
        raise FailedPrecondition(f'stack "{history.name}" has no earlier release that served; deploy files that work')
    return served[-1]


def _tasks(release: Release) -> list[TaskSpec]:
    tasks = [deepcopy(spec.task) for spec in release.contents.services]
    for task in tasks:
        task.force_update = 0
    return tasks
