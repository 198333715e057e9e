"""Decides the changes for creating, updating, rolling back and removing a service.

A service gets a new revision only if its task spec changes. The new revision causes the replacement of its tasks. All other
settings, for example replicas, labels and ports, change without a new revision.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise

from swarm.clock import timestamp
from swarm.errors import AlreadyExists, Conflict, FailedPrecondition, InvalidArgument, NotFound
from swarm.ids import IdSource
from swarm.names import (
    PREDEFINED_NETWORKS,
    STACK_LABEL,
    capability_name,
    is_capability,
    is_container_sysctl,
    is_volume_name,
)
from swarm.specs.modes import mode_name, replicas_of, set_replicas
from swarm.specs.ports import PortKey, port_key
from swarm.specs.secret_variables import bind_secrets
from swarm.specs.services import check_service_spec
from swarm.v1 import control_pb2, stacks_pb2, types_pb2

from orchestrator.api.encryption import check_mesh_ports_unused
from orchestrator.api.listing import fitting
from orchestrator.api.lookup import find, find_network
from orchestrator.api.services.canaries import as_canary, as_promoted
from orchestrator.api.services.routes import check_routes, name_secrets
from orchestrator.api.services.virtual_ips import check_virtual_ips
from orchestrator.api.volumes.declarations import name_declared
from orchestrator.api.volumes.single_writers import check_writers
from orchestrator.controllers.modes.stopped import starts_at, with_stopped
from orchestrator.controllers.preview import preview
from orchestrator.controllers.rebalancing import Move, Plan, plan_moves
from orchestrator.controllers.rollbacks import remember_routes, restored_spec
from orchestrator.controllers.served import last_served, outcomes, with_served
from orchestrator.store import Change, Create, Snapshot, Update, copy_of, features, kinds
from orchestrator.store.states import ON_REQUEST, is_automatic_rollback, is_paused
from orchestrator.store.tables import node_name

MAX_PREVIEWED = 1000  # replaced or removed tasks in the response to a dry run


def create_service(snapshot: Snapshot, spec: types_pb2.ServiceSpec, *, ids: IdSource) -> list[Change]:
    """Expects a valid `spec`. Raises AlreadyExists, NotFound (network), InvalidArgument."""
    _check_name_free(snapshot, spec.name)
    _check_kernel_names(spec, known=types_pb2.ServiceSpec())
    stored = with_object_ids(snapshot, spec)
    check_published_ports(snapshot, stored, service_id="")
    check_routes(snapshot, stored, types_pb2.ServiceSpec())
    check_writers(snapshot, stored)
    check_virtual_ips(snapshot, stored)
    check_dependencies(snapshot, stored, known=())
    service_id, revision_id = ids(), ids()
    return [
        Create(types_pb2.ServiceRevision(id=revision_id, service_id=service_id, number=1, spec=stored)),
        Create(types_pb2.Service(id=service_id, spec=stored, revision_id=revision_id, waiting=bool(stored.depends_on))),
    ]


def update_service(
    snapshot: Snapshot, service: types_pb2.Service, spec: types_pb2.ServiceSpec, version: int, *, ids: IdSource
) -> list[Change]:
    """Expects a valid `spec`. Raises Conflict (the service changed since it was read), FailedPrecondition (it is being
    removed), InvalidArgument (name or mode changed), AlreadyExists (port), NotFound (network)."""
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
    _check_kernel_names(spec, known=service.spec)
    stored = with_object_ids(snapshot, spec)
    check_published_ports(snapshot, stored, service_id=service.id)
    check_routes(snapshot, stored, service.spec)
    check_writers(snapshot, stored)
    check_virtual_ips(snapshot, stored)
    check_dependencies(snapshot, stored, known=[each.service for each in service.spec.depends_on])
    current = snapshot.revisions.get(service.revision_id)
    changed = copy_of(service)
    changed.spec.CopyFrom(stored)
    if current is not None and current.spec.task == stored.task:
        if stored.ports != service.spec.ports and is_paused(service):
            changed.ClearField("update_status")  # a paused update would keep the new ports from the tasks
        rolled_back = service.update_status.state == types_pb2.UPDATE_STATE_ROLLBACK_COMPLETED
        if rolled_back and replicas_of(stored) == replicas_of(service.spec):
            # The user requested the spec that runs, so the rollback is no problem any more.
            changed.ClearField("update_status")
        return [Update(changed)] if changed != service else []
    number = 1 + max((revision.number for revision in snapshot.revisions.of_service(service.id)), default=0)
    revision = types_pb2.ServiceRevision(id=ids(), service_id=service.id, number=number, spec=stored)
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
    return [*(remember_routes(current, service) if current else ()), written, Update(changed)]


def _check_kernel_names(spec: types_pb2.ServiceSpec, *, known: types_pb2.ServiceSpec) -> None:
    """Raises InvalidArgument for a capability or sysctl that every node would refuse.

    Names in `known`, the stored spec, pass. Older versions accepted them, and their services must still take updates."""
    new, old = spec.task.container, known.task.container
    stored = {capability_name(word) for word in (*old.capabilities_add, *old.capabilities_drop)}
    for word in (*new.capabilities_add, *new.capabilities_drop):
        if not is_capability(word) and capability_name(word) not in stored:
            raise InvalidArgument(
                f'service "{spec.name}": "{word[:80]}" is not a capability; `man 7 capabilities` lists them'
            )
    for name in sorted(new.sysctls):
        if not is_container_sysctl(name) and name not in old.sysctls:
            raise InvalidArgument(
                f'service "{spec.name}": a container cannot set the sysctl "{name[:80]}"; it has only net.…, fs.mqueue.…, '
                "kernel.msg…, kernel.sem, kernel.shm… and kernel.domainname, so set others on the host"
            )


def _check_name_free(snapshot: Snapshot, name: str) -> None:
    """Raises AlreadyExists if another service has the same name. Ignores case, because DNS does.

    The store's own rule respects case, because older versions allowed names that differ only in case."""
    for service in snapshot.services.named_in_any_case(name):
        if service.spec.name == name:
            raise AlreadyExists(f'service "{name}" exists already; choose another name, or update it')
        raise AlreadyExists(
            f'service "{name}": service "{service.spec.name}" exists already, and DNS does not tell upper from lower case; '
            "choose another name"
        )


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


def roll_back_service(
    snapshot: Snapshot, service: types_pb2.Service, version: int, now: float, number: int = 0
) -> list[Change]:
    """Restores the task spec of revision `number`, or of the previous revision if `number` is 0. It ends a canary,
    and without a number it then does nothing else.

    `restored_spec` says what else it restores. Raises FailedPrecondition, Conflict, NotFound."""
    check_updatable(service, version or service.meta.version)
    if service.HasField("canary"):
        service = copy_of(service)
        service.ClearField("canary")
        if number in (0, snapshot.revisions[service.revision_id].number):
            return [Update(service)]
    if not number and _went_back_unasked(snapshot, service):
        return []
    previous = _numbered(snapshot, service, number) if number else snapshot.revisions.get(service.previous_revision_id)
    if previous is None:
        name = service.spec.name
        if len(snapshot.revisions.of_service(service.id)) > 1:
            reason = (
                "went back already, because its update failed"
                if is_automatic_rollback(service)
                else "has no previous revision that served"
            )
            raise FailedPrecondition(
                f'service "{name}" {reason}; choose a revision with --to (`swarmctl service history {name}` lists them)'
            )
        raise FailedPrecondition(
            f'service "{name}" has no previous version to return to; update it to what it should be '
            "(ports, for example, with --publish-add and --publish-rm)"
        )
    changed = copy_of(service)
    restored, problem = restored_spec(snapshot, service, previous)
    changed.spec.CopyFrom(restored)
    gone = snapshot.missing(previous.spec.task)
    which = f"revision {number}" if number else "its previous version"
    if gone or problem:
        reason = f"{gone} that it used was removed" if gone else problem
        raise FailedPrecondition(
            f'service "{service.spec.name}" cannot return to {which}: {reason}; update the service to what it should be'
        )
    check_writers(snapshot, changed.spec)
    served = last_served(snapshot, service)
    changed.served_revisions[:] = with_served(snapshot, service, served)
    changed.revision_id, changed.previous_revision_id = previous.id, "" if served == previous.id else served
    if served == previous.id:
        changed.waiting = False  # it has served, so a dependency that failed since must not hold it back
    changed.update_status.CopyFrom(
        types_pb2.UpdateStatus(
            state=types_pb2.UPDATE_STATE_ROLLBACK_STARTED,
            started_at=timestamp(now),
            message=f"rolling back{ON_REQUEST}",
        )
    )
    return [Update(changed)]


def _went_back_unasked(snapshot: Snapshot, service: types_pb2.Service) -> bool:
    """Whether the swarm's defaults or the service's stack have done what `deploy || service rollback` asks for.

    The service's own `failure_action: rollback` does not count: scripts know a further rollback as an error."""
    if is_paused(service):
        return False
    has_asked = service.spec.update.failure_action == types_pb2.FAILURE_ACTION_ROLLBACK
    for failed, last in pairwise(snapshot.releases.of_stack(service.spec.labels.get(STACK_LABEL, ""))[-2:]):
        is_restored = any(each.revision_id == service.revision_id for each in last.services)
        if is_restored and last.source == stacks_pb2.RELEASE_SOURCE_AUTOMATIC_ROLLBACK:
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


def change_service(
    snapshot: Snapshot, request: control_pb2.UpdateServiceRequest, now: float, *, ids: IdSource
) -> list[Change]:
    """The changes for an UpdateService request. It asks for a rollback, a promotion, a new spec, or only other replicas."""
    service = find(snapshot, kinds.SERVICE, request.reference)
    if request.rollback:
        return roll_back_service(snapshot, service, request.version, now, request.revision)
    if request.promote:
        promoted = as_promoted(snapshot, service).spec
        return update_service(snapshot, service, promoted, request.version or service.meta.version, ids=ids)
    if request.version or request.canary_tasks:
        changes = update_service(snapshot, service, request.spec, request.version, ids=ids)
        if request.canary_tasks:
            return as_canary(snapshot, service, changes, request, now)
        return [Update(copy_of(service))] if request.always_write and not changes else changes
    scaled = scaled_spec(service, request.spec)
    check_service_spec(scaled)
    return update_service(snapshot, service, scaled, service.meta.version, ids=ids)


def preview_change(
    snapshot: Snapshot, request: control_pb2.UpdateServiceRequest, now: float, *, ids: IdSource
) -> control_pb2.UpdateServiceResponse:
    """Shows the effects of `change_service` without committing anything. A new canary is shown in the service's spec."""
    service_id = find(snapshot, kinds.SERVICE, request.reference).id
    after = snapshot.with_changes(change_service(snapshot, request, now, ids=ids))
    found = preview(after, service_id, now)
    shown = control_pb2.UpdatePreview(
        replaced=fitting(found.replaced, MAX_PREVIEWED),
        removed=fitting(found.removed, MAX_PREVIEWED),
        added=found.added,
    )
    service = after.services[service_id]
    return control_pb2.UpdateServiceResponse(
        service=as_promoted(after, service) if request.canary_tasks and service.canary.tasks else service, preview=shown
    )


def set_stopped(service: types_pb2.Service, stopped: bool) -> list[Change]:
    """Stops or starts a service. Raises FailedPrecondition if it is being removed."""
    check_updatable(service, service.meta.version)
    changed = with_stopped(service, stopped)
    return [] if changed == service else [Update(changed)]


def stop_or_start(
    snapshot: Snapshot, service: types_pb2.Service, request: control_pb2.SetServiceStoppedRequest, now: float
) -> list[Change]:
    """Like `set_stopped`, but also for a restore. Raises FailedPrecondition, InvalidArgument."""
    is_for_restore = request.stopped and request.restored_volume
    if not is_for_restore or features.level_of(snapshot.cluster) < features.RESTORE_STOPS:
        return set_stopped(service, request.stopped)
    check_updatable(service, service.meta.version)
    if not is_volume_name(request.restored_volume):
        raise InvalidArgument(f"restored_volume: {request.restored_volume[:80]!r} is not the name of a volume")
    if service.stopped and starts_at(service) is None:
        return []  # a user has stopped it, or its volume has no contents yet
    changed = with_stopped(service, True)
    changed.restore_stop.volume = request.restored_volume
    if request.lease_seconds:
        changed.restore_stop.until.CopyFrom(timestamp(now + request.lease_seconds))
    return [Update(changed)]


def plan_of(snapshot: Snapshot, references: Iterable[str], now: float) -> Plan:
    """The moves that would spread the given services, or all services, more evenly. Raises NotFound."""
    named = [find(snapshot, kinds.SERVICE, reference) for reference in references]
    return plan_moves(snapshot, named or snapshot.services, now)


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
        served=outcomes(snapshot, service),
    )


def remove_service(service: types_pb2.Service) -> list[Change]:
    """Marks a service for removal. The reaper stops its tasks and then removes it."""
    if service.removing:
        return []
    changed = copy_of(service)
    changed.removing = True
    return [Update(changed)]


def check_updatable(service: types_pb2.Service, version: int) -> None:
    if service.removing:
        raise FailedPrecondition(f'service "{service.spec.name}" is being removed and cannot change any more')
    if version != service.meta.version:
        raise Conflict(
            f'service "{service.spec.name}" changed since it was read (it is at version {service.meta.version}, '
            f"not {version}); read it again and repeat"
        )


def with_object_ids(snapshot: Snapshot, spec: types_pb2.ServiceSpec) -> types_pb2.ServiceSpec:
    """A copy of `spec` that refers to networks and all other objects by id. Raises NotFound, InvalidArgument."""
    stored = types_pb2.ServiceSpec()
    stored.CopyFrom(spec)
    seen: set[str] = set()
    for attachment in stored.task.networks:
        if attachment.network in PREDEFINED_NETWORKS:
            continue
        try:
            network = find_network(snapshot, attachment.network)
        except NotFound:
            raise NotFound(
                f'service "{spec.name}": network "{attachment.network}" was not found; '
                f"create it with `swarmctl network create -d overlay {attachment.network}`"
            ) from None
        if network.spec.ingress:
            raise InvalidArgument(
                f'task.networks: service "{spec.name}" cannot be attached to "{network.spec.name}", the network of published '
                "ports; publish a port instead"
            )
        if network.id in seen:
            raise InvalidArgument(f'task.networks: service "{spec.name}" names network "{network.spec.name}" twice')
        seen.add(network.id)
        attachment.network = network.id
    name_declared(snapshot, stored.task.container)
    bind_secrets(stored.task.container)  # older clients change `env` alone
    for variable in stored.task.container.secret_variables:
        if snapshot.table(kinds.SECRET).by_name(variable.name) is None:
            raise NotFound(
                f'service "{spec.name}": secret "{variable.name[:80]}" of the variable {variable.target} was not found; '
                "create it with `swarmctl secret create`"
            )
    for kind, reference in kinds.references(stored.task):
        found = find(snapshot, kind, reference.id or reference.name)
        reference.id, reference.name = found.id, found.spec.name
    name_secrets(snapshot, stored)
    return stored


def check_dependencies(snapshot: Snapshot, spec: types_pb2.ServiceSpec, *, known: Sequence[str]) -> None:
    """Raises NotFound if a dependency does not exist, and InvalidArgument if services would wait for each other.

    `known` contains the earlier dependencies of the service. These may have been removed since."""
    for each in spec.depends_on:
        if each.service not in known and each.service != spec.name and snapshot.services.by_name(each.service) is None:
            raise NotFound(
                f'service "{spec.name}" depends on service "{each.service}", which does not exist; create it first'
            )
    chains = [[spec.name, each.service] for each in spec.depends_on]
    seen: set[str] = set()
    while chains:
        chain = chains.pop()
        if chain[-1] == spec.name:
            raise InvalidArgument(f"depends_on: services would wait for each other: {' → '.join(chain)}")
        other = snapshot.services.by_name(chain[-1])
        if other is not None and chain[-1] not in seen:
            seen.add(chain[-1])
            chains += [[*chain, each.service] for each in other.spec.depends_on]


def check_published_ports(snapshot: Snapshot, spec: types_pb2.ServiceSpec, *, service_id: str) -> None:
    """Raises AlreadyExists if another service publishes one of the ports, and FailedPrecondition if the mesh uses it.

    A port of the routing mesh is used on every node, so no other service can publish it in any mode. Several services can
    publish the same port in host mode. The scheduler then places their tasks on different nodes."""
    check_mesh_ports_unused(snapshot, spec)
    wanted = [port for port in spec.ports if port.published_port]
    for port in wanted:
        key = port_key(port)
        if snapshot.cluster is not None and key == ("udp", snapshot.cluster.spec.data_path_port):
            raise AlreadyExists(
                f'service "{spec.name}": the swarm uses port {key[1]}/udp for overlay networks; choose another port'
            )
        holder = snapshot.services.publishing(key)
        if (holder is None or holder.id == service_id) and port.mode != types_pb2.PUBLISH_MODE_HOST:
            holder = _host_mode_holder(snapshot, key, service_id)
        if holder is not None and holder.id != service_id:
            raise AlreadyExists(
                f'service "{spec.name}": port {key[1]}/{key[0]} is already published by service "{holder.spec.name}"; '
                "choose another port or remove that one"
            )


def _host_mode_holder(snapshot: Snapshot, key: PortKey, service_id: str) -> types_pb2.Service | None:
    for service in snapshot.services:
        if service.id == service_id or service.removing:
            continue
        if key in _host_ports(service.spec.ports) or key in _host_ports(service.published_ports):
            return service
    return None


def _host_ports(ports: Iterable[types_pb2.PortConfig]) -> Sequence[PortKey]:
    return [port_key(port) for port in ports if port.published_port and port.mode == types_pb2.PUBLISH_MODE_HOST]
