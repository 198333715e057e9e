"""Marks a new task as an application's or a sole writer's. The scheduler and the nodes act on that. Pure."""

from __future__ import annotations

from swarm.specs.storage.volumes import volume_mounts
from swarm.v1.types_pb2 import TASK_LEASE_RENEWED, Service, Task

from orchestrator.core.services.databases import role_of
from orchestrator.core.services.sole_writers import is_sole_writer, starts_with_lease
from orchestrator.core.store import Snapshot

_APPLICATION_PORTS = frozenset((80, 443, 3000, 4000, 5000, 8000, 8080, 8443))  # the defaults of web frameworks


def with_role(snapshot: Snapshot, service: Service, new: Task) -> Task:
    """Sets `new.is_application`, `new.is_sole_writer` and `new.lease`."""
    new.is_application = bool(volume_mounts(service.spec.task)) and _expects_same_files(snapshot, service)
    new.is_sole_writer = is_sole_writer(snapshot, service)
    if starts_with_lease(snapshot, service):
        new.lease = TASK_LEASE_RENEWED
    return new


def _expects_same_files(snapshot: Snapshot, service: Service) -> bool:
    """Releases may treat a site like a database, because it can have a database file. Its replicas still belong together."""
    role, published = role_of(snapshot, service), {port.target_port for port in service.spec.ports}
    return not role.is_database or (role.is_guess and bool(published) and published <= _APPLICATION_PORTS)
