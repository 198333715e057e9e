"""Refuses several replicas that write to one local volume, until the user says whether they may share its files. Pure.

The user says so with the label `swarm.database`. A service that already has such replicas may keep them, but may not get
more.

`gate.check_and_plan_service_change` does not run this check, because rollbacks, cloned stacks and Docker's clients skip it:
only a user can add the label. The check also needs all services of a deployment, and the ports of their images."""

from collections.abc import Iterable, Iterator
from copy import deepcopy

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import DATABASE_LABEL, STACK_LABEL
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.replicas import may_share_volume
from swarm.specs.storage.volumes import has_primary
from swarm.v1.types_pb2 import PUBLISH_MODE_HOST, Service, ServiceSpec

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.replica_volumes import VolumeSharing, volume_sharing_of, volumes_written_by_all_replicas
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of


def check_replica_volumes(before: Snapshot, after: Snapshot, names: Iterable[str]) -> None:
    """Raises FailedPrecondition if one of these services gets replicas that may be unable to share its volume."""
    services = filter(None, map(after.services.by_name, names))
    if problems := [problem for service in services for problem in _shared_volume_errors(before, after, service)]:
        raise FailedPrecondition("\n".join(problems))


def check_canary_volumes(snapshot: Snapshot, service: Service) -> None:
    """Raises FailedPrecondition if a canary would share a volume with the only task of a service that may be a database."""
    names = volumes_written_by_all_replicas(snapshot, service.spec) if most_replicas(service.spec) == 1 else []
    sharing = volume_sharing_of(snapshot, service) if names else None
    if sharing is VolumeSharing.EXCLUSIVE:
        raise FailedPrecondition(
            f'service "{service.spec.name}" is a database, so a canary could not share its volume {names[0]}, '
            "and would serve an empty one; update it without --canary"
        )
    if sharing is VolumeSharing.UNDECLARED:
        raise FailedPrecondition(
            f'service "{service.spec.name}" writes to the volume {names[0]}, and does not say whether a canary may share it; '
            f"if it may, give the service the label {DATABASE_LABEL}=false; otherwise update it without --canary"
        )


def snapshot_for_replica_volume_check(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> Snapshot:
    """A snapshot for `check_replica_volumes` in which the services have these specs.

    Their domains become placeholders and their ingress ports are cleared, because other services may still have them, and
    the store allows no duplicates."""
    changes: list[Change] = []
    for spec in map(deepcopy, specs):
        for number, route in enumerate(spec.routes):
            route.domain = f"{number}.{spec.name}.invalid"
        for port in spec.ports:
            if port.mode != PUBLISH_MODE_HOST:
                port.published_port = port.further_ports = 0
        if (stored := snapshot.services.by_name(spec.name)) is None:
            changes.append(Create(Service(id=spec.name, spec=spec)))
        else:
            changed = copy_of(stored)
            changed.spec.CopyFrom(spec)
            changes.append(Update(changed))
    return snapshot.with_changes(changes)


def _shared_volume_errors(before: Snapshot, after: Snapshot, new: Service) -> Iterator[str]:
    spec = new.spec
    if not may_share_volume(spec) or find_owning_clone(after, spec.name):
        return
    names, old = _volumes_needing_sharing_decision(after, new), before.services.by_name(spec.name)
    if names and old is not None and most_replicas(spec) <= most_replicas(old.spec):
        names = sorted(set(names).difference(_volumes_needing_sharing_decision(before, old)))
    if not names:
        return
    count = f"{'up to ' if spec.autoscale.max_replicas else ''}{most_replicas(spec)} replicas"
    prefix = f"{spec.labels[STACK_LABEL]}_" if STACK_LABEL in spec.labels else ""
    in_slots = f"name the volume {names[0].removeprefix(prefix)}-{{{{.Task.Slot}}}}"
    if volume_sharing_of(after, new) is VolumeSharing.EXCLUSIVE:
        yield (
            f'service "{spec.name}" is a database, and its {count} would write to the one volume {names[0]}, '
            f"which only one node can use; {in_slots}, or if they may share the files, add the label {DATABASE_LABEL}=false"
        )
    else:
        yield (
            f'service "{spec.name}" would have {count} that write to the volume {names[0]}, '
            "but each node has its own volume of that name; "
            f"if they may all write the same files, add the label {DATABASE_LABEL}=false; "
            f"for a new, empty volume each, {in_slots}"
        )


def _volumes_needing_sharing_decision(snapshot: Snapshot, service: Service) -> list[str]:
    """The volumes for which the user must say whether the replicas share the files or get a volume each."""
    names = volumes_written_by_all_replicas(snapshot, service.spec)
    match volume_sharing_of(snapshot, service) if names else None:
        case VolumeSharing.UNDECLARED:
            return names
        case VolumeSharing.EXCLUSIVE:  # all tasks go to the primary node, so only one could ever run
            return [name for name in names if has_primary(stored_volume_or_placeholder(snapshot, name))]
    return []
