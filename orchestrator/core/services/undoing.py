"""The one way to undo a change of a service, for automatic rollbacks, `service rollback` and releases. Pure.

A change has a spec before and a spec after. To undo it, the service gets the spec from before, except for the settings
that other commands have changed (the module `edits` finds them). The callers choose the change, check that
undoing it is safe, and pass the result to `gate.check_and_plan_service_change` like any other change.

A rollback is checked less than an update, because it returns to a spec that has already run successfully. So if the
service keeps a task setting with which it has never run successfully, the result is an update instead. If that update
fails, the service is rolled back without that setting.

The service remembers which revisions were rolled back, so that a further rollback does not bring them back.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from swarm.basics.ids import IdSource
from swarm.specs.comparison import changed_in_tasks, with_settings
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import Service, ServiceRevision, ServiceSpec

from orchestrator.core.queries.update_status import is_automatic_rollback, set_update_status
from orchestrator.core.services.revisions import next_revision
from orchestrator.core.services.verdicts import last_successful_revision_id, successful_revision_numbers_including
from orchestrator.core.store import Change, Create, Snapshot, copy_of


class UndoReason(NamedTuple):
    """Why a change is undone, as the update status will say."""

    cause: types.UpdateCause.ValueType = types.UPDATE_CAUSE_REQUEST
    reason: str = ""


class UndoResult(NamedTuple):
    """The service after a change was undone, and the new revisions that must be stored with it."""

    service: Service
    revisions: list[Change]  # new ones, which must be written with it


def undo_service_change(
    snapshot: Snapshot,
    service: Service,
    before: ServiceSpec,
    why: UndoReason,
    now: float,
    *,
    ids: IdSource,
    kept: Collection[str] = (),
    target: ServiceRevision | None = None,
) -> UndoResult:
    """Returns the service to the spec `before`, except for the `kept` settings.

    `target` is the revision that `before` comes from, if the caller has chosen one. After a failure, that is the last
    revision that ran successfully."""
    is_requested = why.cause == types.UPDATE_CAUSE_REQUEST
    served = (
        target
        if target and not is_requested
        else snapshot.revisions.get(last_successful_revision_id(snapshot, service))
    )
    spec = safe = with_settings(before, service.spec, kept)
    if served is not None and not is_job(spec):
        safe = with_settings(spec, served.spec, changed_in_tasks(served.spec, service.spec).intersection(kept))
    changed, created = copy_of(service), list[Change]()

    def new_revision(of: ServiceSpec) -> ServiceRevision:
        revision = next_revision(snapshot.with_changes(created), service, of, ids)
        created.append(Create(revision))
        return revision

    back = _revision_with_same_task_spec(snapshot, service, safe, target) or new_revision(safe)
    changed.spec.CopyFrom(spec)
    changed.served_revisions[:] = successful_revision_numbers_including(snapshot, service, served.id if served else "")
    changed.rolled_back_revisions[:] = _revision_numbers_to_skip(snapshot, changed, back)
    if spec.task != safe.task:
        changed.revision_id, changed.previous_revision_id = new_revision(spec).id, back.id
        cause = types.UPDATE_CAUSE_UNSPECIFIED if is_requested else why.cause
        set_update_status(changed, types.UPDATE_STATE_UPDATING, now, cause=cause, reason=why.reason)
    else:
        # If a requested rollback fails, the next one returns to what served. Nothing returns to what has failed.
        changed.revision_id = back.id
        changed.previous_revision_id = served.id if is_requested and served and served.id != back.id else ""
        set_update_status(changed, types.UPDATE_STATE_ROLLBACK_STARTED, now, cause=why.cause, reason=why.reason)
    if served is not None and served.id == back.id:
        changed.waiting = False  # it has served, so a dependency that failed since must not hold it back
    return UndoResult(changed, created)


def default_rollback_revision(snapshot: Snapshot, service: Service) -> ServiceRevision | None:
    """The target of a requested rollback: the last revision that ran successfully and was not rolled back.

    After a rollback that has failed, it is the revision that ran before that rollback."""
    state, previous = service.update_status.state, snapshot.revisions.get(service.previous_revision_id)
    current, skipped = snapshot.revisions[service.revision_id], service.rolled_back_revisions
    if previous is None:
        if state != types.UPDATE_STATE_ROLLBACK_COMPLETED or is_automatic_rollback(service):
            return None
    elif state == types.UPDATE_STATE_ROLLBACK_PAUSED or (
        previous.number < current.number and previous.number not in skipped
    ):
        return previous
    return _newest_revision(
        each
        for each in snapshot.revisions.of_service(service.id)
        if each.number < current.number and each.number in service.served_revisions and each.number not in skipped
        if changed_in_tasks(each.spec, current.spec)
    )


def _revision_with_same_task_spec(
    snapshot: Snapshot, service: Service, spec: ServiceSpec, target: ServiceRevision | None
) -> ServiceRevision | None:
    """A stored revision with the same task spec, or None. Reusing it lets its tasks stay if they still run."""
    if target is not None and target.spec.task == spec.task:
        return target
    return _newest_revision(each for each in snapshot.revisions.of_service(service.id) if each.spec.task == spec.task)


def _revision_numbers_to_skip(snapshot: Snapshot, service: Service, back: ServiceRevision) -> list[int]:
    """The numbers of the revisions that further rollbacks must skip, once the service returns to the revision `back`.

    These are the successful revisions after `back`, and those in `Service.rolled_back_revisions` already. If `back` is not
    stored yet, "after" refers to the newest stored revision that differs from it only by a restart."""
    alike = (each for each in snapshot.revisions.of_service(service.id) if not changed_in_tasks(each.spec, back.spec))
    origin = snapshot.revisions.get(back.id) or _newest_revision(alike)
    first = origin.number + 1 if origin else snapshot.revisions[service.revision_id].number
    known = set(service.rolled_back_revisions) - {back.number}
    return [number for number in service.served_revisions if number >= first or number in known]


def _newest_revision(revisions: Iterable[ServiceRevision]) -> ServiceRevision | None:
    return max(revisions, key=lambda revision: revision.number, default=None)
