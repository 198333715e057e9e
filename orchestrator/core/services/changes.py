"""Decides the changes for creating, updating, rolling back and removing a service. Each new spec passes the `gate`.

A service gets a new revision only if its task spec changes. The new revision causes the replacement of its tasks. All other
settings, for example replicas, labels and ports, change without a new revision.
"""

from __future__ import annotations

from swarm.basics.errors import Conflict, FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.ids import IdSource
from swarm.rules.feature_levels import SUPPORTED
from swarm.specs.comparison import with_settings
from swarm.specs.scheduling.autoscaling import keep_count
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import mode_name, replicas_of
from swarm.specs.storage.volumes import postpone_declarations
from swarm.v1 import types_pb2

from orchestrator.core.queries.pods import main_of, sidecars_of
from orchestrator.core.queries.update_status import is_automatic_rollback, is_paused, set_status
from orchestrator.core.services.closed_paths import close_paths
from orchestrator.core.services.databases import is_database
from orchestrator.core.services.edits import (
    OwnChange,
    change_at,
    forget_failures,
    is_failure_undone,
    own_failure,
    settings_of,
    settings_of_others,
)
from orchestrator.core.services.gate import Admitted, Proposal, admit
from orchestrator.core.services.isolation import remember_in_clones
from orchestrator.core.services.references import with_object_ids
from orchestrator.core.services.revisions import next_revision
from orchestrator.core.services.rollbacks import remember_routes, restored_spec
from orchestrator.core.services.routes import release_routes
from orchestrator.core.services.verdicts import last_served, with_served
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.core.volumes.left_directories import inherited_directories


def create_service(
    snapshot: Snapshot, spec: types_pb2.ServiceSpec, *, ids: IdSource, take_routes: bool = False
) -> Admitted:
    """Returns the changes that create a service and its first revision.

    `spec` must be valid. With `take_routes`, the service takes its routes from other services of its stack.
    Raises NotFound, and what the gate raises."""
    stored = with_object_ids(snapshot, spec)
    service = types_pb2.Service(id=ids(), spec=stored, revision_id=ids(), waiting=bool(stored.depends_on))
    service.keeps_hostnames, service.created_by_level = True, SUPPORTED
    service.slot_data.extend(inherited_directories(snapshot, service))
    revision = types_pb2.ServiceRevision(id=service.revision_id, service_id=service.id, number=1, spec=stored)
    taken = release_routes(snapshot, stored) if take_routes else ()
    return admit(snapshot, Proposal(types_pb2.Service(), service, [Create(revision)], taken))


def update_service(
    snapshot: Snapshot,
    service: types_pb2.Service,
    spec: types_pb2.ServiceSpec,
    version: int,
    *,
    ids: IdSource,
    take_routes: bool = False,
) -> Admitted:
    """Returns the changes that give a service a new spec, and a new revision if its task spec changes.

    `spec`, `take_routes` and the errors are as in `create_service`. Also raises Conflict (the service changed since it was
    read), FailedPrecondition (it is being removed), InvalidArgument (name or mode changed)."""
    check_updatable(service, version)
    if service.spec.task.HasField("one_off"):
        raise FailedPrecondition(
            f'service "{service.spec.name}" is a command of `service run`; wait for it, or remove it'
        )
    if spec.name != service.spec.name:
        raise InvalidArgument(f'name: service "{service.spec.name}" cannot be renamed to "{spec.name}"; create another')
    if mode_name(spec) != mode_name(service.spec):
        raise InvalidArgument(
            f'mode: service "{spec.name}" is {mode_name(service.spec)} and cannot change that; create another'
        )
    stored = with_object_ids(snapshot, spec)
    postpone_declarations(stored, service.spec)
    taken = release_routes(snapshot, stored) if take_routes else ()
    current = snapshot.revisions.get(service.revision_id)
    changed = copy_of(service)
    changed.spec.CopyFrom(stored)
    keep_count(service, changed)
    if current is not None and current.spec.task == stored.task:
        needs_new_tasks = stored.ports != service.spec.ports or is_singleton(stored) != is_singleton(service.spec)
        if needs_new_tasks and is_paused(service):
            changed.ClearField("update_status")  # a paused update would keep the change from the tasks
        rolled_back = service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_COMPLETED
        if rolled_back and replicas_of(stored) == replicas_of(service.spec):
            # The user requested the spec that runs, so the rollback is no problem any more.
            changed.ClearField("update_status")
        return admit(snapshot, Proposal(service, changed, taken=taken))
    revision = next_revision(snapshot, service, stored, ids)
    written: Change = Create(revision)
    if (tried := snapshot.revisions.get(service.canary.revision_id)) is not None and tried.spec.task == stored.task:
        revision = copy_of(tried)  # the canary is promoted
        revision.spec.CopyFrom(stored)
        written = Update(revision)
    changed.ClearField("canary")
    changed.previous_revision_id = last_served(snapshot, service)
    changed.served_revisions[:] = with_served(snapshot, service, changed.previous_revision_id)
    changed.revision_id = revision.id
    changed.waiting = bool(stored.depends_on)
    changed.ClearField("update_status")  # a new update begins, even if the last one was paused
    remembered = remember_routes(current, service) if current else []
    return admit(snapshot, Proposal(service, changed, [*remembered, written], taken))


def scale_sidecars(
    snapshot: Snapshot, service: types_pb2.Service, spec: types_pb2.ServiceSpec, update: Admitted
) -> Admitted:
    """Completes an update of one service to `spec`, so that its pod keeps one number of replicas. Raises as the gate does."""
    if spec.mode == service.spec.mode:
        return update
    changes, warnings = list(update.changes), list(update.warnings)
    if (main := main_of(snapshot, service.id)) is not None:
        name, other = spec.name, main.spec.name
        warnings.append(f"with other replicas than {other}, {name} leaves its pod; to scale the pod, scale {other}")
    for sidecar in sidecars_of(snapshot, service.id):
        scaled = copy_of(sidecar)
        scaled.spec.mode.CopyFrom(spec.mode)
        changes += admit(snapshot.with_changes(changes), Proposal(sidecar, scaled)).changes
    return Admitted(changes, warnings)


def roll_back_service(
    snapshot: Snapshot, service: types_pb2.Service, version: int, now: float, number: int = 0
) -> Admitted:
    """Restores the task spec of revision `number`, or of the previous revision if `number` is 0. It ends a canary,
    and without a number it then does nothing else. Without a number it also joins a rollback that is under way.

    `restored_spec` says what else it restores. Raises FailedPrecondition, Conflict, NotFound."""
    check_updatable(service, version or service.meta.version)
    if service.HasField("canary") and number in (0, snapshot.revisions[service.revision_id].number):
        changed = copy_of(service)
        changed.ClearField("canary")
        return Admitted([Update(changed)])
    if not number and _went_back_unasked(snapshot, service):
        return Admitted([], [f"service {service.spec.name} went back already; --to chooses an earlier revision"])
    is_rolling_back = service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_STARTED
    if not number and is_rolling_back and not is_automatic_rollback(service):
        return Admitted([], [f"service {service.spec.name} is rolling back already; --to chooses another revision"])
    previous = _numbered(snapshot, service, number) if number else snapshot.revisions.get(service.previous_revision_id)
    if previous is None:
        raise FailedPrecondition(_without_previous(snapshot, service))
    if not number:
        _check_not_one_way(snapshot, service, previous)
    return _return_to(snapshot, service, previous, now, number)


def undo_own_failure(
    snapshot: Snapshot, service: types_pb2.Service, user: str, now: float, *, ids: IdSource
) -> Admitted | None:
    """Undoes only what the user's failed command has changed. This is the second half of `update || rollback`.

    Returns None if no command has failed, or if `roll_back_service` does just that. Raises what that raises."""
    if (failed := own_failure(service, user, now)) is None:
        return None
    own, name = change_at(service, failed.index + 1), service.spec.name
    service = copy_of(service)
    forget_failures(service, user)

    def staying(reason: str) -> Admitted:
        warning = f"{reason}, so nothing rolls back; to roll back anyway, repeat the command"
        return Admitted([Update(service)], [warning])

    if reason := _why_nothing_is_left(snapshot, own, failed):
        return staying(reason)
    has_own_tasks = failed.served_revision_id != failed.revision_id
    served = snapshot.revisions.get(failed.served_revision_id if has_own_tasks else last_served(snapshot, service))
    if served is None:
        return None
    restored = restored_spec(snapshot, service, served)[0]
    spec = with_settings(restored, service.spec, settings_of(own.later) | settings_of_others(snapshot, service, user))
    if spec.task == service.spec.task:
        return None if own.is_undone(snapshot) else staying(f"nothing is left of your last change of service {name}")
    is_last_change = (service.revision_id, service.previous_revision_id) == (failed.revision_id, served.id)
    is_going_back = service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_STARTED
    if spec == restored and is_last_change and not (is_going_back or _went_back_unasked(snapshot, service)):
        return None
    _check_not_one_way(snapshot, service, served)
    working = (served, snapshot.revisions.get(last_served(snapshot, service)))
    if target := next((each for each in working if each and each.spec.task == spec.task), None):
        undone = _return_to(snapshot, service, target, now, target.number)
    else:  # tasks with these settings have never served, so they need the care of an update
        undone = update_service(snapshot, service, spec, service.meta.version, ids=ids)
    kept = [f"service {name} keeps the changes of other commands"] if spec != restored else []
    return Admitted(undone.changes, [*undone.warnings, *kept])


def without_failure(snapshot: Snapshot, service: types_pb2.Service, user: str, now: float) -> Admitted | None:
    """The result of `rollback --if-failed`, if the user has no failed change to undo. None otherwise."""
    name, failed = service.spec.name, own_failure(service, user, now)
    if failed is None:
        return Admitted([], [f"you have no failed change of service {name} to undo, so it stays as it is"])
    if is_failure_undone(snapshot, service, failed):
        return Admitted([], [f"your last change of service {name} was rolled back already"])
    return None


def _why_nothing_is_left(snapshot: Snapshot, own: OwnChange, failed: types_pb2.Edit) -> str:
    """Says why a failed command has left nothing to undo. Empty if a rollback may have something to undo."""
    change = f"your last change of service {own.service.spec.name}"
    if sentence := own.overtaken():
        return f"your last change was overtaken when {sentence}"
    if failed.revision_id == failed.served_revision_id == last_served(snapshot, own.service):
        return f"{change} replaced no tasks"
    return f"{change} was rolled back already" if own.later and own.is_undone(snapshot) else ""


def _check_not_one_way(snapshot: Snapshot, service: types_pb2.Service, previous: types_pb2.ServiceRevision) -> None:
    if one_way := snapshot.releases.one_way_between(previous, snapshot.revisions[service.revision_id]):
        raise FailedPrecondition(
            f'service "{service.spec.name}" failed with its previous version on the data of release {one_way.number}, '
            f"which was approved as one-way; deploy a fix, or return to its snapshots as `swarmctl status` says; "
            f"--to {previous.number} starts that revision on today's data"
        )


def _return_to(
    snapshot: Snapshot, service: types_pb2.Service, previous: types_pb2.ServiceRevision, now: float, number: int
) -> Admitted:
    changed = copy_of(service)
    changed.ClearField("canary")
    restored, problem = restored_spec(snapshot, service, previous, takes_closed=True)
    changed.spec.CopyFrom(restored)
    gone = snapshot.missing(previous.spec.task)
    which = f"revision {number}" if number else "its previous version"
    if gone or problem:
        reason = f"{gone} that it used was removed" if gone else problem
        raise FailedPrecondition(
            f'service "{service.spec.name}" cannot return to {which}: {reason}; update the service to what it should be'
        )
    served = last_served(snapshot, service)
    changed.served_revisions[:] = with_served(snapshot, service, served)
    changed.revision_id, changed.previous_revision_id = previous.id, "" if served == previous.id else served
    if served == previous.id:
        changed.waiting = False  # it has served, so a dependency that failed since must not hold it back
    set_status(changed, types_pb2.UPDATE_STATE_ROLLBACK_STARTED, now, cause=types_pb2.UPDATE_CAUSE_REQUEST)
    return admit(snapshot, Proposal(service, changed, is_rollback=True))


def _without_previous(snapshot: Snapshot, service: types_pb2.Service) -> str:
    name = service.spec.name
    if len(snapshot.revisions.of_service(service.id)) == 1:
        return (
            f'service "{name}" does not have a previous spec to return to; update it to what it should be '
            "(ports, for example, with --publish-add and --publish-rm)"
        )
    if is_automatic_rollback(service):
        reason = "went back already, because its update failed"
    elif (
        is_paused(service) and is_database(snapshot, service) and last_served(snapshot, service) == service.revision_id
    ):
        reason = "has opened its data with the new version, and an earlier one may not read it"
    else:
        reason = "has no previous revision that served"
    return f'service "{name}" {reason}; choose a revision with --to (`swarmctl service history {name}` lists them)'


def _went_back_unasked(snapshot: Snapshot, service: types_pb2.Service) -> bool:
    """Whether the swarm's defaults or the service's stack have done what `deploy || service rollback` asks for.

    The service's own `failure_action: rollback` does not count: scripts know a further rollback as an error."""
    if is_paused(service):
        return False
    has_asked = service.spec.update.failure_action == types_pb2.FAILURE_ACTION_ROLLBACK
    last = snapshot.releases.last_of(service)
    failed = last and snapshot.releases.undone_by(last)
    if last and failed and any(each.revision_id == service.revision_id for each in last.services):
        return not (has_asked and failed.failed_service == service.spec.name)
    return is_automatic_rollback(service) and not has_asked


def _numbered(snapshot: Snapshot, service: types_pb2.Service, number: int) -> types_pb2.ServiceRevision:
    name = service.spec.name
    for revision in snapshot.revisions.of_service(service.id):
        if revision.number == number:
            if revision.id == service.revision_id:
                raise FailedPrecondition(f'service "{name}" is at revision {number} already')
            return revision
    raise NotFound(f'service "{name}" has no revision {number}; `swarmctl service history {name}` shows which it has')


def remove_service(snapshot: Snapshot, service: types_pb2.Service) -> list[Change]:
    """Marks a service for removal, and closes its guarded paths. The reaper stops its tasks and then removes it."""
    if service.removing:
        return []
    changed = copy_of(service)
    changed.removing = True
    if not service.spec.routes:
        return [Update(changed)]
    return [Update(changed), *close_paths(snapshot, service), *remember_in_clones(snapshot, service.spec)]


def check_updatable(service: types_pb2.Service, version: int) -> None:
    if service.removing:
        raise FailedPrecondition(f'service "{service.spec.name}" is being removed and cannot change any more')
    if version != service.meta.version:
        raise Conflict(
            f'service "{service.spec.name}" changed since it was read (it is at version {service.meta.version}, '
            f"not {version}); read it again and repeat"
        )
