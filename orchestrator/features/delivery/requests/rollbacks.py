"""Decides whether a user's `stack rollback` changes anything, and to which release it returns. Pure.

The *target* is that release. It must have *served*, which means that it succeeded. A release is *one-way* if earlier
versions fail on the data that it has migrated.
"""

from collections.abc import Collection, Iterable
from copy import deepcopy
from dataclasses import replace
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.ids import IdSource
from swarm.specs.comparison import changed_in_tasks
from swarm.text.advice import swarmctl
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release, StackRequest
from swarm.v1.types_pb2 import UPDATE_STATE_ROLLBACK_STARTED, ServiceSpec

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.update_status import is_automatic_rollback
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.contents import by_name, capture_stack
from orchestrator.features.delivery.releases.history import ReleaseHistory
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.outcomes import is_converged_and_stable, is_service_broken
from orchestrator.features.delivery.releases.rollbacks import options_for_undoing
from orchestrator.features.delivery.requests.deploying import store_request
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.pushes import pause_source_and_record_rollback
from orchestrator.features.delivery.requests.states import release_or_rehearsal_of, with_outcome_of_identical_release
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_ever_served, has_failed, has_outcome, has_served

SCRIPT_DELAY = 30.0  # seconds in which a script runs its rollback; a release that began meanwhile is not its target
_AUTOMATIC = stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK
_REQUESTED_SOURCES = (stacks.RELEASE_SOURCE_DEPLOY, stacks.RELEASE_SOURCE_ROLLBACK)
_BROKEN = (stacks.RELEASE_STATE_FAILED, stacks.RELEASE_STATE_ROLLED_BACK)
_FAILURES = (
    StackRequest.STAGE_FAILED,
    StackRequest.STAGE_ROLLED_BACK,
    StackRequest.STAGE_SUPERSEDED,
    StackRequest.STAGE_WAITING,
)


def roll_back(
    snapshot: Snapshot,
    name: str,
    number: int,
    now: float,
    *,
    ids: IdSource,
    options: ReleaseOptions,
    dry_run: bool = False,
    crosses_one_way: bool = False,
    if_failed: bool = False,
    empty: Collection[str] = (),
) -> SubmittedRelease:
    """Rolls the stack back to release `number`, or to the previous successful release if `number` is 0. It also pauses the
    stack's Git source.

    With `if_failed`, it rolls back only if the last release is a deployment that has not succeeded. `empty` names the
    volumes that are known to have no files.

    Raises SwarmError if there is no suitable target, or if the rollback would undo a one-way release without
    `crosses_one_way` or `dry_run`."""
    if number and if_failed:
        raise InvalidArgument("--if-failed returns to what ran before the failed release; give it without --to")
    beginning.check_stack_size(snapshot, Stack(name))
    if stored_stack_or_empty(snapshot, name).removing:
        raise FailedPrecondition(f'stack "{name}" is being removed; deploy it again when it is gone')
    ledger, history = RequestLedger(snapshot, name), ReleaseHistory(snapshot, name, ids)
    target, undoes_last, is_declined = _record_manual_changes_and_choose_target(
        ledger, history, number, options.user, now, if_failed=if_failed
    )
    if undoes_last:
        options = options_for_undoing(history.last, options)

    request = ledger.add(StackRequest.TRIGGER_ROLLBACK, options, now)
    options = replace(options, request=request.number)
    # Other requests continue. They later wait for approval, because the rollback has changed their services.
    ledger.supersede(
        lambda each: is_declined and each.actor.user == options.user, ledger.reason_for_superseding(request)
    )
    if target is None:
        made = nothing_rolled_back_result(snapshot, name)
    else:
        options = _refuse_or_warn_of_one_way_release(history, target, options, is_allowed=crosses_one_way or dry_run)
        made = beginning.roll_back(history, target, options, now, dry_run=dry_run, empty=empty)
    if ledger.source.id and target:
        pause_source_and_record_rollback(ledger.source, target.number)
        made.release.warnings.append(
            "the rollback pauses the automatic deployment of new commits and images; to continue: "
            + swarmctl("source resume {}", name)
        )
    return made if dry_run else store_request(ledger, request, made, ids)


class _TargetChoice(NamedTuple):
    target: Release | None  # None if nothing is rolled back
    undoes_last: bool = False  # the rollback undoes only the last release, and keeps later manual changes
    is_declined: bool = False  # there is no target because `_must_rollback_do_nothing`


def _record_manual_changes_and_choose_target(
    ledger: RequestLedger, history: ReleaseHistory, number: int, user: str, now: float, *, if_failed: bool
) -> _TargetChoice:
    """Chooses the release to return to. `number` is 0 if the user has named none. Raises SwarmError.

    It first records manual changes in `history` as a release, so that a later rollback can return to them. Without
    `number`, it records nothing in two cases: the last release has failed, or a `service rollback` is running."""
    joined = None if number else _target_of_service_rollback(history)
    if number or not (joined or (history.releases and has_failed(history.last))):
        history.record_manual_changes(now)
    if not history.releases:
        raise NotFound(f"nothing found in stack: {history.name}")
    if number:
        return _TargetChoice(_require_served_release(history, number))
    undoes_last = if_failed or _is_last_release_own_and_unsuccessful(ledger, history, user)
    if _must_rollback_do_nothing(ledger, history, user, now, if_failed=if_failed):
        return _TargetChoice(None, undoes_last, is_declined=True)
    return _TargetChoice(joined or _default_rollback_target(history, now, undoes_last=undoes_last), undoes_last)


def _refuse_or_warn_of_one_way_release(
    history: ReleaseHistory, target: Release, options: ReleaseOptions, *, is_allowed: bool
) -> ReleaseOptions:
    """Raises FailedPrecondition if the rollback to `target` would undo a one-way release, unless that `is_allowed`.

    Returns `options`, with a warning if the rollback does undo one."""
    if (one_way := history.find_one_way_release_since(target)) is None:
        return options
    risk = f"release {one_way.number} was approved as one-way: earlier ones failed on its data in the rehearsal"
    if not is_allowed:
        advice = f"deploy a fix, or return to its snapshots as `{swarmctl('status')}` says"
        raise FailedPrecondition(f"{risk}; {advice}; --yes rolls back on the current data")
    return replace(options, warnings=[*options.warnings, risk])


def _last_request_of(ledger: RequestLedger, user: str) -> StackRequest:
    """Returns the user's last request, or an empty one if there is none."""
    return next((each for each in reversed(ledger.requests) if each.user == user), StackRequest())


def _is_last_release_own_deployment(ledger: RequestLedger, history: ReleaseHistory, user: str) -> bool:
    """Whether the user's last request is a deployment, and that deployment made the stack's last release."""
    own, last = _last_request_of(ledger, user), history.last
    return (own.trigger, own.release) == (StackRequest.TRIGGER_DEPLOY, last.number) and not last.restores


def _is_last_release_own_and_unsuccessful(ledger: RequestLedger, history: ReleaseHistory, user: str) -> bool:
    """Whether the last release is the user's last deployment, and has failed or has no outcome yet."""
    last = history.last
    is_unserved = not has_outcome(last) or (last.state == stacks.RELEASE_STATE_FAILED and not has_ever_served(last))
    return is_unserved and _is_last_release_own_deployment(ledger, history, user)


def _must_rollback_do_nothing(
    ledger: RequestLedger, history: ReleaseHistory, user: str, now: float, *, if_failed: bool
) -> bool:
    """Whether a rollback that names no release must leave the stack as it is.

    That is so if the last release is the user's deployment, and another command has superseded it. Without `if_failed`, it
    is also so if the user's deployment has just failed and left nothing to undo. With `if_failed`, it is also so unless the
    last release is the user's unsuccessful deployment, or a failed deployment while some service is not stable."""
    snapshot, last = history.snapshot, history.last
    if last.state == stacks.RELEASE_STATE_SUPERSEDED and _is_last_release_own_deployment(ledger, history, user):
        return True  # what runs is the change of another command
    if not if_failed:
        return _follows_own_failed_deployment(ledger, history, user, now)
    if _is_last_release_own_and_unsuccessful(ledger, history, user):
        return False
    is_failure = last.source == stacks.RELEASE_SOURCE_DEPLOY and last.state == stacks.RELEASE_STATE_FAILED
    return not is_failure or all(
        is_converged_and_stable(snapshot, each, now) for each in services_of(snapshot, history.name)
    )


def _follows_own_failed_deployment(ledger: RequestLedger, history: ReleaseHistory, user: str, now: float) -> bool:
    """Whether this rollback is the second half of a script's `deploy || rollback`, and the failed deployment left nothing
    to undo.

    The rollback must then change nothing. It becomes the user's last request, so a second rollback does take effect."""
    own = _last_request_of(ledger, user)
    if record := release_or_rehearsal_of(ledger.snapshot, ledger.name, own):
        own = with_outcome_of_identical_release(ledger.snapshot, ledger.name, own)
    if own.trigger != StackRequest.TRIGGER_DEPLOY or own.stage not in _FAILURES:
        return False
    if own.release == history.last.number:
        return False  # its changes are still to be undone
    if record and record.undone_by:  # the command waits for that rollback too
        record = ledger.snapshot.releases.with_number(ledger.name, record.undone_by) or record
    ended_at = seconds_of(record.meta.updated_at if record else own.created_at)
    later = (each for each in history.releases if seconds_of(each.meta.created_at) > ended_at)
    later = (each for each in later if has_outcome(each) or now > ended_at + SCRIPT_DELAY)
    return not any(
        each.source in _REQUESTED_SOURCES and each.state != stacks.RELEASE_STATE_ROLLED_BACK for each in later
    )


def _require_served_release(history: ReleaseHistory, number: int) -> Release:
    name, advice = history.name, f"`{swarmctl('stack history {}', history.name)}` lists the releases"
    release = next((each for each in history.releases if each.number == number), None)
    if release is None:
        lacks = "no longer keeps" if number < history.last.number else "has no"
        raise NotFound(f'stack "{name}" {lacks} release {number}; {advice}')
    if not has_served(release):
        raise FailedPrecondition(
            f'release {number} of stack "{name}" has not succeeded, and a rollback needs a successful one; {advice}'
        )
    return release


def _target_of_service_rollback(history: ReleaseHistory) -> Release | None:
    """Returns the release to which a user's running `service rollback` is taking the stack, or None.

    A `stack rollback` during that time takes the same target. Otherwise it would treat the `service rollback` as a manual
    change, and undo it."""
    if history.unfinished or not history.successful_releases or history.successful_releases[-1] is not history.last:
        return None
    services, last = services_of(history.snapshot, history.name), history.last
    going_back = (each for each in services if each.update_status.state == UPDATE_STATE_ROLLBACK_STARTED)
    if all(map(is_automatic_rollback, going_back)):
        return None
    earlier = (each for each in reversed(history.successful_releases) if each.number < (last.restores or last.number))
    return next((each for each in (last, *earlier) if not _was_rolled_back(history, each)), last)


def _target_of_partial_rollback(history: ReleaseHistory, rollback: Release) -> Release | None:
    """Returns the target of `rollback` if that rollback was only partial, and otherwise None.

    A rollback is partial if it kept a service on a newer version, as an automatic one does with a database, and that
    service still differs from the target."""
    target = next((each for each in history.successful_releases if each.number == rollback.restores), None)
    if target is None or not rollback.kept:
        return None
    wanted = by_name(history.known_good_stack_of(target), "service")
    for spec in capture_stack(history.snapshot, history.name).services:
        if spec.name in rollback.kept and changed_in_tasks(spec, wanted.get(spec.name, ServiceSpec())):
            return target
    return None


def _default_rollback_target(history: ReleaseHistory, now: float, *, undoes_last: bool) -> Release | None:
    """Chooses the target of a rollback that names no release. Returns None if the stack is rolling back already.

    Normally the target is the previous successful release that no user has rolled back. With `undoes_last`, the rollback
    only undoes a failed deployment, so the target is the last successful release, even if a user has rolled that one back.

    Raises FailedPrecondition if there is no such release."""
    current, served = history.last, [each for each in history.successful_releases if each is not history.last]
    if current.restores and not has_outcome(current):
        kept = (each for each in services_of(history.snapshot, history.name) if each.spec.name in current.kept)
        # It may never finish while a service that it has kept is broken.
        return (
            _target_of_partial_rollback(history, current)
            if any(is_service_broken(history.snapshot, each, now) for each in kept)
            else None
        )
    running = capture_stack(history.snapshot, history.name).services
    if has_served(current) and not history.unfinished and not _has_same_task_specs(current, running):
        return current  # a manual update has not succeeded, so no release has recorded it
    if has_ever_served(current):
        # Scaling or restarting a release does not make it another one.
        while (
            served
            and current.source == stacks.RELEASE_SOURCE_ADOPTED
            and _has_same_task_specs(current, served[-1].contents.services)
        ):
            current = served.pop()
        if target := _target_of_partial_rollback(history, current):
            return target
        served = [each for each in served if each.number < (current.restores or current.number)]
    served = [each for each in served if each.contents.services]
    if good := [each for each in served if undoes_last or not _was_rolled_back(history, each)]:
        return good[-1]
    if served:
        raise FailedPrecondition(
            f'the earlier releases of stack "{history.name}" were rolled back; choose one with --to '
            f"(`{swarmctl('stack history {}', history.name)}` lists them)"
        )
    raise FailedPrecondition(
        f'stack "{history.name}" has no earlier successful release to roll back to; fix its files and deploy again'
    )


def _was_rolled_back(history: ReleaseHistory, release: Release) -> bool:
    """Whether a user has rolled back the release, or the version of one of its services.

    A rollback that failed is ignored."""
    later = (each for each in history.releases if each.number > release.number)
    asked = (each for each in later if each.source == stacks.RELEASE_SOURCE_ROLLBACK)
    if rollbacks := [each for each in asked if each.restores < (release.restores or release.number)]:
        return any(each.state not in _BROKEN for each in rollbacks)
    services, revisions = history.snapshot.services, history.snapshot.revisions
    return any(
        revision.number in services[entry.id].rolled_back_revisions
        for entry in release.services
        if entry.id in services and (revision := revisions.get(entry.revision_id))
    )


def _has_same_task_specs(release: Release, specs: Iterable[ServiceSpec]) -> bool:
    own, others = ([deepcopy(spec.task) for spec in each] for each in (release.contents.services, specs))
    for task in (*own, *others):
        task.force_update = 0
    return own == others


def nothing_rolled_back_result(snapshot: Snapshot, name: str) -> SubmittedRelease:
    """Returns the result of a rollback that changes nothing.

    A result whose `restores` is its own number tells the client that nothing was rolled back."""
    last = copy_of(snapshot.releases.of_stack(name)[-1])
    del last.warnings[:]
    if last.source != _AUTOMATIC and (has_outcome(last) or not last.restores):
        last.restores = last.number
    return SubmittedRelease([], last, is_new=False)
