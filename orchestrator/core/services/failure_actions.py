"""What happens to a service whose update has failed: it rolls back, or the update pauses. Pure."""

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.basics.ids import IdSource
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.roles import role_of
from orchestrator.core.queries.update_status import set_update_status
from orchestrator.core.services.databases import (
    has_only_added_files_since,
    last_writing_revision,
    may_convert_data,
    rollback_endangers_data,
    runs_other_version_on_same_data,
)
from orchestrator.core.services.edits import settings_changed_after_first_edit
from orchestrator.core.services.gate import ProposedServiceChange, check_and_plan_service_change, check_transaction
from orchestrator.core.services.rollbacks import spec_after_rollback
from orchestrator.core.services.undoing import UndoReason, undo_service_change
from orchestrator.core.services.update_defaults import effective_failure_action
from orchestrator.core.store import Change, Snapshot, copy_of


def apply_failure_action(
    snapshot: Snapshot, service: types.Service, reason: str, now: float, *, ids: IdSource, has_old_spec: bool
) -> types.Service:
    """Returns a copy of the service whose failed update rolls back or is paused.

    It rolls back if its failure action says so, and a return to the earlier version is possible and safe for its data.
    `has_old_spec` is true if the update changed the task spec, and not only the ports."""
    if service.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED:
        return with_update_paused(snapshot, service, reason, now)
    previous = rollback_target(snapshot, service)
    if effective_failure_action(snapshot, service.spec) == types.FAILURE_ACTION_ROLLBACK:
        try:
            if not has_old_spec:  # the previous revision belongs to an earlier update
                raise FailedPrecondition("only ports changed")
            return _with_rollback_started(snapshot, service, previous, reason, now, ids=ids)
        except SwarmError as error:
            reason += f"; not rolled back, because {error}"
            if previous is not None and rollback_endangers_data(snapshot, service, previous.spec):
                service = copy_of(service)
                service.previous_revision_id = ""  # so `deploy || service rollback` does not do it either
    if previous and snapshot.releases.irreversible_release_between(previous, snapshot.revisions[service.revision_id]):
        service = copy_of(service)
        service.previous_revision_id = ""  # so no client advises a rollback
    return with_update_paused(snapshot, service, reason, now)


def undo_only_first_edit(
    snapshot: Snapshot, failed: types.Service, back: types.Service, now: float, ids: IdSource
) -> list[Change]:
    """The changes that undo only the first command's edit, if a failed update contained the edits of several commands.

    `back` is the service after a rollback of all those edits. The caller commits the returned changes instead of `back`, or
    `back` if the list is empty. The later edits are kept and start a new update. If they caused the failure, that update
    fails too."""
    if back.update_status.state != types.UPDATE_STATE_ROLLBACK_STARTED:
        return []
    if not (kept := settings_changed_after_first_edit(failed, back.spec)):
        return []
    why, target = (
        UndoReason(types.UPDATE_CAUSE_FAILURE, back.update_status.reason),
        snapshot.revisions[back.revision_id],
    )
    undone = undo_service_change(snapshot, failed, back.spec, why, now, ids=ids, kept=kept, target=target)
    try:
        changes = check_and_plan_service_change(
            snapshot, ProposedServiceChange(failed, *undone, is_rollback=True)
        ).changes
        check_transaction(snapshot, changes, None)
    except SwarmError:
        return []  # they cannot stand alone
    return changes


def with_update_paused(snapshot: Snapshot, service: types.Service, reason: str, now: float) -> types.Service:
    """A copy of the service whose update or rollback is paused."""
    changed = copy_of(service)
    if service.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED:
        set_update_status(
            changed, types.UPDATE_STATE_ROLLBACK_PAUSED, now, cause=service.update_status.cause, reason=reason
        )
        served = snapshot.revisions.get(service.previous_revision_id)
        if served is not None and served.number in changed.rolled_back_revisions:
            changed.rolled_back_revisions.remove(served.number)  # a rollback that has failed does not count
    else:
        set_update_status(changed, types.UPDATE_STATE_PAUSED, now, cause=types.UPDATE_CAUSE_FAILURE, reason=reason)
    return changed


def rollback_target(snapshot: Snapshot, service: types.Service) -> types.ServiceRevision | None:
    """The revision to which a failed update rolls back. Usually that is the previous one.

    If a revision between the previous and the current one wrote to a database last, and may have converted its files, that
    revision is the target instead."""
    previous = snapshot.revisions.get(service.previous_revision_id)
    opened = last_writing_revision(snapshot, service) if may_convert_data(snapshot, service) else None
    if previous is None or opened is None or opened.id == service.revision_id:
        return previous
    is_between = runs_other_version_on_same_data(opened.spec, previous.spec)
    return opened if is_between and not has_only_added_files_since(snapshot, service, previous.spec) else previous


def _is_rollback_chosen_for_undeclared_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the user has set `failure_action: rollback` for a service with data that may or may not be a database."""
    is_written = service.spec.update.failure_action == types.FAILURE_ACTION_ROLLBACK
    return is_written and role_of(snapshot, service).is_undeclared


def _with_rollback_started(
    snapshot: Snapshot,
    service: types.Service,
    previous: types.ServiceRevision | None,
    reason: str,
    now: float,
    *,
    ids: IdSource,
) -> types.Service:
    """A copy of the service that rolls back to `previous`. Raises a SwarmError that says why the service cannot go back."""
    if previous is None:
        raise FailedPrecondition("no earlier revision has run successfully")
    if gone := snapshot.describe_missing_object(previous.spec.task):
        raise FailedPrecondition(f"{gone} of the previous version was removed")
    if rollback_endangers_data(snapshot, service, previous.spec) and not _is_rollback_chosen_for_undeclared_data(
        snapshot, service
    ):
        raise FailedPrecondition("the new version may have converted its data")
    if one_way := snapshot.releases.irreversible_release_between(previous, snapshot.revisions[service.revision_id]):
        raise FailedPrecondition(f"release {one_way.number} is one-way: earlier versions fail on its data")
    restored, problem = spec_after_rollback(snapshot, service, previous)
    failed = (task for task in snapshot.tasks.of_service(service.id) if task.revision_id == service.revision_id)
    if any(task.status.data == types.DATA_OUTCOME_RESTORED for task in failed):
        reason += "; it had not served any client, so its data was restored from the snapshot"
    if problem:
        reason += f"; it keeps its routes, because {problem}"
    back, _ = undo_service_change(
        snapshot, service, restored, UndoReason(types.UPDATE_CAUSE_FAILURE, reason), now, ids=ids, target=previous
    )
    check_transaction(
        snapshot,
        check_and_plan_service_change(snapshot, ProposedServiceChange(service, back, is_rollback=True)).changes,
        None,
    )
    return back
