"""Decides the outcome of a release from the updates of the services that it changed. Pure.

A service that the release leaves unchanged cannot fail the release, even if that service is broken.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from swarm.basics.errors import Conflict, DeadlineExceeded, SwarmError
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import (
    OUTCOME_CONVERGED,
    OUTCOME_FAILED,
    OUTCOME_OVERTAKEN,
    OUTCOME_ROLLED_BACK,
    OUTCOME_UNSPECIFIED,
)

from orchestrator.core.controllers.own_progress import measure_own_change
from orchestrator.core.controllers.progress import (
    RolloutProgress,
    describe_closed_port,
    describe_vacant_slot,
    measure_rollout,
)
from orchestrator.core.queries.update_status import is_automatic_rollback, is_paused
from orchestrator.core.services.crashes import last_task_of_crash_loop
from orchestrator.core.services.edits import change_of_release
from orchestrator.core.services.update_defaults import effective_failure_action
from orchestrator.core.services.verdicts import describe_crash_after_update, is_stuck_in_paused_update
from orchestrator.core.store import Snapshot, earliest
from orchestrator.core.store.states import is_unplaceable
from orchestrator.features.delivery.releases.data import fallback_spec
from orchestrator.features.delivery.releases.scope import describe_release, services_in_later_releases


class ReleaseOutcome(NamedTuple):
    """The state that a release has reached, judged by its services.

    ROLLED_BACK means that a rollback must now begin."""

    state: stacks.ReleaseState.ValueType = stacks.RELEASE_STATE_UPDATING
    error: SwarmError | None = None
    failed: Sequence[str] = ()  # names of services; the error is about the first
    stable_in: float | None = None  # seconds until the next monitor period ends
    warnings: Sequence[str] = ()


class _ServiceProgress(NamedTuple):
    entry: stacks.ReleasedService
    service: types.Service
    progress: RolloutProgress


def outcome_of(snapshot: Snapshot, release: stacks.Release, now: float) -> ReleaseOutcome:
    taken = services_in_later_releases(release, snapshot.releases.named(release.stack))
    deciding = [entry for entry in release.services if entry.decides]
    try:
        measured = [_measure_service(snapshot, release, entry, now) for entry in deciding if entry.name not in taken]
    except Conflict as error:
        return ReleaseOutcome(stacks.RELEASE_STATE_SUPERSEDED, error)
    if failure := _outcome_if_failed(snapshot, release, measured):
        return failure
    if any(each.progress.outcome != OUTCOME_CONVERGED for each in measured):
        return ReleaseOutcome(stable_in=earliest(each.progress.stable_in or None for each in measured))
    if name := next((entry.name for entry in deciding if entry.name in taken), ""):
        later = snapshot.releases.with_number(release.stack, taken[name]) or stacks.Release(number=taken[name])
        return ReleaseOutcome(
            stacks.RELEASE_STATE_SUPERSEDED, Conflict(f"{describe_release(later)} replaced service {name}")
        )
    is_partial = any(is_stuck_in_paused_update(snapshot, each.service) for each in measured)
    notes = (
        note
        for each in measured
        for note in (
            describe_closed_port(each.service, each.progress.arrived),
            describe_vacant_slot(each.progress.vacant),
            each.progress.unjudged,
        )
    )
    warnings = list(filter(None, notes))
    return ReleaseOutcome(stacks.RELEASE_STATE_PAUSED if is_partial else stacks.RELEASE_STATE_SERVED, warnings=warnings)


def _measure_service(
    snapshot: Snapshot, release: stacks.Release, entry: stacks.ReleasedService, now: float
) -> _ServiceProgress:
    """Measures the progress of one service of the release.

    Raises Conflict if another command has removed the service or overridden the release's change."""
    service = snapshot.services.get(entry.id)
    if service is None or service.removing:
        raise Conflict(f"another command removed service {entry.name}")
    own = change_of_release(snapshot, release, service)
    # Without own settings, nothing says what is beside the change: the service is new, or the release an automatic one.
    is_replaced = own.is_undone(snapshot) if own.settings else service.revision_id != entry.revision_id
    if is_replaced and is_automatic_rollback(service) and not own.describe_overriding_edit():
        message = f"the update of service {entry.name} failed and was rolled back: {service.update_status.reason}"
        return _ServiceProgress(entry, service, RolloutProgress(OUTCOME_ROLLED_BACK, message))
    if is_replaced and not own.settings:
        who = own.later[0].user if own.later else ""
        raise Conflict(f"{who or 'another command'} changed service {entry.name}")
    progress = measure_own_change(snapshot, own, entry.before, now)
    if progress.outcome == OUTCOME_OVERTAKEN:
        raise Conflict(progress.message)
    if service.revision_id == entry.revision_id and (
        crash := describe_crash_after_update(snapshot, service, entry.before)
    ):
        progress = RolloutProgress(OUTCOME_FAILED, f"service {entry.name} crashed after its update: {crash}")
    return _ServiceProgress(entry, service, progress)


def _outcome_if_failed(
    snapshot: Snapshot, release: stacks.Release, measured: Sequence[_ServiceProgress]
) -> ReleaseOutcome | None:
    """Returns the release's outcome, FAILED or ROLLED_BACK, if one of its services has failed.

    Returns None if no service has failed, or while other services are still updating. A deployment that will be rolled back
    does not wait for those services."""
    failed = sorted((each for each in measured if _has_failed(each.progress)), key=lambda each: each.service.waiting)
    if not failed:
        return None
    awaited = [each for each in measured if not each.progress.outcome]
    if release.restores:  # it has to learn of all services that it breaks
        rolls_back = any(fallback_spec(snapshot, release, each.entry) for each in failed)
        awaited = [each for each in awaited if not any(map(is_unplaceable, each.progress.pending))]
    elif rolls_back := any(_failure_causes_rollback(snapshot, release, each.service.spec) for each in failed):
        awaited = []
    state = stacks.RELEASE_STATE_ROLLED_BACK if rolls_back else stacks.RELEASE_STATE_FAILED
    error = DeadlineExceeded(failed[0].progress.message)
    return None if awaited else ReleaseOutcome(state, error, [each.entry.name for each in failed])


def _has_failed(progress: RolloutProgress) -> bool:
    return progress.outcome not in (OUTCOME_UNSPECIFIED, OUTCOME_CONVERGED)


def is_converged_and_stable(snapshot: Snapshot, service: types.Service, now: float) -> bool:
    """Whether a service has converged and stays up."""
    progress = measure_rollout(snapshot, service, service.update_status, now)
    return (
        progress.outcome == OUTCOME_CONVERGED
        and not is_paused(service)
        and not last_task_of_crash_loop(snapshot, service, now)
    )


def is_service_broken(snapshot: Snapshot, service: types.Service, now: float) -> bool:
    """Whether the service's current spec is known to fail. A service that is still starting is not broken."""
    progress = measure_rollout(snapshot, service, service.update_status, now)
    return (
        _has_failed(progress)
        or is_stuck_in_paused_update(snapshot, service)
        or last_task_of_crash_loop(snapshot, service, now) is not None
    )


def any_service_rolls_back_on_failure(snapshot: Snapshot, specs: Iterable[types.ServiceSpec]) -> bool:
    return any(effective_failure_action(snapshot, spec) == types.FAILURE_ACTION_ROLLBACK for spec in specs)


def _failure_causes_rollback(snapshot: Snapshot, release: stacks.Release, failed: types.ServiceSpec) -> bool:
    """Whether the failure of this service rolls the release back.

    A job without a failure action of its own causes a rollback if any service of the release has the failure action
    `rollback`."""
    follows = is_job(failed) and not failed.update.failure_action
    return any_service_rolls_back_on_failure(snapshot, release.contents.services if follows else [failed])
