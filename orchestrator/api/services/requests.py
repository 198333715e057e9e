"""Decides the changes and responses for the requests about one service. New specs pass `services.gate`."""

from collections.abc import Iterable

from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument
from swarm.basics.ids import IdSource
from swarm.basics.names import is_volume_name
from swarm.specs.previous_specs import record_previous_spec
from swarm.specs.scheduling.modes import replicas_of, set_replicas
from swarm.specs.services import check_service_spec
from swarm.specs.storage.replicas import may_share_volume
from swarm.v1 import control_pb2, types_pb2

from orchestrator.api.listing import fitting
from orchestrator.core.controllers.modes.stopped import restore_stop_expires_at, with_stopped
from orchestrator.core.controllers.preview import preview_service_change
from orchestrator.core.controllers.rebalancing import Move, MovePlan, plan_moves
from orchestrator.core.queries.lookup import find
from orchestrator.core.queries.pods import sidecars_of
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.services import changes as services
from orchestrator.core.services.canaries import turn_update_into_canary, with_canary_spec
from orchestrator.core.services.changes import check_updatable, scale_sidecars, update_service
from orchestrator.core.services.closed_paths import drop_orphaned_closed_routes
from orchestrator.core.services.edits import with_edits_recorded
from orchestrator.core.services.gate import AdmittedChanges
from orchestrator.core.services.replica_checks import check_replica_volumes
from orchestrator.core.services.requested_rollbacks import (
    restore_previous_spec,
    result_if_no_failed_change_to_undo,
    roll_back_service,
    undo_failed_command,
)
from orchestrator.core.services.sole_writers import never_overlaps_tasks
from orchestrator.core.services.undoing import default_rollback_revision
from orchestrator.core.services.verdicts import success_by_revision
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.anonymous import path_with_inherited_data
from orchestrator.core.volumes.mount_changes import check_volume_options_kept, mount_change_warnings

MAX_PREVIEWED = 1000  # replaced or removed tasks in the response to a dry run
_COMPLETED = (types_pb2.UPDATE_STATE_COMPLETED, types_pb2.UPDATE_STATE_ROLLBACK_COMPLETED)


def scaled_spec(service: types_pb2.Service, spec: types_pb2.ServiceSpec) -> types_pb2.ServiceSpec:
    """The service's own spec with the replicas of `spec`. An update without a version may change nothing else."""
    replicas = replicas_of(spec)
    if replicas is None:
        raise InvalidArgument(
            f'version: an update of service "{service.spec.name}" must name the version that it read; '
            "without one only the replicas of a replicated service can change"
        )
    scaled = copy_of(service).spec
    set_replicas(scaled, replicas)
    return scaled


def create_service(snapshot: Snapshot, request: control_pb2.CreateServiceRequest, *, ids: IdSource) -> AdmittedChanges:
    """The changes for a CreateService request whose image is pinned."""
    created = services.create_service(snapshot, request.spec, ids=ids, take_routes=request.take_routes)
    if may_share_volume(request.spec) and not request.spec.docker_defaults:
        check_replica_volumes(snapshot, snapshot.with_changes(created.changes), [request.spec.name])
    return created


def change_service(
    snapshot: Snapshot, request: control_pb2.UpdateServiceRequest, now: float, *, ids: IdSource, user: str = ""
) -> AdmittedChanges:
    """The changes for an UpdateService request. It asks for a rollback, a promotion, a new spec, or only other replicas."""
    service = find(snapshot, kinds.SERVICE, request.reference)
    if request.if_failed and (request.revision or not request.rollback):
        raise InvalidArgument("--if-failed rolls back to what ran before your failed change; give it without --to")
    undone = result_if_no_failed_change_to_undo(snapshot, service, user, now) if request.if_failed else None
    if request.rollback and not request.revision:
        check_updatable(service, request.version or service.meta.version)
        if request.always_write:
            undone = undone or restore_previous_spec(snapshot, service, now, ids=ids)
        undone = undone or undo_failed_command(snapshot, service, user, now, ids=ids)
    changes, warnings = undone or _change(snapshot, service, request, now, ids)
    changes = drop_orphaned_closed_routes(snapshot, changes)
    if not (request.rollback or request.always_write):  # only Docker's API sets the latter
        names = [each.spec.name for each in (service, *sidecars_of(snapshot, service.id))]
        check_replica_volumes(snapshot, snapshot.with_changes(changes), names)
    written = (each.object for each in changes if isinstance(each, Update) and each.object.id == service.id)
    changed = next((each for each in written if isinstance(each, types_pb2.Service)), service)
    if request.always_write and changed is not service and (not request.rollback or _may_be_undone(service, changed)):
        recorded = copy_of(changed)
        record_previous_spec(service, recorded, snapshot.index)
        if not request.rollback and recorded.update_status.state in _COMPLETED:
            recorded.ClearField("update_status")  # Docker's clients would take it for the outcome of this update
        changes = [Update(recorded) if each == Update(changed) else each for each in changes]
    return AdmittedChanges(
        with_edits_recorded(snapshot, changes, user), [*warnings, *mount_change_warnings(service.spec, changed.spec)]
    )


def _may_be_undone(old: types_pb2.Service, back: types_pb2.Service) -> bool:
    """Whether a second rollback may undo this one. It must not return to tasks that never served."""
    return old.spec != back.spec and old.revision_id in (back.revision_id, back.previous_revision_id)


def _change(
    snapshot: Snapshot, service: types_pb2.Service, request: control_pb2.UpdateServiceRequest, now: float, ids: IdSource
) -> AdmittedChanges:
    if request.rollback:
        toggles = not request.skips_rolled_back
        return roll_back_service(snapshot, service, request.version, now, request.revision, ids=ids, toggles=toggles)
    if request.promote:
        promoted = with_canary_spec(snapshot, service).spec
        return update_service(snapshot, service, promoted, request.version or service.meta.version, ids=ids)
    if request.version or request.canary_tasks:
        check_volume_options_kept(service.spec, request.spec)
        update = update_service(
            snapshot, service, request.spec, request.version, ids=ids, take_routes=request.take_routes
        )
        if request.canary_tasks:
            return turn_update_into_canary(snapshot, service, update.changes, request, now)
        if request.always_write and not update.changes:
            update.changes.append(Update(copy_of(service)))
        return scale_sidecars(snapshot, service, request.spec, update)
    scaled = scaled_spec(service, request.spec)
    check_service_spec(scaled)
    update = update_service(snapshot, service, scaled, service.meta.version, ids=ids)
    return scale_sidecars(snapshot, service, scaled, update)


def preview_change(
    snapshot: Snapshot, request: control_pb2.UpdateServiceRequest, now: float, *, ids: IdSource, user: str = ""
) -> control_pb2.UpdateServiceResponse:
    """Shows the effects of `change_service` without committing anything. A new canary is shown in the service's spec."""
    service_id = find(snapshot, kinds.SERVICE, request.reference).id
    changes, warnings = change_service(snapshot, request, now, ids=ids, user=user)
    after = snapshot.with_changes(changes)
    found = preview_service_change(after, service_id, now)
    shown = control_pb2.UpdatePreview(
        replaced=fitting(found.replaced, MAX_PREVIEWED),
        removed=fitting(found.removed, MAX_PREVIEWED),
        added=found.added,
    )
    service = after.services[service_id]
    return control_pb2.UpdateServiceResponse(
        service=with_canary_spec(after, service) if request.canary_tasks and service.canary.tasks else service,
        preview=shown,
        warnings=warnings,
    )


def ignores_start_first(snapshot: Snapshot, service: types_pb2.Service) -> bool:
    """Whether the service's old tasks stop first, even if its spec says otherwise."""
    return never_overlaps_tasks(snapshot, service) or bool(path_with_inherited_data(snapshot, service))


def set_stopped(service: types_pb2.Service, stopped: bool) -> list[Change]:
    """Stops or starts a service. Raises FailedPrecondition if it is being removed."""
    check_updatable(service, service.meta.version)
    changed = with_stopped(service, stopped)
    return [] if changed == service else [Update(changed)]


def stop_or_start(
    service: types_pb2.Service, request: control_pb2.SetServiceStoppedRequest, now: float
) -> list[Change]:
    """Stops or starts a service like `set_stopped`, and also handles a stop for a restore.

    Raises FailedPrecondition, InvalidArgument."""
    if not (request.stopped and request.restored_volume):
        return set_stopped(service, request.stopped)
    check_updatable(service, service.meta.version)
    if not is_volume_name(request.restored_volume):
        raise InvalidArgument(f"restored_volume: {request.restored_volume[:80]!r} is not the name of a volume")
    if service.stopped and restore_stop_expires_at(service) is None:
        return []  # a user has stopped it, or its volume has no contents yet
    changed = with_stopped(service, True)
    changed.restore_stop.volume = request.restored_volume
    if request.lease_seconds:
        changed.restore_stop.until.CopyFrom(timestamp(now + request.lease_seconds))
    return [Update(changed)]


def plan_of(snapshot: Snapshot, references: Iterable[str], now: float) -> MovePlan:
    """The moves that would spread the given services, or all services, more evenly. Raises NotFound."""
    named = [find(snapshot, kinds.SERVICE, reference) for reference in references]
    services = named or list(snapshot.services)
    # Without the label it is only a guess that slots replicate each other, so the user has to name the service.
    with_volumes = {service.id for service in services if named or forms_quorum(snapshot, service)}
    return plan_moves(snapshot, services, now, with_volumes=with_volumes)


def shown_moves(snapshot: Snapshot, moves: Iterable[Move]) -> Iterable[control_pb2.TaskMove]:
    for move in moves:
        source, target = snapshot.nodes[move.task.node_id], snapshot.nodes[move.node_id]
        yield control_pb2.TaskMove(task=move.task, source=node_name(source), target=node_name(target))


def list_revisions(snapshot: Snapshot, reference: str) -> control_pb2.ListRevisionsResponse:
    service = find(snapshot, kinds.SERVICE, reference)
    revisions = sorted(snapshot.revisions.of_service(service.id), key=lambda revision: revision.number, reverse=True)
    return control_pb2.ListRevisionsResponse(
        revisions=revisions,
        current_id=service.revision_id,
        previous_id=service.previous_revision_id,
        canary_id=service.canary.revision_id,
        served=success_by_revision(snapshot, service),
        rollback_id=earlier.id if (earlier := default_rollback_revision(snapshot, service)) else "",
        rolled_back_ids=[each.id for each in revisions if each.number in service.rolled_back_revisions],
    )
