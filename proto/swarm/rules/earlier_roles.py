"""What releases up to feature level 11 took a service for, and what of that an upgrade must record. Pure.

Those releases guessed from ports, paths and dependencies. The migration records a guess if today's rules would protect or place
the service differently, and `swarm upgrade --dry-run` shows the same beforehand. The old rule here never changes, because it
stands for stored data.
"""

import hashlib
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from posixpath import normpath

from swarm.basics.names import CLONE_LABEL, DATABASE_LABEL, PREDEFINED_NETWORKS, STACK_LABEL
from swarm.specs.manifests import is_hook
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.scheduling.modes import is_job, most_replicas
from swarm.specs.storage.replicas import asks_for_own_volumes, names_slot
from swarm.specs.storage.replication import by_host_name, lookalikes
from swarm.specs.storage.roles import database_port, record_in_force
from swarm.specs.storage.volumes import binds, has_primary, is_cache, is_cache_path, volume_mounts
from swarm.specs.storage.writers import source_of
from swarm.v1 import types_pb2 as types

FIRST_LEVEL = 12  # of the releases that do not guess
_WEB_PORTS = frozenset((80, 443))
_SITE_PORTS = _WEB_PORTS | {3000, 4000, 5000, 8000, 8080, 8443}
_OF_THE_HOST = re.compile(r"/|/(dev|etc|proc|run|sys|var/log|var/run)(/.*)?|.*\.sock")
_DISPOSABLE = re.compile(
    r"/(dev|run|tmp|var/(cache|log|run|tmp))(/.*)?|.*/\.cache(/.*)?|.*/(cache|logs?|te?mp)|.*\.(log|sock)"
)


class EarlierSwarm:
    """The services and declared volumes of a swarm. `tasks_of` returns the tasks of the service with this id."""

    def __init__(
        self,
        services: Iterable[types.Service],
        volumes: Iterable[types.Volume],
        tasks_of: Callable[[str], Iterable[types.Task]],
    ) -> None:
        self._services = {each.spec.name: each for each in services if not each.removing}
        self._volumes, self._tasks_of = {each.spec.name: each for each in volumes}, tasks_of
        self._users: defaultdict[str, dict[str, types.ServiceSpec]] = defaultdict(dict)  # by the source of a mount
        self._needed: set[tuple[str, str]] = set()  # the stack and the name of each service that another depends on
        for spec in (each.spec for each in self._services.values() if not each.spec.task.HasField("one_off")):
            for mount in spec.task.container.mounts:
                self._users[source_of(spec, mount)][spec.name] = spec
            if STACK_LABEL in spec.labels and not is_hook(spec):
                self._needed.update((spec.labels[STACK_LABEL], each.service) for each in spec.depends_on)

    def find_records(self) -> Iterator[tuple[types.Service, types.EarlierRole]]:
        """Each service with mounts that an earlier release has created, with the record that it must have. That may be empty.

        A service is examined again only if a leader of the previous release has changed it. A clone needs no record."""
        for _, service in sorted(self._services.items()):
            spec, stored = service.spec, service.earlier_role
            if service.created_by_level >= FIRST_LEVEL or not spec.task.container.mounts or self._has_original(spec):
                continue
            if stored.examined_spec == digest_of(spec):
                yield service, stored
                continue
            record = self._examine(service)
            record.cluster = self._cluster_of(spec)
            if (label := label_of(spec, DATABASE_LABEL)) is not None and describe_record(record):
                record.label = label
            if describe_record(record_in_force(stored, spec)):
                record.MergeFrom(stored)
            record.examined_spec = digest_of(spec)
            yield service, record

    def _has_original(self, spec: types.ServiceSpec) -> bool:
        own_name = spec.name.removeprefix(spec.labels.get(STACK_LABEL, ""))
        return CLONE_LABEL in spec.labels and spec.labels[CLONE_LABEL] + own_name in self._services

    def _examine(self, service: types.Service) -> types.EarlierRole:
        spec, label = service.spec, label_of(service.spec, DATABASE_LABEL)
        record, written = types.EarlierRole(), _written_data(spec)
        tasks = list(self._tasks_of(service.id)) if written and label is None else []
        ports = {port for task in tasks for port in (*task.status.open_ports, *task.expected.ports)}
        ports.update(port.target_port for port in spec.ports)
        if not written or (not is_job(spec) and (label or (label is None and database_port(spec, ports)))):
            return record
        if label is None and not is_job(spec) and not spec.routes:
            sign = next(self._signs_of_application(spec, ports, tasks), "")
            record.role = types.DATA_ROLE_APPLICATION if sign else types.DATA_ROLE_DATABASE
            record.sign = sign or f"it writes to {min(written)}"
        local = [each for each in volume_mounts(spec.task) if self._is_local(spec, each)]
        record.keeps_caches = record.role != types.DATA_ROLE_DATABASE and any(
            self._is_cache_now(spec, each) for each in local
        )
        if local and spec.mode.HasField("replicated") and not asks_for_own_volumes(spec):
            record.replicas = self._replicas(spec, record.role, local)
        return record

    def _cluster_of(self, spec: types.ServiceSpec) -> str:
        """The name of the first service of the cluster that the previous release guessed.

        Empty if the service has no volume with a primary node, because the guess placed only those."""
        if not any(has_primary(self._declared(spec, mount)) for mount in volume_mounts(spec.task)):
            return ""
        members = lookalikes(spec, self._named_in[spec.labels.get(STACK_LABEL, "")])
        return members[0].name if len(members) > 1 else ""

    @cached_property
    def _named_in(self) -> Mapping[str, Callable[[str], Iterable[types.ServiceSpec]]]:
        """For each stack, a function that finds its services by a host name."""
        stacks = defaultdict(list)
        for service in self._services.values():
            stacks[service.spec.labels.get(STACK_LABEL, "")].append(service.spec)
        return {stack: by_host_name(specs) for stack, specs in stacks.items()}

    def _signs_of_application(
        self, spec: types.ServiceSpec, ports: set[int], tasks: Sequence[types.Task]
    ) -> Iterator[str]:
        stack = spec.labels.get(STACK_LABEL, "")
        awaited = (self._services.get(each.service) for each in spec.depends_on)
        is_client = any(each is None or not is_hook(each.spec) for each in awaited)
        is_needed = (stack, spec.name) in self._needed
        is_of_sites = bool(stack) and all(self._is_written_by_site(stack, source) for source in _written_data(spec))
        shows_ports = not any(each.network in PREDEFINED_NETWORKS for each in spec.task.networks)
        has_run = any(task.status.HasField("running_since") for task in tasks)
        if ports and ports <= _WEB_PORTS:
            yield "it is a web server"
        if (is_client or is_of_sites) and not is_needed and shows_ports and has_run and not ports:
            yield "it accepts no connections"
        if is_client and spec.ports and not is_needed:
            yield "it is a client of other services"

    def _is_written_by_site(self, stack: str, source: str) -> bool:
        sites = (each for each in self._users[source].values() if each.routes and each.labels.get(STACK_LABEL) == stack)
        return any(source in _written_data(site) for site in sites)

    def _declared(self, spec: types.ServiceSpec, mount: types.Mount) -> types.Volume:
        return self._volumes.get(source_of(spec, mount)) or types.Volume()

    def _is_local(self, spec: types.ServiceSpec, mount: types.Mount) -> bool:
        return binds(mount.volume.spec, self._declared(spec, mount).spec)

    def _holds_tasks_together(self, spec: types.ServiceSpec, mount: types.Mount) -> bool:
        """Whether the volume has a primary node, or links the service to another."""
        is_linking = "{{" not in mount.source and len(self._users[mount.source]) > 1
        return is_linking or has_primary(self._declared(spec, mount))

    def _is_cache_now(self, spec: types.ServiceSpec, mount: types.Mount) -> bool:
        return is_cache_path(mount.target) and not mount.read_only and not self._holds_tasks_together(spec, mount)

    def _replicas(
        self, spec: types.ServiceSpec, role: types.DataRole.ValueType, local: Sequence[types.Mount]
    ) -> types.EarlierRole.Replicas.ValueType:
        """How the replicas were placed, unless today's rule does the same."""
        common = [each for each in local if "{{" not in source_of(spec, each)]
        is_guess = role == types.DATA_ROLE_DATABASE
        is_decided_today = not is_guess and not names_slot(spec)
        if is_decided_today or not common or (names_slot(spec) and all(each.read_only for each in common)):
            return types.EarlierRole.REPLICAS_UNSPECIFIED
        published = {port.target_port for port in spec.ports}
        is_like_site = is_guess and bool(published) and published <= _SITE_PORTS and not names_slot(spec)
        if is_like_site:
            return types.EarlierRole.REPLICAS_SHARED
        if most_replicas(spec) == 1:  # a second replica is new, so the user is asked
            return types.EarlierRole.REPLICAS_UNSPECIFIED
        is_together = any(self._holds_tasks_together(spec, each) for each in common)
        return types.EarlierRole.REPLICAS_SHARED if is_together else types.EarlierRole.REPLICAS_SEPARATE


def digest_of(spec: types.ServiceSpec) -> bytes:
    """The value of `EarlierRole.examined_spec`."""
    return hashlib.sha256(spec.SerializeToString(deterministic=True)).digest()[:8]


def describe_record(record: types.EarlierRole) -> str:
    """What the record keeps, and until when. Empty if it keeps nothing."""
    kept = []
    if record.role:
        kept.append(
            f"it stays {'a database' if record.role == types.DATA_ROLE_DATABASE else 'an application'} ({record.sign})"
        )
    if record.replicas:
        is_shared = record.replicas == types.EarlierRole.REPLICAS_SHARED
        kept.append("its replicas share their volume" if is_shared else "its replicas have a volume on each node")
    if record.keeps_caches:
        kept.append("its cache volume counts as data")
    if record.cluster:
        kept.append(f"its volumes stay apart from those of the other members of the cluster {record.cluster}")
    until = f"its label {DATABASE_LABEL} changes" if record.HasField("label") else f"it has the label {DATABASE_LABEL}"
    return f"{' and '.join(kept)}, until {until}" if kept else ""


def _written_data(spec: types.ServiceSpec) -> set[str]:
    """The volumes and the paths of the host that counted as data."""
    found = set()
    for mount in spec.task.container.mounts:
        if mount.read_only or not mount.source or ".Task.ID" in mount.source or ".Task.Name" in mount.source:
            continue
        if mount.type == types.MOUNT_TYPE_VOLUME:
            if not is_cache(mount.volume.spec) and ".Service.ID" not in mount.source:
                found.add(source_of(spec, mount))
        elif mount.type != types.MOUNT_TYPE_TMPFS and not (
            _DISPOSABLE.fullmatch(normpath(mount.target)) or _OF_THE_HOST.fullmatch(normpath(mount.source))
        ):
            found.add(mount.source)
    return found
