"""Turns the update of a service into its part of a stack's rollback."""

from __future__ import annotations

from swarm.clock import timestamp
from swarm.specs.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_SOURCE_AUTOMATIC_ROLLBACK, Release

from orchestrator.controllers.runs import skip_run
from orchestrator.releases.contents import service_named
from orchestrator.store import Change, Create, Snapshot, Update, copy_of, merge_changes
from orchestrator.store.update_status import OF_ITS_STACK, ON_REQUEST, is_paused


def as_rollback(snapshot: Snapshot, name: str, changes: list[Change], release: Release, now: float) -> list[Change]:
    """The service returns to its earlier revision with its rollback settings, and waits for no other. A job does not run."""
    old = service_named(snapshot, name)
    (new,) = map(copy_of, snapshot.with_changes(changes).services.named(name))
    if old is not None:
        new.waiting = False
        if release.source != RELEASE_SOURCE_AUTOMATIC_ROLLBACK:
            new.ClearField("canary")
        if new.revision_id != old.revision_id:
            same = [each for each in snapshot.revisions.of_service(old.id) if each.spec.task == new.spec.task]
            if same:
                new.revision_id = max(same, key=lambda revision: revision.number).id
                changes = [change for change in changes if not isinstance(change, Create)]
            if release.source == RELEASE_SOURCE_AUTOMATIC_ROLLBACK or new.previous_revision_id == new.revision_id:
                new.previous_revision_id = ""
        if new.revision_id != old.revision_id or is_paused(old):
            new.update_status.CopyFrom(_started(snapshot, name, release, now))
        elif old.HasField("update_status"):
            new.update_status.CopyFrom(old.update_status)
    if is_job(new.spec):
        skip_run(snapshot, new, now)
    return [] if new == old else merge_changes([*changes, Update(new)])


def _started(snapshot: Snapshot, name: str, release: Release, now: float) -> types.UpdateStatus:
    message = f"rolling back{ON_REQUEST}"
    if release.source == RELEASE_SOURCE_AUTOMATIC_ROLLBACK:
        message = f"rolling back: {_cause(name, snapshot.releases.of_stack(release.stack)[-2], release)}"
    return types.UpdateStatus(state=types.UPDATE_STATE_ROLLBACK_STARTED, started_at=timestamp(now), message=message)


def _cause(name: str, failed: Release, rollback: Release) -> str:
    """If the service that failed goes back too, the others only refer to it. So `status` shows one problem."""
    bad, good = (
        [spec.task for spec in each.contents.services if spec.name == failed.failed_service]
        for each in (failed, rollback)
    )
    if name != failed.failed_service and good and good != bad:
        return f"{failed.failed_service} failed in release {failed.number}{OF_ITS_STACK}"
    return failed.error
