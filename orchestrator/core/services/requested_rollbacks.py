"""Decides which change `service rollback` undoes, or why it changes nothing. `undoing` builds the result. Pure."""

from collections.abc import Collection, Iterator, Sequence

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.ids import IdSource
from swarm.specs.comparison import with_settings
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.previous_specs import recorded_spec
from swarm.specs.scheduling.autoscaling import keep_count
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2

from orchestrator.core.queries.update_status import is_automatic_rollback, is_paused
from orchestrator.core.services.changes import check_updatable, scale_sidecars, update_service
from orchestrator.core.services.databases import may_convert_data
from orchestrator.core.services.edits import (
    TrackedChange,
    change_of_command,
    clear_failure_marks,
    is_failed_edit_rolled_back,
    recent_failed_edit,
    settings_changed_by,
    settings_last_changed_by_others,
)
from orchestrator.core.services.gate import AdmittedChanges, ProposedServiceChange, check_and_plan_service_change
from orchestrator.core.services.rollbacks import spec_after_full_rollback, spec_after_rollback
from orchestrator.core.services.routes import resolve_route_secrets
from orchestrator.core.services.undoing import UndoReason, default_rollback_revision, undo_service_change
from orchestrator.core.services.verdicts import last_successful_revision_id
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds


def roll_back_service(
    snapshot: Snapshot,
    service: types_pb2.Service,
    version: int,
    now: float,
    number: int = 0,
    *,
    ids: IdSource,
    toggles: bool = False,
) -> AdmittedChanges:
    """Restores the task spec of revision `number`. For 0, that is the last successful revision before the current one.

    Any rollback ends the service's canary. If `number` is 0, a service with a canary only loses the canary, and a requested
    rollback that is under way continues unchanged. With `toggles`, the service returns to the previous revision even if an
    earlier rollback undid that revision, as in Docker.

    `spec_after_rollback` says which other settings are restored. Raises FailedPrecondition if the rollback is impossible or
    unsafe, Conflict if `version` is outdated, and NotFound if there is no revision `number`."""
    check_updatable(service, version or service.meta.version)
    if service.HasField("canary") and number in (0, snapshot.revisions[service.revision_id].number):
        changed = copy_of(service)
        changed.ClearField("canary")
        return AdmittedChanges([Update(changed)])
    if not number and _is_further_rollback_needless(snapshot, service):
        return AdmittedChanges(
            [],
            [
                f"service {service.spec.name} was rolled back already, so nothing changes; --to chooses an earlier revision"
            ],
        )
    is_rolling_back = service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_STARTED
    if not number and is_rolling_back and not is_automatic_rollback(service):
        return AdmittedChanges(
            [], [f"service {service.spec.name} is rolling back already; --to chooses another revision"]
        )
    if number:
        return _roll_back_to_revision(
            snapshot, service, _find_revision_by_number(snapshot, service, number), now, ids=ids
        )
    previous = (
        snapshot.revisions.get(service.previous_revision_id)
        if toggles
        else default_rollback_revision(snapshot, service)
    )
    if previous is None:
        raise FailedPrecondition(_why_no_previous_revision(snapshot, service))
    _check_no_one_way_release_since(snapshot, service, previous)
    return _roll_back_to_revision(snapshot, service, previous, now, ids=ids)


def restore_previous_spec(
    snapshot: Snapshot, service: types_pb2.Service, now: float, *, ids: IdSource
) -> AdmittedChanges | None:
    """Restores all settings from before the last update through Docker's API, as `docker service rollback` does.

    Returns None if the caller must use `roll_back_service` instead. Raises FailedPrecondition, Conflict, NotFound."""
    target = snapshot.revisions.get(service.previous_spec.revision_id)
    if (
        target is None
        or service.HasField("canary")
        or (before := recorded_spec(service, {target.id: target.spec})) is None
    ):
        return None
    has_same_tasks = target.id == service.revision_id
    # A failure takes the previous revision away if a return to it could damage data.
    is_barred = not has_same_tasks and service.served_revisions and not service.previous_revision_id
    if is_barred or service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_STARTED:
        return None
    resolve_route_secrets(snapshot, before)
    restored, problem = spec_after_full_rollback(snapshot, service, before)
    if restored == service.spec and is_automatic_rollback(service):
        return None
    _check_spec_can_be_restored(snapshot, service, restored, "its previous spec", problem)
    if has_same_tasks:
        update = update_service(snapshot, service, restored, service.meta.version, ids=ids, is_rollback=True)
    else:
        _check_no_one_way_release_since(snapshot, service, target)
        changed, revisions = undo_service_change(snapshot, service, restored, UndoReason(), now, ids=ids, target=target)
        keep_count(service, changed)
        update = _check_and_plan_rollback(snapshot, service, changed, revisions)
    return scale_sidecars(snapshot, service, restored, update)


def undo_failed_command(
    snapshot: Snapshot, service: types_pb2.Service, user: str, now: float, *, ids: IdSource
) -> AdmittedChanges | None:
    """Undoes only what the user's failed command has changed. Scripts rely on this in `update || rollback`.

    Returns None if the caller must use `roll_back_service` instead. Raises FailedPrecondition, Conflict, NotFound."""
    if (failed := recent_failed_edit(service, user, now)) is None:
        return None
    own, name = change_of_command(service, failed.index + 1), service.spec.name
    service = copy_of(service)
    clear_failure_marks(service, user)

    def without_rollback(reason: str) -> AdmittedChanges:
        warning = f"{reason}, so nothing rolls back; to roll back anyway, repeat the command"
        return AdmittedChanges([Update(service)], [warning])

    if reason := _why_nothing_to_undo(snapshot, own, failed):
        return without_rollback(reason)
    has_own_tasks = failed.served_revision_id != failed.revision_id
    served = snapshot.revisions.get(
        failed.served_revision_id if has_own_tasks else last_successful_revision_id(snapshot, service)
    )
    if served is None:
        return None
    restored = spec_after_rollback(snapshot, service, served)[0]
    kept = settings_changed_by(own.later) | settings_last_changed_by_others(snapshot, service, user)
    spec = with_settings(restored, service.spec, kept)
    if spec.task == service.spec.task:
        return (
            None
            if own.is_undone(snapshot)
            else without_rollback(f"your last change of service {name} is no longer in effect")
        )
    _check_no_one_way_release_since(snapshot, service, served)
    undone = _roll_back_to_revision(snapshot, service, served, now, ids=ids, kept=kept)
    notes = [f"service {name} keeps the changes of other commands"] if spec != restored else []
    return AdmittedChanges(undone.changes, [*undone.warnings, *notes])


def result_if_no_failed_change_to_undo(
    snapshot: Snapshot, service: types_pb2.Service, user: str, now: float
) -> AdmittedChanges | None:
    """The result of `rollback --if-failed`, if the user has no failed change to undo. None otherwise."""
    name, failed = service.spec.name, recent_failed_edit(service, user, now)
    if failed is None:
        return AdmittedChanges([], [f"you have no failed change of service {name} to undo, so it stays as it is"])
    if is_failed_edit_rolled_back(snapshot, service, failed):
        return AdmittedChanges([], [f"your last change of service {name} was rolled back already"])
    return None


def _why_nothing_to_undo(snapshot: Snapshot, own: TrackedChange, failed: types_pb2.Edit) -> str:
    """Says why a failed command has left nothing to undo. Empty if a rollback may have something to undo."""
    change = f"your last change of service {own.service.spec.name}"
    if sentence := own.describe_overriding_edit():
        return f"your last change was overtaken when {sentence}"
    if failed.revision_id == failed.served_revision_id == last_successful_revision_id(snapshot, own.service):
        return f"{change} replaced no tasks"
    return f"{change} was rolled back already" if own.later and own.is_undone(snapshot) else ""


def _check_no_one_way_release_since(
    snapshot: Snapshot, service: types_pb2.Service, previous: types_pb2.ServiceRevision
) -> None:
    """Raises FailedPrecondition if a deployment since `previous` was approved as *one-way*.

    That approval means that older versions are known to fail on the data that the deployment leaves."""
    if one_way := snapshot.releases.irreversible_release_between(previous, snapshot.revisions[service.revision_id]):
        raise FailedPrecondition(
            f'service "{service.spec.name}" is not rolled back, because release {one_way.number} was approved as one-way: '
            "earlier versions fail on its data; deploy a fix, or return to the volume snapshots as `swarmctl status` says; "
            f"--to {previous.number} starts that revision on today's data"
        )


def _roll_back_to_revision(
    snapshot: Snapshot,
    service: types_pb2.Service,
    target: types_pb2.ServiceRevision,
    now: float,
    *,
    ids: IdSource,
    kept: Collection[str] = (),
) -> AdmittedChanges:
    restored, problem = spec_after_rollback(snapshot, service, target, takes_closed=True)
    changed, revisions = undo_service_change(
        snapshot, service, restored, UndoReason(), now, ids=ids, kept=kept, target=target
    )
    changed.ClearField("canary")
    which = "its previous version" if target.id == service.previous_revision_id else f"revision {target.number}"
    _check_spec_can_be_restored(snapshot, service, changed.spec, which, problem)
    return _check_and_plan_rollback(snapshot, service, changed, revisions)


def _check_and_plan_rollback(
    snapshot: Snapshot, service: types_pb2.Service, changed: types_pb2.Service, revisions: Sequence[Change]
) -> AdmittedChanges:
    admitted = check_and_plan_service_change(
        snapshot, ProposedServiceChange(service, changed, revisions, is_rollback=True)
    )
    return AdmittedChanges(
        admitted.changes, [*admitted.warnings, *_undone_secret_rotation_warnings(snapshot, service.spec, changed.spec)]
    )


def _undone_secret_rotation_warnings(
    snapshot: Snapshot, now: types_pb2.ServiceSpec, restored: types_pb2.ServiceSpec
) -> Iterator[str]:
    """Yields a warning for each secret whose rotation the rollback undoes."""
    secrets, current = snapshot.table(kinds.SECRET), secrets_of(*containers_of(now.task))
    rotated = {each.name for each in current}
    fresh = {each.id for each in secrets_of(*containers_of(restored.task))} - {each.id for each in current}
    for secret in filter(None, map(secrets.get, sorted(fresh))):
        if (name := secret.spec.name) in rotated and secrets.is_outdated(secret):
            yield (
                f"the rollback gives {now.name} the old content of secret {name} (version {secret.number or 1}); "
                f"if that no longer works, `{swarmctl('secret rotate {}', name)}` gives it the newest again"
            )


def _check_spec_can_be_restored(
    snapshot: Snapshot, service: types_pb2.Service, restored: types_pb2.ServiceSpec, which: str, problem: str
) -> None:
    """Raises FailedPrecondition if `restored` uses a removed object, or if its routes cannot be restored.

    `problem` says why the routes cannot be restored, or is empty."""
    if (gone := snapshot.describe_missing_object(restored.task)) or problem:
        reason = f"{gone} that it used was removed" if gone else problem
        raise FailedPrecondition(
            f'service "{service.spec.name}" cannot return to {which}: {reason}; '
            "set the settings that you want with `swarmctl service update` instead"
        )


def _why_no_previous_revision(snapshot: Snapshot, service: types_pb2.Service) -> str:
    name = service.spec.name
    if len(snapshot.revisions.of_service(service.id)) == 1:
        return (
            f'service "{name}" does not have a previous spec to return to; update it to what it should be '
            "(ports, for example, with --publish-add and --publish-rm)"
        )
    if is_automatic_rollback(service):
        reason = "was rolled back already, because its update failed"
    elif (
        is_paused(service)
        and may_convert_data(snapshot, service)
        and last_successful_revision_id(snapshot, service) == service.revision_id
    ):
        reason = "has run the new image on its data, which an older image may now be unable to read"
    elif service.rolled_back_revisions:
        reason = "has no earlier revision that ran successfully and was not rolled back"
    else:
        reason = "has no previous revision that ran successfully"
    return f'service "{name}" {reason}; choose a revision with --to (`swarmctl service history {name}` lists them)'


def _is_further_rollback_needless(snapshot: Snapshot, service: types_pb2.Service) -> bool:
    """Whether the service was rolled back already, by the swarm's default failure action or with its stack.

    In a script with `deploy || service rollback`, the second command then has nothing left to do. False if the service rolled
    back because its spec sets `failure_action: rollback`, because scripts then expect a further rollback to fail."""
    if is_paused(service):
        return False
    has_asked = service.spec.update.failure_action == types_pb2.FAILURE_ACTION_ROLLBACK
    last = snapshot.releases.newest_with_service(service)
    failed = last and snapshot.releases.failed_release_undone_by(last)
    if last and failed and any(each.revision_id == service.revision_id for each in last.services):
        return not (has_asked and failed.failed_service == service.spec.name)
    return is_automatic_rollback(service) and not has_asked


def _find_revision_by_number(snapshot: Snapshot, service: types_pb2.Service, number: int) -> types_pb2.ServiceRevision:
    name = service.spec.name
    for revision in snapshot.revisions.of_service(service.id):
        if revision.number == number:
            if revision.id == service.revision_id:
                raise FailedPrecondition(f'service "{name}" is at revision {number} already')
            return revision
    raise NotFound(f'service "{name}" has no revision {number}; `swarmctl service history {name}` shows which it has')
