"""Decides the changes for creating, updating and removing a service. `gate.check_and_plan_service_change` checks each new spec.

A service gets a new revision only if its task spec changes. The new revision causes the replacement of its tasks. All other
settings, for example replicas, labels and ports, change without a new revision.
"""

from swarm.basics.errors import Conflict, FailedPrecondition, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.rules.earlier_roles import FIRST_LEVEL, digest_of
from swarm.rules.feature_levels import SUPPORTED
from swarm.specs.scheduling.autoscaling import keep_count
from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import mode_name, replicas_of
from swarm.specs.storage.roles import record_in_force
from swarm.specs.storage.volumes import postpone_declarations
from swarm.v1 import types_pb2

from orchestrator.core.queries.pods import main_service_of, sidecars_of
from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.services.closed_paths import close_protected_paths
from orchestrator.core.services.gate import AdmittedChanges, ProposedServiceChange, check_and_plan_service_change
from orchestrator.core.services.isolation import save_removed_routes_in_clones
from orchestrator.core.services.references import with_object_ids
from orchestrator.core.services.revisions import next_revision
from orchestrator.core.services.rollbacks import save_routes_in_revision
from orchestrator.core.services.routes import plan_route_removal_from_stack_siblings
from orchestrator.core.services.secret_variables import check_new_secret_variables
from orchestrator.core.services.verdicts import last_successful_revision_id, successful_revision_numbers_including
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.core.volumes.left_directories import inherited_directories


def create_service(
    snapshot: Snapshot,
    spec: types_pb2.ServiceSpec,
    *,
    ids: IdSource,
    take_routes: bool = False,
    in_release: bool = False,
) -> AdmittedChanges:
    """Returns the changes that create a service and its first revision.

    `spec` must be valid. With `take_routes`, the service takes its routes from other services of its stack.
    `in_release` is true if the change is part of the deployment of a stack, which gives some warnings once for all its
    services. Raises NotFound, and the errors of `gate.check_and_plan_service_change`."""
    stored = with_object_ids(snapshot, spec)
    check_new_secret_variables(snapshot, stored, types_pb2.ServiceSpec())
    service = types_pb2.Service(id=ids(), spec=stored, revision_id=ids(), waiting=bool(stored.depends_on))
    service.keeps_hostnames, service.created_by_level = True, SUPPORTED
    service.slot_data.extend(inherited_directories(snapshot, service))
    revision = types_pb2.ServiceRevision(id=service.revision_id, service_id=service.id, number=1, spec=stored)
    taken = plan_route_removal_from_stack_siblings(snapshot, stored) if take_routes else ()
    return check_and_plan_service_change(
        snapshot, ProposedServiceChange(types_pb2.Service(), service, [Create(revision)], taken, in_release=in_release)
    )


def update_service(
    snapshot: Snapshot,
    service: types_pb2.Service,
    spec: types_pb2.ServiceSpec,
    version: int,
    *,
    ids: IdSource,
    take_routes: bool = False,
    in_release: bool = False,
    is_rollback: bool = False,
) -> AdmittedChanges:
    """Returns the changes that give a service a new spec, and a new revision if its task spec changes.

    `is_rollback`: the service returns to an earlier spec. The other arguments and the errors are as in
    `create_service`. Also raises Conflict (the service changed since it was read), FailedPrecondition (it is being
    removed), InvalidArgument (name or mode changed)."""
    check_updatable(service, version)
    if service.spec.task.HasField("one_off"):
        raise FailedPrecondition(
            f'service "{service.spec.name}" is a one-off job of `service run` and cannot be updated; wait for it, or remove it'
        )
    if spec.name != service.spec.name:
        raise InvalidArgument(
            f'name: service "{service.spec.name}" cannot be renamed to "{spec.name}"; create another service'
        )
    if mode_name(spec) != mode_name(service.spec):
        raise InvalidArgument(
            f'mode: service "{spec.name}" is {mode_name(service.spec)}, and its mode cannot change; create another service'
        )
    stored = with_object_ids(snapshot, spec)
    if not is_rollback:
        check_new_secret_variables(snapshot, stored, service.spec)
    postpone_declarations(stored, service.spec)
    taken = plan_route_removal_from_stack_siblings(snapshot, stored) if take_routes else ()
    current = snapshot.revisions.get(service.revision_id)
    changed = copy_of(service)
    changed.spec.CopyFrom(stored)
    keep_count(service, changed)
    _update_role_recorded_by_upgrade(service, changed, is_rollback=is_rollback)
    if current is not None and current.spec.task == stored.task:
        needs_new_tasks = stored.ports != service.spec.ports or is_singleton(stored) != is_singleton(service.spec)
        if needs_new_tasks and is_paused(service):
            changed.ClearField("update_status")  # a paused update would keep the change from the tasks
        rolled_back = service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_COMPLETED
        if rolled_back and replicas_of(stored) == replicas_of(service.spec):
            # The user requested the spec that runs, so the rollback is no problem any more.
            changed.ClearField("update_status")
        return check_and_plan_service_change(
            snapshot, ProposedServiceChange(service, changed, taken=taken, in_release=in_release)
        )
    revision = next_revision(snapshot, service, stored, ids)
    written: Change = Create(revision)
    if (tried := snapshot.revisions.get(service.canary.revision_id)) is not None and tried.spec.task == stored.task:
        revision = copy_of(tried)  # the canary is promoted
        revision.spec.CopyFrom(stored)
        written = Update(revision)
    changed.ClearField("canary")
    changed.previous_revision_id = last_successful_revision_id(snapshot, service)
    changed.served_revisions[:] = successful_revision_numbers_including(snapshot, service, changed.previous_revision_id)
    changed.revision_id = revision.id
    changed.waiting = bool(stored.depends_on)
    changed.ClearField("update_status")  # a new update begins, even if the last one was paused
    remembered = save_routes_in_revision(current, service) if current else []
    return check_and_plan_service_change(
        snapshot, ProposedServiceChange(service, changed, [*remembered, written], taken, in_release=in_release)
    )


def _update_role_recorded_by_upgrade(old: types_pb2.Service, new: types_pb2.Service, *, is_rollback: bool) -> None:
    """Keeps `new.earlier_role` up to date when a service from before a swarm upgrade changes.

    That record says how the earlier swarmctl treated the service's data, for example as a database's. Changing the label
    `swarm.database` only suspends the record, so that a rollback can restore it. The next update deletes it.

    The upgrade computes a record for each spec whose digest is not in `examined_spec`. So the new spec's digest is stored
    there, or the upgrade would apply the earlier version's rules to a spec that this version wrote."""
    if new.spec == old.spec or old.created_by_level >= FIRST_LEVEL:
        return
    if not is_rollback and record_in_force(old.earlier_role, old.spec) != old.earlier_role:
        new.ClearField("earlier_role")
    if new.spec.task.container.mounts:
        new.earlier_role.examined_spec = digest_of(new.spec)


def scale_sidecars(
    snapshot: Snapshot, service: types_pb2.Service, spec: types_pb2.ServiceSpec, update: AdmittedChanges
) -> AdmittedChanges:
    """Extends an update, so that the service's sidecars get the same number of replicas.

    Adds a warning if the service is itself a sidecar. Raises the errors of `check_and_plan_service_change`."""
    if spec.mode == service.spec.mode:
        return update
    changes, warnings = list(update.changes), list(update.warnings)
    if (main := main_service_of(snapshot, service.id)) is not None:
        name, other = spec.name, main.spec.name
        warnings.append(
            f"sidecar {name} will no longer be placed and updated together with {other}, because their numbers of replicas "
            f"differ; to scale both, scale {other}"
        )
    for sidecar in sidecars_of(snapshot, service.id):
        scaled = copy_of(sidecar)
        scaled.spec.mode.CopyFrom(spec.mode)
        changes += check_and_plan_service_change(
            snapshot.with_changes(changes), ProposedServiceChange(sidecar, scaled)
        ).changes
    return AdmittedChanges(changes, warnings)


def remove_service(snapshot: Snapshot, service: types_pb2.Service) -> list[Change]:
    """Marks a service for removal. The managers then stop its tasks and delete it.

    The URL paths that it protected with `basic-auth`, `allow` or `login` refuse all requests from now on, so that no
    route with a shorter prefix exposes them."""
    if service.removing:
        return []
    changed = copy_of(service)
    changed.removing = True
    if not service.spec.routes:
        return [Update(changed)]
    return [
        Update(changed),
        *close_protected_paths(snapshot, service),
        *save_removed_routes_in_clones(snapshot, service.spec),
    ]


def check_updatable(service: types_pb2.Service, version: int) -> None:
    """Raises FailedPrecondition if the service is being removed, and Conflict if it is no longer at `version`."""
    if service.removing:
        raise FailedPrecondition(f'service "{service.spec.name}" is being removed and cannot change any more')
    if version != service.meta.version:
        raise Conflict(
            f'service "{service.spec.name}" changed since it was read (it is at version {service.meta.version}, '
            f"not {version}); read it again and repeat"
        )
