"""Says whether a service is a database, an application or undeclared, and why. Pure.

It reads only what the user has declared, and what nodes have seen. The manual's table of data says what follows from it.
"""

from collections.abc import Iterable
from typing import NamedTuple
from weakref import WeakKeyDictionary

from swarm.basics.names import DATABASE_LABEL
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.roles import database_port, record_in_force
from swarm.specs.storage.volumes import is_cache_path
from swarm.specs.storage.writers import has_writable_mount, writable_paths, written_data, written_volumes
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.caches import find_cache_user
from orchestrator.core.queries.clones import clone_owning
from orchestrator.core.store import Snapshot

_NAMES = {
    types.DATA_ROLE_DATABASE: "a database",
    types.DATA_ROLE_APPLICATION: "an application",
    types.DATA_ROLE_UNDECLARED: "undeclared",
}
_CACHES: WeakKeyDictionary[Snapshot, dict[str, bool]] = WeakKeyDictionary()  # each task of a service asks


class Role(NamedTuple):
    kind: types.DataRole.ValueType
    reason: str
    is_recorded: bool = False  # an upgrade has kept it; see `Service.earlier_role`

    @property
    def is_database(self) -> bool:
        return self.kind == types.DATA_ROLE_DATABASE

    @property
    def is_application(self) -> bool:
        return self.kind == types.DATA_ROLE_APPLICATION

    @property
    def is_undeclared(self) -> bool:
        return self.kind == types.DATA_ROLE_UNDECLARED

    def __str__(self) -> str:
        return f"{_NAMES[self.kind]}: {self.reason}"


def role_of(snapshot: Snapshot, service: types.Service) -> Role:
    """The label wins, then the port of a database, then what an upgrade has recorded, and then a domain."""
    spec, original = service.spec, _original_of(snapshot, service)
    label = label_of(spec, DATABASE_LABEL)
    if label is False:
        return Role(types.DATA_ROLE_APPLICATION, f"its label {DATABASE_LABEL} says so")
    if may_keep_data(snapshot, service):
        if label:
            return Role(types.DATA_ROLE_DATABASE, f"its label {DATABASE_LABEL} says so")
        seen = (*snapshot.tasks.database_ports(service.id), *(port.target_port for port in original.spec.ports))
        if port := database_port(spec, seen):
            return Role(types.DATA_ROLE_DATABASE, f"it uses port {port}")
        if (earlier := original.earlier_role).role:
            return Role(earlier.role, f"an upgrade has recorded that, because {earlier.sign}", is_recorded=True)
    if spec.routes or original.spec.routes:
        return Role(types.DATA_ROLE_APPLICATION, "it has a domain")
    return Role(types.DATA_ROLE_UNDECLARED, f"it has no domain, no port of a database, and no label {DATABASE_LABEL}")


def is_database(snapshot: Snapshot, service: types.Service) -> bool:
    return role_of(snapshot, service).is_database


def earlier_role_of(snapshot: Snapshot, service: types.Service) -> types.EarlierRole:
    """What an upgrade has recorded for the service. Empty once its label has changed."""
    return record_in_force(_original_of(snapshot, service).earlier_role, service.spec)


def is_cache_volume(snapshot: Snapshot, name: str) -> bool:
    """Whether the volume is a cache by its path, so that it holds no data. `name` may have placeholders."""
    known = _CACHES.setdefault(snapshot, {})
    if name not in known:
        user = find_cache_user(snapshot, name)
        known[name] = user is not None and not (
            is_database(snapshot, user) or earlier_role_of(snapshot, user).keeps_caches
        )
    return known[name]


def is_cache_mount(snapshot: Snapshot, mount: types.Mount) -> bool:
    """Like `is_cache_volume`, for a mount. Most paths give the answer at once."""
    return is_cache_path(mount.target) and is_cache_volume(snapshot, mount.source)


def may_keep_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service is no job, and has a writable mount or a `VOLUME` outside the system's paths."""
    has_mount = has_writable_mount(service.spec) or snapshot.tasks.any_with_anonymous(service.id)
    return has_mount and not is_job(service.spec)


def has_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service writes to a named volume that is no cache, or its tasks have written data to another mount.

    A database's directory of the host counts even before a node has seen a write."""
    spec = service.spec
    if not may_keep_data(snapshot, service):
        return False
    if not all(is_cache_volume(snapshot, name) for name in written_data(spec) & written_volumes(spec)):
        return True
    if writable_paths(spec) and is_database(snapshot, service):
        return True
    return any(map(_has_written, snapshot.tasks.of_service(service.id)))


def _has_written(task: types.Task) -> bool:
    """Nodes do not watch the directories of file servers, so these count as written."""
    status = task.status
    in_volume = any(each.name for each in status.anonymous_volumes)
    return bool(status.changed_directories or status.network_directories or in_volume)


def always_stops_first(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service is a database with data. One that an upgrade has only recorded keeps its written order."""
    role = role_of(snapshot, service)
    return role.is_database and not role.is_recorded and has_data(snapshot, service)


def _original_of(snapshot: Snapshot, service: types.Service) -> types.Service:
    """The service itself, unless it is in a clone whose original has that service. A clone loses its domains and ports."""
    if (clone := clone_owning(snapshot, service.spec.name)) is None:
        return service
    return snapshot.services.by_name(clone.copy.source + service.spec.name.removeprefix(clone.spec.name)) or service


def may_take_blame(snapshot: Snapshot, service: types.Service, changing: Iterable[types.Service]) -> bool:
    """Whether a failure of the stack may fail the service's update, while the services in `changing` are updated too.

    A database may be unable to go back, so other updates fail in its place."""
    return not is_database(snapshot, service) or all(is_database(snapshot, each) for each in changing)
