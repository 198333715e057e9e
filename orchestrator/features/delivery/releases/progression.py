"""Takes a release one step further: writes its objects, judges its outcome, rolls it back or prunes. Pure.

A release is PENDING until its services and other objects are written to the store, and UPDATING until its tasks have come
up or failed. To *prune* is to remove the stack's objects that the release no longer has.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.errors import Conflict, InternalError, SwarmError
from swarm.basics.ids import IdSource
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import has_writable_mount
from swarm.text.advice import swarmctl
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release

from orchestrator.core.objects.snapshots import request_snapshots_and_check_if_due
from orchestrator.core.queries.clones import are_clone_volumes_filled, stored_stack_or_empty
from orchestrator.core.queries.isolated_nodes import is_from_original_swarm
from orchestrator.core.queries.roles import role_of
from orchestrator.core.store import Change, Snapshot, copy_of
from orchestrator.features.delivery.releases.contents import by_name, capture_stack, current_objects
from orchestrator.features.delivery.releases.crashes import is_watched_for_crashes, update_state_from_crashes
from orchestrator.features.delivery.releases.data import (
    interrupted_jobs,
    prevent_databases_with_other_version,
    would_replace_starting_database,
)
from orchestrator.features.delivery.releases.draft import DraftTransaction, ResourceStillHeld, TransactionFull
from orchestrator.features.delivery.releases.history import Commits, ReleaseHistory, end_release
from orchestrator.features.delivery.releases.later_edits import LaterEdits
from orchestrator.features.delivery.releases.outcomes import (
    ReleaseOutcome,
    any_service_rolls_back_on_failure,
    outcome_of,
)
from orchestrator.features.delivery.releases.rollbacks import roll_back_failed_release, undo_failed_rollback
from orchestrator.features.delivery.releases.scope import desired_stack, services_deployed_by
from orchestrator.stacks.checks import second_writers
from orchestrator.stacks.execution import leave_timeout, refuse
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import Step, Update, plan
from orchestrator.stacks.states import has_outcome, is_finished

RECHECK = 1.0  # seconds after which an unfinished release is looked at without an event
CRASH_CHECK = 2.0  # seconds between two checks of a successful release for crashes


class ReleaseStep(NamedTuple):
    """The transactions of a release's next step, and how long to wait before deciding the step after it."""

    commits: Commits
    wait: float = RECHECK  # seconds


def needs_leader(snapshot: Snapshot, release: Release, now: float) -> bool:
    """Whether the leader must still call `advance` for the release: it is unfinished, or is watched for crashes."""
    if release.HasField("rehearsal"):
        return False
    return not is_finished(release) or is_watched_for_crashes(snapshot, release, now)


def advance(snapshot: Snapshot, release: Release, now: float, *, ids: IdSource) -> ReleaseStep:
    """Decides the next step of a release: writing its objects, pruning, or judging its outcome.

    Call it again after committing the result. `now` is the wall-clock time."""
    history = ReleaseHistory(snapshot, release.stack, ids)
    if is_finished(release):
        if is_watched_for_crashes(snapshot, release, now):
            update_state_from_crashes(history, release, now)
        return ReleaseStep(history.commits(), CRASH_CHECK)
    if not has_outcome(release) and is_from_original_swarm(snapshot, release.meta):
        return fail_stuck_release(
            snapshot,
            release,
            now,
            ids=ids,
            error=Conflict("the swarm was restored from a state that was saved while this release was in progress"),
        )
    release = history.edit(release)
    if release.state == stacks.RELEASE_STATE_PENDING:
        return ReleaseStep(history.commits(_write_objects(history, release, now)))
    if has_outcome(release) or release.pruning == stacks.PRUNING_WHEN_WRITTEN:
        commits = history.commits(_prune_objects(history, release, now))
        if commits or has_outcome(release):
            return ReleaseStep(commits)
    outcome = outcome_of(snapshot, release, now)
    _record_outcome_or_roll_back(history, release, outcome)
    return ReleaseStep(history.commits(), min(RECHECK, outcome.stable_in or RECHECK))


def fail_stuck_release(
    snapshot: Snapshot, release: Release, now: float, *, ids: IdSource, error: Exception
) -> ReleaseStep:
    """Ends a release as failed, because each attempt at its next step raises `error`.

    No rollback follows, because starting one may be the step that fails."""
    history = ReleaseHistory(snapshot, release.stack, ids)
    if not is_finished(release):
        kind = type(error) if isinstance(error, SwarmError) else InternalError
        state = release.state if has_outcome(release) else stacks.RELEASE_STATE_FAILED
        advice = f"look at `{swarmctl('stack ps {}', release.stack)}`, and deploy again"
        end_release(history.edit(release), state, kind(f"the managers cannot continue the release: {error}; {advice}"))
    return ReleaseStep(history.commits())


def _record_outcome_or_roll_back(history: ReleaseHistory, release: Release, outcome: ReleaseOutcome) -> None:
    release.failed_service = next(iter(outcome.failed), "")
    release.warnings.extend(outcome.warnings)
    if outcome.error is None:
        release.state = outcome.state
    elif outcome.state != stacks.RELEASE_STATE_ROLLED_BACK:
        end_release(release, outcome.state, outcome.error)
    elif release.restores:
        undo_failed_rollback(history, release, outcome.error, outcome.failed)
    else:
        roll_back_failed_release(history, release, outcome.error)


def _write_objects(history: ReleaseHistory, release: Release, now: float) -> list[Change]:
    """Returns the next changes that write the objects of a pending release.

    It plans again each time, and takes as many steps as fit into one transaction."""
    snapshot = history.snapshot
    if not are_clone_volumes_filled(stored_stack_or_empty(snapshot, release.stack).copy):
        return []
    stack, current = desired_stack(snapshot, release), current_objects(snapshot)
    is_late = now >= seconds_of(release.meta.updated_at) + leave_timeout(stack, current)
    is_held = _supersede_if_overridden(history, release, stack) or _check_and_record_wait_for_earlier_release(
        history, release
    )
    if is_held or not _try_to_prevent_databases_with_other_version(history, release, stack, is_late=is_late):
        return []
    later = LaterEdits(snapshot, release, stack)
    stack = later.stack_with_edits()
    planned = plan(stack, current, prune=bool(release.pruning))
    draft = DraftTransaction(snapshot, copy_of(release), now, history.ids)
    is_whole = False
    try:
        refuse(second_writers(stack, current, prune=bool(release.pruning)))  # another release may have added one
        draft.run(_order_jobs_last(planned.steps) if release.restores else planned.steps)
        is_whole = True
    except TransactionFull:
        pass
    except SwarmError as error:
        if not isinstance(error, ResourceStillHeld) or (is_late and not draft.changes):
            rolls_back = not release.restores and any_service_rolls_back_on_failure(snapshot, stack.services)
            state = stacks.RELEASE_STATE_ROLLED_BACK if rolls_back else stacks.RELEASE_STATE_FAILED
            _record_outcome_or_roll_back(history, release, ReleaseOutcome(state, error))
            return []
    if _check_and_record_wait_for_jobs(
        release, draft, [step.stored.spec.name for step in planned.pruned if step.kind == "service"]
    ):
        return []
    if request_snapshots_and_check_if_due(release, now):
        return []
    release.CopyFrom(draft.release)
    if is_whole:
        pruned = [step.stored.id for step in planned.pruned]
        release.warnings.extend(later.warnings())
        _finish_writing(
            history,
            release,
            later.stack_without_edits(capture_stack(draft.snapshot, release.stack, without=pruned)),
            pruned,
        )
        _record_which_services_are_databases(release, draft.snapshot)
    return draft.changes


def _supersede_if_overridden(history: ReleaseHistory, release: Release, stack: Stack) -> bool:
    """Ends a waiting deployment as superseded if a later command gave one of its settings another value.

    Returns whether it did."""
    if release.restores or not (later := LaterEdits(history.snapshot, release, stack)).exist:
        return False
    if sentence := later.describe_conflicting_edit(history.last_stack_that_ran()):
        end_release(release, stacks.RELEASE_STATE_SUPERSEDED, Conflict(sentence))
    return bool(sentence)


def _record_which_services_are_databases(release: Release, after: Snapshot) -> None:
    """Records for each changed service with a writable mount whether it is a database or an application. `stack deploy`
    shows that."""
    for service in release.services:
        if (
            service.decides
            and (stored := after.services.get(service.id))
            and has_writable_mount(stored.spec)
            and not is_job(stored.spec)
        ):
            service.role = str(role_of(after, stored))


def _finish_writing(history: ReleaseHistory, release: Release, result: Stack, pruned: Sequence[str]) -> None:
    """Marks the release's objects as written, and chooses the services whose failure will fail the release.

    Besides the services that it has changed, these are its services that differ from the last successful release, even if
    an earlier, failed release made that change. Services in `release.kept` are not added."""
    served, written = by_name(history.last_successful_stack(), "service"), by_name(result, "service")
    for service in release.services:
        if service.name not in release.kept:
            service.decides |= served.get(service.name) != written.get(service.name)
    history.mark_objects_written(release, result)
    if not pruned:
        release.ClearField("pruning")


def _check_and_record_wait_for_earlier_release(history: ReleaseHistory, release: Release) -> bool:
    """Whether an earlier release has yet to write one of this release's services.

    If so, this also records in `release` the jobs that the earlier release waits for."""
    for other in history.releases:
        is_ahead = other.number < release.number and other.state == stacks.RELEASE_STATE_PENDING
        if is_ahead and services_deployed_by(other) & services_deployed_by(release):
            _record_awaited_jobs(release, other.awaited)
            return True
    return False


def _order_jobs_last(steps: Sequence[Step]) -> list[Step]:
    """Orders the steps of a rollback so that the updates of jobs come last.

    A rollback marks a job as completed without running it. If the job came first, a service that waits for it would
    start its failed version."""
    return sorted(steps, key=lambda step: isinstance(step, Update) and step.kind == "service" and is_job(step.spec))


def _try_to_prevent_databases_with_other_version(
    history: ReleaseHistory, release: Release, stack: Stack, *, is_late: bool
) -> bool:
    """If the release rolls back a failed deployment, edits `stack` so that no database returns to an older version.

    That applies only to databases whose new version has run on their data. Returns False if the release must wait, because
    a new version is still starting. `is_late` says that the release has waited past its timeout."""
    failed = history.snapshot.releases.failed_release_undone_by(release)
    if failed is None or failed.restores:
        return True
    if would_replace_starting_database(history.snapshot, stack, is_late=is_late):
        return False
    if warnings := prevent_databases_with_other_version(history.snapshot, stack):
        release.kept[:] = sorted({*release.kept, *warnings})
        release.warnings.extend(warnings.values())
        history.set_contents(release, stack)
    return True


def _check_and_record_wait_for_jobs(release: Release, draft: DraftTransaction, pruned: Collection[str] = ()) -> bool:
    """Whether the release must wait, because its changes in `draft` would interrupt a running job. Records those jobs."""
    jobs = interrupted_jobs(draft.base, draft.snapshot, release.stack, pruned)
    _record_awaited_jobs(release, jobs)
    return bool(jobs)


def _record_awaited_jobs(release: Release, jobs: Iterable[str]) -> None:
    """Adds each of the `jobs` to `release.awaited`, with a warning that the release waits for it, unless it is there
    already."""
    for name in jobs:
        if name in release.awaited:
            continue
        release.awaited.append(name)
        release.warnings.append(
            f"release {release.number} waits until the job {name} has finished;\n"
            f"  to interrupt it: {swarmctl('service stop {}', name)}"
        )


def _prune_objects(history: ReleaseHistory, release: Release, now: float) -> list[Change]:
    draft = DraftTransaction(history.snapshot, copy_of(release), now, history.ids)
    try:
        draft.prune(LaterEdits(history.snapshot, release, desired_stack(history.snapshot, release)).stack_with_edits())
    except SwarmError as error:
        end_release(draft.release, release.state, error)
    if _check_and_record_wait_for_jobs(release, draft):
        return []
    release.CopyFrom(draft.release)
    return draft.changes
