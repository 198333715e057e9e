"""Changes the update of one service so that it acts as a rollback, when its whole stack is rolled back. Pure."""

from swarm.basics.ids import IdSource
from swarm.specs.comparison import changed_settings
from swarm.specs.scheduling.autoscaling import keep_count
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_SOURCE_AUTOMATIC_ROLLBACK, Release

from orchestrator.core.controllers.runs import skip_run_and_stop_active_runs
from orchestrator.core.queries.update_status import has_completed_automatic_rollback, is_paused, set_update_status
from orchestrator.core.services.edits import edits_by_commands_since, settings_changed_by
from orchestrator.core.services.undoing import UndoReason, undo_service_change
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, merge_changes
from orchestrator.core.volumes.setting_aside import removed_service_with_volumes
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.features.delivery.releases.later_edits import index_after_which_edits_stay


def convert_update_to_rollback(
    snapshot: Snapshot, name: str, changes: list[Change], release: Release, now: float, *, ids: IdSource
) -> list[Change]:
    """Takes the `changes` that write a service in a stack's rollback, and amends them so that the service rolls back.

    The service returns to its earlier revision with its rollback settings, and waits for no other service. A job does not
    run. A service that was removed gets its anonymous volumes back."""
    old = service_named(snapshot, name)
    (new,) = map(copy_of, snapshot.with_changes(changes).services.named(name))
    if old is not None:
        why, commands = (
            _rollback_reason(snapshot, name, release),
            edits_by_commands_since(old, index_after_which_edits_stay(release)),
        )
        if new.revision_id != old.revision_id:
            kept = settings_changed_by(commands) - changed_settings(old.spec, new.spec)
            new, revisions = undo_service_change(snapshot, old, new.spec, why, now, ids=ids, kept=kept)
            keep_count(old, new)
            new.ClearField("canary")
            changes = [*(change for change in changes if not isinstance(change, Create)), *revisions]
        elif is_paused(old) and name not in release.kept and not any(map(_has_replaced_tasks, commands)):
            set_update_status(new, types.UPDATE_STATE_ROLLBACK_STARTED, now, cause=why.cause, reason=why.reason)
        elif has_completed_automatic_rollback(old) and why.cause == types.UPDATE_CAUSE_REQUEST:
            new.ClearField("update_status")  # the user has asked for the version that runs
        elif old.HasField("update_status"):
            new.update_status.CopyFrom(old.update_status)
        new.waiting = False
        if release.source != RELEASE_SOURCE_AUTOMATIC_ROLLBACK:
            new.ClearField("canary")
    else:
        target = next(
            (each for each in snapshot.releases.of_stack(release.stack) if each.number == release.restores), release
        )
        new.predecessor_id = removed_service_with_volumes(snapshot, name, target.meta.created_index)
    if is_job(new.spec):
        skip_run_and_stop_active_runs(snapshot, new, now)
    return [] if new == old else merge_changes([*changes, Update(new)])


def _has_replaced_tasks(edit: types.Edit) -> bool:
    return edit.served_revision_id != edit.revision_id


def _rollback_reason(snapshot: Snapshot, name: str, rollback: Release) -> UndoReason:
    """Returns the cause and reason to record for the rollback of a service.

    If the service that failed is rolled back too, only that service gets the release's error. The reason of each other
    service just names the failed one, so that `swarmctl status` shows a single problem."""
    failed = snapshot.releases.failed_release_undone_by(rollback)
    if failed is None:
        return UndoReason()
    bad, good = (
        [spec.task for spec in each.contents.services if spec.name == failed.failed_service]
        for each in (failed, rollback)
    )
    if name != failed.failed_service and good and good != bad:
        return UndoReason(
            types.UPDATE_CAUSE_STACK, f"{failed.failed_service} failed in release {failed.number} of its stack"
        )
    return UndoReason(types.UPDATE_CAUSE_FAILURE, failed.error)
