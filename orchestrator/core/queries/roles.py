"""Says whether a service is a database, an application, or *undeclared* (not known to be either). That is its *role*. Pure.

The role decides how updates, moves and failures treat the service's data; see docs/guides/data.md. It depends only on the
service's spec, the ports and volumes that nodes report for its tasks, and the role that an earlier version gave it.
A *cache* is a volume whose files may be lost.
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

from orchestrator.core.queries.caches import find_service_using_as_cache
from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.store import Snapshot

_NAMES = {
    types.DATA_ROLE_DATABASE: "a database",
    types.DATA_ROLE_APPLICATION: "an application",
    types.DATA_ROLE_UNDECLARED: "undeclared",
}
_CACHES: WeakKeyDictionary[Snapshot, dict[str, bool]] = WeakKeyDictionary()  # each task of a service asks


class Role(NamedTuple):
    """Whether a service is a database, an application or undeclared, with the reason that users see."""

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
    """Whether the service is a database, an application or undeclared, and why.

    The first of these decides: the label `swarm.database`, a standard database port, the role that an earlier
    version of swarmctl gave it, a domain. Only a service that may keep data can be a database."""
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
            return Role(
                earlier.role, f"an earlier version of swarmctl treated it so, because {earlier.sign}", is_recorded=True
            )
    if spec.routes or original.spec.routes:
        return Role(types.DATA_ROLE_APPLICATION, "it has a domain")
    return Role(types.DATA_ROLE_UNDECLARED, f"it has no domain, no port of a database, and no label {DATABASE_LABEL}")


def is_database(snapshot: Snapshot, service: types.Service) -> bool:
    return role_of(snapshot, service).is_database


def role_recorded_by_upgrade(snapshot: Snapshot, service: types.Service) -> types.EarlierRole:
    """How an earlier version of swarmctl treated the service's data, as the upgrade has recorded it.

    Empty if the service's label `swarm.database` has changed since."""
    return record_in_force(_original_of(snapshot, service).earlier_role, service.spec)


def is_cache_volume(snapshot: Snapshot, name: str) -> bool:
    """Whether the volume is a cache because of its mount path, and so holds no data. `name` may have placeholders.

    A database's volume is never a cache."""
    known = _CACHES.setdefault(snapshot, {})
    if name not in known:
        user = find_service_using_as_cache(snapshot, name)
        known[name] = user is not None and not (
            is_database(snapshot, user) or role_recorded_by_upgrade(snapshot, user).keeps_caches
        )
    return known[name]


def is_cache_mount(snapshot: Snapshot, mount: types.Mount) -> bool:
    """Whether the mount's volume is a cache because of its path. Most paths rule that out without a lookup."""
    return is_cache_path(mount.target) and is_cache_volume(snapshot, mount.source)


def may_keep_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service has a writable mount, or its image has a `VOLUME`. False for a job.

    A tmpfs or a declared cache is ignored. So is a bind mount or anonymous volume at a path of the operating system."""
    has_mount = has_writable_mount(service.spec) or snapshot.tasks.has_task_with_anonymous_volume(service.id)
    return has_mount and not is_job(service.spec)


def has_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the service writes to a named volume other than a cache, or has written to a bind mount or anonymous volume.

    A database with a writable bind mount has data even before a node has seen a write."""
    spec = service.spec
    if not may_keep_data(snapshot, service):
        return False
    if not all(is_cache_volume(snapshot, name) for name in written_data(spec) & written_volumes(spec)):
        return True
    if writable_paths(spec) and is_database(snapshot, service):
        return True
    return any(map(_has_written_data, snapshot.tasks.of_service(service.id)))


def _has_written_data(task: types.Task) -> bool:
    """Whether the task has written to a bind mount or an anonymous volume.

    Nodes do not watch directories on file servers, so this is also True if the task mounts one."""
    status = task.status
    in_volume = any(each.name for each in status.anonymous_volumes)
    return bool(status.changed_directories or status.network_directories or in_volume)


def always_stops_first(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether updates must stop the old task first, whatever the spec says. That holds for a database with data.

    If only an earlier version of swarmctl took the service for a database, the update order of its spec applies."""
    role = role_of(snapshot, service)
    return role.is_database and not role.is_recorded and has_data(snapshot, service)


def _original_of(snapshot: Snapshot, service: types.Service) -> types.Service:
    """The service from which this one was cloned, or else the service itself.

    A clone loses its domains and ports, so its role must be read from the original."""
    if (clone := find_owning_clone(snapshot, service.spec.name)) is None:
        return service
    return snapshot.services.by_name(clone.copy.source + service.spec.name.removeprefix(clone.spec.name)) or service


def may_be_blamed_for_stack_problem(
    snapshot: Snapshot, service: types.Service, changing: Iterable[types.Service]
) -> bool:
    """Whether the service's update may be blamed for a problem of its stack, such as a firing alert or HTTP errors.

    `changing` are the stack's services that are being updated too. A database may be unable to roll back. So its update is
    blamed only if all the `changing` services are databases."""
    return not is_database(snapshot, service) or all(is_database(snapshot, each) for each in changing)
