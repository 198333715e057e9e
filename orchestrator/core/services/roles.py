"""Tells a new task how its service uses data, for example as a database. The scheduler and the nodes read that."""

from swarm.specs.storage.volumes import volume_mounts
from swarm.v1.types_pb2 import TASK_LEASE_RENEWED, Service, Task

from orchestrator.core.queries.replica_volumes import VolumeSharing, volume_sharing_of
from orchestrator.core.queries.roles import role_of
from orchestrator.core.services.sole_writers import is_sole_writer, needs_lease
from orchestrator.core.store import Snapshot


def with_data_role(snapshot: Snapshot, service: Service, new: Task) -> Task:
    """Records in the task `new` whether it is a database, must be the only writer of its data, and needs a lease.

    A node that loses contact with the managers stops its tasks that have a lease. Modifies `new` in place and returns it."""
    new.role = role_of(snapshot, service).kind
    new.is_application = (
        bool(volume_mounts(service.spec.task)) and volume_sharing_of(snapshot, service) is VolumeSharing.SHARED
    )
    new.is_sole_writer = is_sole_writer(snapshot, service)
    if needs_lease(snapshot, service):
        new.lease = TASK_LEASE_RENEWED
    return new
