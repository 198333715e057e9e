"""Begins a release, which is a numbered state of a whole stack, for a deployment or a rollback. Pure.

It first tries the release in a dry run, so that a release that would be refused is never stored.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition, ResourceExhausted, SwarmError
from swarm.basics.ids import IdSource
from swarm.specs.manifests import is_hook
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.services.replica_checks import check_replica_volumes, snapshot_for_replica_volume_check
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.features.delivery.releases.contents import (
    capture_stack,
    current_objects,
    differing_objects,
    service_named,
    stack_of_release,
)
from orchestrator.features.delivery.releases.draft import DraftTransaction, ResourceStillHeld
from orchestrator.features.delivery.releases.history import Commits, ReleaseHistory
from orchestrator.features.delivery.releases.hooks import next_helm_event, replaces_tasks, with_hooks_prepared_for_event
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.rollbacks import add_requested_rollback
from orchestrator.features.delivery.releases.scope import services_changed_by
from orchestrator.stacks.execution import NOTHING_DEPLOYED, refuse
from orchestrator.stacks.hooks import keep_order
from orchestrator.stacks.messages import size_problem
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import Remove, plan
from orchestrator.stacks.states import has_failed


class SubmittedRelease(NamedTuple):
    """The result of a deployment or rollback: the transactions to commit, and the release to show to the caller.

    If nothing changes, `is_new` is false. `release` then is the stack's last release, with this call's report lines and
    services."""

    commits: Commits
    release: Release
    is_new: bool = True


def deploy(snapshot: Snapshot, stack: Stack, options: ReleaseOptions, now: float, *, ids: IdSource) -> SubmittedRelease:
    """Begins a release of `stack`, which has valid specs with pinned images. Raises SwarmError."""
    history = ReleaseHistory(snapshot, stack.name, ids)
    history.record_manual_changes(now)
    stack = _with_failed_jobs_forced_to_rerun(snapshot, stack)
    if any(map(is_hook, stack.services)) and not options.restores:
        stack = _with_helm_hooks_prepared(history, stack, options, now)
    trial = _dry_run_release(snapshot, stack, options.new_release(), now, ids)
    if not options.restores:
        _check_replica_volumes_in_dry_run(snapshot, stack, trial)
    if trial.is_whole and not trial.pruned and history.releases and _repeats_last_release(history, trial.draft, stack):
        shown = trial.draft.release
        shown.stack, shown.number, shown.state = stack.name, history.last.number, history.last.state
        shown.pruning = history.last.pruning
        return SubmittedRelease(history.commits(trial.draft.changes), shown, is_new=False)
    release = history.add(options.new_release(), stack)
    release.source = stacks.RELEASE_SOURCE_DEPLOY
    return SubmittedRelease(history.commits(), release)


def roll_back(
    history: ReleaseHistory,
    target: Release,
    options: ReleaseOptions,
    now: float,
    *,
    dry_run: bool = False,
    empty: Collection[str] = (),
) -> SubmittedRelease:
    """Begins a rollback to the release `target`. Raises SwarmError if a step of the rollback would be refused.

    A dry run only returns the report lines and warnings. `empty` names the volumes that are known to have no files, and so
    need no warning about data that is left behind."""
    snapshot, release = history.snapshot, add_requested_rollback(history, target, options, empty)
    trial = _dry_run_release(snapshot, stack_of_release(history.snapshot, release), release, now, history.ids)
    if not dry_run:
        return SubmittedRelease(history.commits(), release)
    shown = trial.draft.release
    if not trial.is_whole:
        shown.steps.append("Continuing when the old tasks have stopped; a dry run cannot show the remaining updates")
    shown.steps.extend(f"Removing {step.kind} {step.stored.spec.name}" for step in trial.pruned)
    return SubmittedRelease([], shown)


def check_stack_size(snapshot: Snapshot, stack: Stack) -> None:
    """Raises ResourceExhausted if the stack is too large to be stored in a release."""
    if problem := size_problem(stack, current_objects(snapshot)):
        raise ResourceExhausted(problem)


def _with_failed_jobs_forced_to_rerun(snapshot: Snapshot, stack: Stack) -> Stack:
    """Returns a copy of `stack` in which a job whose last run failed runs again, even if its spec is the same."""
    stack = deepcopy(stack)
    for spec in stack.services:
        job = service_named(snapshot, spec.name)
        if job is not None and job.runs and job.runs[-1].failed and not spec.schedule.cron:
            spec.task.force_update += 1
    return stack


def _with_helm_hooks_prepared(history: ReleaseHistory, stack: Stack, options: ReleaseOptions, now: float) -> Stack:
    """Returns a copy of `stack` with its Helm hooks prepared for this deployment.

    A deployment that replaces no tasks runs no hooks, and keeps the current start order of the services."""
    snapshot, same = history.snapshot, deepcopy(stack)
    keep_order(same, current_objects(snapshot))
    trial = _dry_run_release(snapshot, same, options.new_release(), now, history.ids)
    if trial.is_whole and not any(replaces_tasks(snapshot, trial.draft.snapshot, spec.name) for spec in stack.services):
        return same
    return with_hooks_prepared_for_event(stack, next_helm_event(snapshot, history.name, history.releases))


class _DryRun(NamedTuple):
    draft: DraftTransaction
    pruned: Sequence[Remove]
    is_whole: bool  # false if a step has to wait for old tasks


def _dry_run_release(snapshot: Snapshot, stack: Stack, release: Release, now: float, ids: IdSource) -> _DryRun:
    """Plans the release and applies its steps to a copy of the state. Raises the errors that the real release would
    meet."""
    planned = plan(stack, current_objects(snapshot), prune=bool(release.pruning))
    closing = "Nothing was rolled back." if release.source else NOTHING_DEPLOYED
    refuse(planned.refusals, closing)
    draft = DraftTransaction(snapshot, copy_of(release), now, ids, is_trial=True)
    try:
        with suppress(ResourceStillHeld):
            draft.run(planned.steps)
            return _DryRun(draft, planned.pruned, is_whole=True)
    except SwarmError as error:
        refuse([error], closing)
    return _DryRun(draft, planned.pruned, is_whole=False)


def _check_replica_volumes_in_dry_run(snapshot: Snapshot, stack: Stack, trial: _DryRun) -> None:
    after = (
        trial.draft.snapshot
        if trial.is_whole
        else snapshot_for_replica_volume_check(trial.draft.snapshot, stack.services)
    )
    try:
        check_replica_volumes(snapshot, after, (spec.name for spec in stack.services))
    except FailedPrecondition as error:
        refuse([error], NOTHING_DEPLOYED)


def _repeats_last_release(history: ReleaseHistory, trial: DraftTransaction, stack: Stack) -> bool:
    """Whether the deployment would change nothing and the last release has not failed, so that no new release is needed."""
    last = history.last
    if has_failed(last) or last.state == stacks.RELEASE_STATE_PENDING:
        return False
    names = {spec.name for spec in stack.services}
    if any(each is not last or not services_changed_by(each) <= names for each in history.unfinished):
        return False  # its client would wait for the release of another
    before, after = (capture_stack(each, history.name) for each in (trial.base, trial.snapshot))
    has_same_volumes = current_objects(trial.base).volumes == current_objects(trial.snapshot).volumes
    return (
        has_same_volumes
        and before == after
        and not any(differing_objects(stack_of_release(history.snapshot, last), after))
    )
