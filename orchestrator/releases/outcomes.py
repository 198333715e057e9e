"""Judges a written release by the services that it changed. A service that was broken before cannot fail it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from swarm.clock import seconds_of
from swarm.errors import Conflict, DeadlineExceeded, SwarmError
from swarm.listeners import STARTED_ALTHOUGH
from swarm.specs.modes import is_job
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED, OUTCOME_ROLLED_BACK

from orchestrator.controllers.progress import RolloutProgress, measure
from orchestrator.services.update_defaults import failure_action
from orchestrator.store import Snapshot, earliest
from orchestrator.store.states import is_serving, is_wanted
from orchestrator.store.update_status import is_automatic_rollback, is_paused

JOB_GRACE_PERIOD = 600.0  # seconds from its start in which no rollback interrupts a job, such as a migration


class Outcome(NamedTuple):
    state: stacks.ReleaseState.ValueType = stacks.RELEASE_STATE_UPDATING
    error: SwarmError | None = None
    service: str = ""  # that failed
    stable_in: float | None = None  # seconds until the next monitor period ends


def outcome_of(snapshot: Snapshot, release: stacks.Release, now: float) -> Outcome:
    """ROLLED_BACK means that the failure action asks for a rollback."""
    measured: list[tuple[types.Service, RolloutProgress]] = []
    for entry in (each for each in release.services if each.decides):
        service = snapshot.services.get(entry.id)
        if service is None or service.removing:
            return Outcome(stacks.RELEASE_STATE_SUPERSEDED, Conflict(f"another command removed service {entry.name}"))
        if service.revision_id == entry.revision_id:
            measured.append((service, measure(snapshot, service, entry.before, now)))
        elif is_automatic_rollback(service):
            reason = service.update_status.message.partition(": ")[2]
            message = f"the update of service {entry.name} failed and was rolled back: {reason}"
            measured.append((service, RolloutProgress(OUTCOME_ROLLED_BACK, message)))
        else:
            return Outcome(stacks.RELEASE_STATE_SUPERSEDED, Conflict(f"another command changed service {entry.name}"))
    open_ = [service for service, progress in measured if not progress.outcome]
    failed = [(service, each) for service, each in measured if each.outcome and each.outcome != OUTCOME_CONVERGED]
    rolls_back = any(_rolls_back(snapshot, release, service.spec) for service, _ in failed)
    if any(_is_at_work(snapshot, service, now) for service in open_) if rolls_back else open_:
        return Outcome(stable_in=earliest(progress.stable_in or None for _, progress in measured))
    if not failed:
        is_partial = any(is_held_back(snapshot, service) for service, _ in measured)
        return Outcome(stacks.RELEASE_STATE_PAUSED if is_partial else stacks.RELEASE_STATE_SERVED)
    cause, progress = min(failed, key=lambda each: each[0].waiting)
    state = stacks.RELEASE_STATE_ROLLED_BACK if rolls_back else stacks.RELEASE_STATE_FAILED
    return Outcome(state, DeadlineExceeded(progress.message), cause.spec.name)


def is_held_back(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether a paused update has left tasks that are old or do not work. Otherwise restarts have completed it."""
    tasks = filter(is_wanted, snapshot.tasks.of_service(service.id))
    return is_paused(service) and not all(task.revision_id == service.revision_id and _works(task) for task in tasks)


def _works(task: types.Task) -> bool:
    return is_serving(task) and not task.verdict.failure and STARTED_ALTHOUGH not in task.status.message


def any_rolls_back(snapshot: Snapshot, specs: Iterable[types.ServiceSpec]) -> bool:
    return any(failure_action(snapshot, spec) == types.FAILURE_ACTION_ROLLBACK for spec in specs)


def _rolls_back(snapshot: Snapshot, release: stacks.Release, failed: types.ServiceSpec) -> bool:
    """Jobs have no updates, so they follow the services of their stack."""
    follows = is_job(failed) and not failed.update.failure_action
    return any_rolls_back(snapshot, release.contents.services if follows else [failed])


def _is_at_work(snapshot: Snapshot, service: types.Service, now: float) -> bool:
    is_recent = any(now < seconds_of(run.started_at) + JOB_GRACE_PERIOD for run in service.runs[-1:])
    return is_recent and bool(snapshot.tasks.running(service.id)[0])
