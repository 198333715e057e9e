"""Says what a local volume means for a service with several replicas: one directory for all, or one for each. Pure.

A local volume is a separate directory on each node. So replicas that share its files must run on one node. Replicas
that must not share them need a node each.
"""

import enum

from swarm.basics.names import DATABASE_LABEL
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.replicas import asks_for_own_volumes, names_slot
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import source_of
from swarm.v1.types_pb2 import EarlierRole, Service, ServiceSpec

from orchestrator.core.queries.roles import role_of, role_recorded_by_upgrade
from orchestrator.core.queries.volumes import mount_pins_tasks
from orchestrator.core.store import Snapshot


class VolumeSharing(enum.Enum):
    """Whether replicas that mount a volume of the same name share its files on one node, or have separate files per node."""

    SHARED = enum.auto()  # they run on its node
    SEPARATE = enum.auto()  # they spread; those that meet on a node use one directory
    EXCLUSIVE = enum.auto()  # a database: two never run on one node
    UNDECLARED = enum.auto()  # the user must choose; only Docker's clients are not asked


def volume_sharing_of(snapshot: Snapshot, service: Service) -> VolumeSharing:
    """Decides whether the service's replicas share their local volumes on one node, or each node has its own files."""
    spec, role = service.spec, role_of(snapshot, service)
    if role.is_database and not role.is_recorded:
        return VolumeSharing.EXCLUSIVE
    if asks_for_own_volumes(spec):
        return VolumeSharing.SEPARATE
    if recorded := role_recorded_by_upgrade(snapshot, service).replicas:
        return VolumeSharing.SHARED if recorded == EarlierRole.REPLICAS_SHARED else VolumeSharing.SEPARATE
    if not volumes_written_by_all_replicas(snapshot, spec):  # readers follow their volume
        return VolumeSharing.SEPARATE if names_slot(spec) or role.is_database else VolumeSharing.SHARED
    is_labelled_no_database = label_of(spec, DATABASE_LABEL) is False
    return (
        VolumeSharing.SHARED
        if is_labelled_no_database or (role.is_application and not names_slot(spec))
        else VolumeSharing.UNDECLARED
    )


def may_have_several_tasks(service: Service) -> bool:
    """Whether the service has several replicas, may get them by autoscaling, or has extra tasks for a canary release."""
    return most_replicas(service.spec) > 1 or bool(service.canary.tasks)


def volumes_written_by_all_replicas(snapshot: Snapshot, spec: ServiceSpec) -> list[str]:
    """The sorted names of the local volumes, other than caches, that all replicas mount as writable.

    Names that still have a placeholder, such as the node's name, are left out."""
    return [name for name in _writable_volumes_shared_on_node(snapshot, spec) if "{{" not in name]


def volumes_keeping_replicas_apart(snapshot: Snapshot, service: Service) -> list[str]:
    """The sorted names of the volumes that keep the replicas of a database on different nodes. Empty for other services."""
    names = _writable_volumes_shared_on_node(snapshot, service.spec) if may_have_several_tasks(service) else []
    return names if names and volume_sharing_of(snapshot, service) is VolumeSharing.EXCLUSIVE else []


def _writable_volumes_shared_on_node(snapshot: Snapshot, spec: ServiceSpec) -> list[str]:
    """The sorted names of the writable local volumes that two replicas on one node would share. Caches are left out."""
    names = set()
    for mount in volume_mounts(spec.task):
        if not mount.read_only and ".Task." not in mount.source and mount_pins_tasks(snapshot, mount):
            names.add(source_of(spec, mount))
    return sorted(names)
