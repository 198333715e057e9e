"""Turns the update of a service into its part of a stack's rollback."""

from __future__ import annotations

from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_SOURCE_AUTOMATIC_ROLLBACK, Release

from orchestrator.core.controllers.runs import skip_run
from orchestrator.core.queries.update_status import is_paused, set_status
from orchestrator.core.services.edits import commands_since
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, merge_changes
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.features.delivery.releases.later_edits import kept_since


def as_rollback(snapshot: Snapshot, name: str, changes: list[Change], release: Release, now: float) -> list[Change]:
    """Turns the `changes` that write a service into its part of a rollback.

    The service returns to its earlier revision with its rollback settings, and waits for no other. A job does not run."""
    old = service_named(snapshot, name)
    (new,) = map(copy_of, snapshot.with_changes(changes).services.named(name))
    if old is not None:
        is_automatic = release.source == RELEASE_SOURCE_AUTOMATIC_ROLLBACK
        new.waiting = False
        if not is_automatic:
            new.ClearField("canary")
        if new.revision_id != old.revision_id:
            changes = _return_to_revision(snapshot, new, changes, is_automatic=is_automatic)
        _mark_as_rollback(snapshot, old, new, release, now)
    if is_job(new.spec):
        skip_run(snapshot, new, now)
    return [] if new == old else merge_changes([*changes, Update(new)])


def _return_to_revision(
    snapshot: Snapshot, new: types.Service, changes: list[Change], *, is_automatic: bool
) -> list[Change]:
    """Points `new` at the earlier revision with its task spec, and returns the changes that remain.

    It uses the stored revision if there still is one, and then leaves the new revision out of the changes."""
    if earlier := _revision_like(snapshot, new):
        new.revision_id = earlier.id
        changes = [change for change in changes if not isinstance(change, Create)]
    if is_automatic or new.previous_revision_id == new.revision_id:
        new.previous_revision_id = ""  # a further rollback must not lead to the revision that failed, or to itself
    return changes


def _mark_as_rollback(snapshot: Snapshot, old: types.Service, new: types.Service, release: Release, now: float) -> None:
    """Sets the update status of `new` for a rollback.

    A rollback starts if tasks must be replaced, or to end a paused update. Otherwise the status stays."""
    is_of_command = any(
        edit.served_revision_id != edit.revision_id for edit in commands_since(old, kept_since(release))
    )
    ends_pause = is_paused(old) and new.spec.name not in release.kept and not is_of_command
    if new.revision_id != old.revision_id or ends_pause:
        cause, reason = _cause(snapshot, new.spec.name, release)
        set_status(new, types.UPDATE_STATE_ROLLBACK_STARTED, now, cause=cause, reason=reason)
    elif old.HasField("update_status"):
        new.update_status.CopyFrom(old.update_status)


def _revision_like(snapshot: Snapshot, service: types.Service) -> types.ServiceRevision | None:
    """The newest stored revision with the same task spec. Its tasks may still run, and then stay."""
    same = (each for each in snapshot.revisions.of_service(service.id) if each.spec.task == service.spec.task)
    return max(same, key=lambda revision: revision.number, default=None)


def _cause(snapshot: Snapshot, name: str, rollback: Release) -> tuple[types.UpdateCause.ValueType, str]:
    """Returns the cause and the reason for the update status of a service that rolls back.

    If the service that failed goes back too, the others only refer to it. So `status` shows one problem."""
    failed = snapshot.releases.undone_by(rollback)
    if failed is None:
        return types.UPDATE_CAUSE_REQUEST, ""
    bad, good = (
        [spec.task for spec in each.contents.services if spec.name == failed.failed_service]
        for each in (failed, rollback)
    )
    if name != failed.failed_service and good and good != bad:
        return types.UPDATE_CAUSE_STACK, f"{failed.failed_service} failed in release {failed.number} of its stack"
    return types.UPDATE_CAUSE_FAILURE, failed.error
