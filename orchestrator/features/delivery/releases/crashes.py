"""Marks a successful release as failed if its tasks keep crashing in their first minutes, and as successful again if they
recover.

These crashes cause no rollback: the deployment has ended, and the cause may lie outside of the release.
A release is not blamed for crashes that an outage of a dependency explains.
"""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.errors import DeadlineExceeded
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.types_pb2 import Service

from orchestrator.core.services.crashes import last_task_of_crash_loop
from orchestrator.core.services.dependency_outages import DETECTION_TIME, outage_behind_crash_loop
from orchestrator.core.services.verdicts import has_crashed
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving
from orchestrator.features.delivery.releases.history import ReleaseHistory, end_release
from orchestrator.features.delivery.releases.scope import services_changed_by
from orchestrator.stacks.states import FIRST_MINUTES, has_served


def is_watched_for_crashes(snapshot: Snapshot, release: stacks.Release, now: float) -> bool:
    """Whether crashes, or a recovery from them, may still change the state of a finished release."""
    if release.is_crashing:
        return any(entry.name == release.failed_service for entry, _ in _services_still_on_release(snapshot, release))
    is_young = now < seconds_of(release.meta.updated_at) + FIRST_MINUTES
    return has_served(release) and is_young and any(_services_still_on_release(snapshot, release))


def update_state_from_crashes(history: ReleaseHistory, release: stacks.Release, now: float) -> None:
    snapshot = history.snapshot
    for entry, service in _services_still_on_release(snapshot, release):
        crash = last_task_of_crash_loop(snapshot, service, now)
        outage = outage_behind_crash_loop(snapshot, service, now) if crash else None
        if release.is_crashing:
            serves = any(map(is_serving, snapshot.tasks_except_on_silent_nodes(service.id)))
            # The first crashes can come before the managers notice the outage.
            is_excused = outage and seconds_of(release.meta.updated_at) >= outage.noticed_at - DETECTION_TIME
            if entry.name == release.failed_service and (is_excused or (crash is None and serves)):
                changed = history.edit(release)
                changed.state, changed.is_crashing = stacks.RELEASE_STATE_SERVED, False
                changed.error = changed.error_kind = changed.failed_service = ""
        elif (
            crash and not outage and (at := seconds_of(crash.status.recorded_at)) > seconds_of(release.meta.updated_at)
        ):
            # A quick next release may contain the same new revision without changing it.
            is_new = at < seconds_of(snapshot.revisions[service.revision_id].meta.created_at) + FIRST_MINUTES
            if (entry.decides or is_new) and not _has_later_release_before_crash(history, release, service):
                changed = history.edit(release)
                changed.is_crashing, changed.failed_service = True, entry.name
                error = DeadlineExceeded(f"service {entry.name} keeps crashing: {crash.status.error}")
                end_release(changed, stacks.RELEASE_STATE_FAILED, error)
                return


def _has_later_release_before_crash(history: ReleaseHistory, release: stacks.Release, service: Service) -> bool:
    """Whether a later release had changed the stack before the service first crashed.

    The later release may have broken the service's data, so `release` is not blamed for the crash."""
    tasks = (each for each in history.snapshot.tasks.of_service(service.id) if each.revision_id == service.revision_id)
    crashes = (seconds_of(each.status.recorded_at) for each in filter(has_crashed, tasks))
    first = min(at for at in crashes if at > seconds_of(release.meta.updated_at))
    later = (each for each in history.releases if each.number > release.number and services_changed_by(each))
    return any(seconds_of(each.meta.created_at) < first for each in later)


def _services_still_on_release(
    snapshot: Snapshot, release: stacks.Release
) -> Iterator[tuple[stacks.ReleasedService, Service]]:
    """Yields the services that still run the revision which the release gave them, each with its entry in the release.

    A service is left out if any later release has changed it, even if a rollback has then restored that revision."""
    later = (each for each in snapshot.releases.named(release.stack) if each.number > release.number)
    replaced = {entry.name for each in later for entry in each.services if entry.decides}
    for entry in release.services:
        service = snapshot.services.get(entry.id)
        if service and not service.removing and service.revision_id == entry.revision_id and entry.name not in replaced:
            yield entry, service
