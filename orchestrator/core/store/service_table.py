"""The tables of services and of their *revisions*, the stored versions of a service's spec."""

from collections.abc import Iterable, Iterator

from swarm.basics.names import STACK_LABEL
from swarm.specs.containers.task_parts import image_users
from swarm.specs.networking.mentions import addresses_in_settings, host_names
from swarm.specs.networking.networks import partner_of
from swarm.specs.networking.ports import PortKey, port_keys
from swarm.specs.scheduling.declarations import Quorum, quorum_of
from swarm.specs.storage.volumes import is_cache_path, is_single_writer
from swarm.v1.types_pb2 import (
    PUBLISH_MODE_HOST,
    UPDATE_STATE_ROLLBACK_STARTED,
    UPDATE_STATE_UPDATING,
    Mount,
    Service,
    ServiceRevision,
    ServiceSpec,
)

from orchestrator.core.store.tables import IndexKey, Table

_ANY_SOURCE = ""  # the index key for a mount whose source has a placeholder, such as `{{.Task.Slot}}`


class ServiceTable(Table[Service]):
    """Services, by name, by the ports that they publish through the routing mesh, and by their routes.

    A service that is being removed no longer holds its name, its ports and its routes."""

    __slots__ = ("__weakref__",)

    def named(self, name: str) -> tuple[Service, ...]:
        """The service of that name. Returns one that is being removed only if there is no other."""
        return self._find("name", name) or self._find("removing", name)[:1]

    def all_named(self, name: str) -> tuple[Service, ...]:
        """The services of this name, including those that are being removed."""
        return self._find("name", name) + self._find("removing", name)

    def named_ignoring_case(self, name: str) -> tuple[Service, ...]:
        return self._find("lower name", name.lower())

    def publishing(self, key: PortKey) -> Service | None:
        """The service that publishes this ingress port."""
        return next(iter(self._find("port", key)), None)

    def publishing_host_port(self, key: PortKey) -> tuple[Service, ...]:
        """The services that publish this port in host mode."""
        return self._find("host port", key)

    def being_removed(self) -> tuple[Service, ...]:
        return self._find("being removed", True)

    def updating(self) -> tuple[Service, ...]:
        """The services whose update or rollback is in progress."""
        return self._find("updating", True)

    def in_stack(self, stack: str) -> tuple[Service, ...]:
        """The services of a stack, including those that are being removed."""
        return self._find("stack", stack)

    def depending_on(self, stack: str, name: str) -> tuple[Service, ...]:
        """The stack's services that list the service of this name in their `depends_on`."""
        return self._find("dependency", (stack, name))

    def has_dependents(self, name: str) -> bool:
        """Whether any service lists the service of this name in its `depends_on`."""
        return ("awaited", name) in self._index

    def with_host_name(self, stack: str, name: str) -> tuple[Service, ...]:
        """The stack's services that other containers reach under this host name."""
        return self._find("host name", (stack, name))

    def mentioning_address(self, stack: str, host: str, port: int) -> tuple[Service, ...]:
        """The stack's services whose command or environment variables contain this host and port."""
        return self._find("mention", (stack, host, port))

    def with_configs(self, stack: str) -> tuple[Service, ...]:
        """The stack's services that mount any config."""
        return self._find("configs", stack)

    def with_config(self, stack: str, config_id: str) -> tuple[Service, ...]:
        """The stack's services that mount this config."""
        return self._find("config", (stack, config_id))

    def routed(self) -> tuple[Service, ...]:
        """The services that have a route: a domain at which the swarm's reverse proxy serves them."""
        return self._find("routed", True)

    def sidecars(self) -> tuple[Service, ...]:
        """The services that use the network of another container."""
        return self._find("sidecar", True)

    def using_network_of(self, name: str) -> tuple[Service, ...]:
        """The services that share the network namespace of the service or container with this name."""
        return self._find("partner", name)

    def in_quorum(self, quorum: Quorum) -> tuple[Service, ...]:
        """The services that declare this quorum. Their tasks together are the members of a cluster that needs a majority."""
        return self._find("quorum", quorum)

    def with_domain(self, domain: str) -> tuple[Service, ...]:
        return self._find("domain", domain)

    def with_domains(self, domains: Iterable[str]) -> list[Service]:
        """The services with a route on any of these domains, each once."""
        return list({each.id: each for domain in sorted(set(domains)) for each in self.with_domain(domain)}.values())

    def may_mount(self, source: str) -> tuple[Service, ...]:
        """The services that mount this volume or host path, or have a placeholder such as `{{.Task.Slot}}` in a mount's source.

        A service that does both is listed twice."""
        return self._find("mount", source) + self._find("mount", _ANY_SOURCE)

    def may_mount_as_cache(self, source: str) -> bool:
        """Whether any service mounts this volume at or below a directory named `cache` or `.cache`.

        A mount whose source has a placeholder, such as `{{.Task.Slot}}`, matches every name.
        """
        return ("cache", source) in self._index or ("cache", _ANY_SOURCE) in self._index

    def declares_single_writer(self, source: str) -> bool:
        """Whether any service mounts this volume with the label that lets only one container at a time write to it."""
        return ("single writer", source) in self._index

    def is_virtual_ip(self, network_id: str, address: str) -> bool:
        return ("virtual ip", (network_id, address)) in self._index

    @staticmethod
    def index_keys(obj: Service) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("virtual ip", (vip.network_id, vip.address)) for vip in obj.virtual_ips]
        if stack := obj.spec.labels.get(STACK_LABEL):
            keys += _stack_index_keys(stack, obj.spec)
        keys += [("awaited", each.service) for each in obj.spec.depends_on]
        if obj.update_status.state in (UPDATE_STATE_UPDATING, UPDATE_STATE_ROLLBACK_STARTED):
            keys.append(("updating", True))
        if obj.removing:
            return [*keys, ("removing", obj.spec.name), ("being removed", True)]
        keys += [("name", obj.spec.name), ("lower name", obj.spec.name.lower())]
        keys += _mount_index_keys(obj.spec)
        mounts = obj.spec.task.container.mounts
        keys += [("single writer", mount.source) for mount in mounts if is_single_writer(mount.volume.spec)]
        keys += _index_keys_of_mount_sources("cache", (mount for mount in mounts if is_cache_path(mount.target)))
        if partner := partner_of(obj.spec.task):
            keys += [("sidecar", True), ("partner", partner)]
        if quorum := quorum_of(obj.spec):
            keys.append(("quorum", quorum))
        if obj.spec.routes:
            keys += [("routed", True), *(("domain", domain) for domain in {route.domain for route in obj.spec.routes})]
        for ports in (obj.spec.ports, obj.published_ports):
            keys += [
                ("host port" if port.mode == PUBLISH_MODE_HOST else "port", key)
                for port in ports
                if port.published_port
                for key in port_keys([port])
            ]
        return keys


class RevisionTable(Table[ServiceRevision]):
    """Service revisions, by service, by mount source, and by the digests of the images that the swarm itself stores."""

    __slots__ = ()

    def of_service(self, service_id: str) -> tuple[ServiceRevision, ...]:
        return self._find("service", service_id)

    def may_mount(self, sources: Iterable[str]) -> list[ServiceRevision]:
        """The revisions that mount one of these volumes or host paths, or have a template in any mount's source."""
        ids = {id_ for source in (*sources, _ANY_SOURCE) for id_ in self._index.get(("mount", source), ())}
        return list(filter(None, map(self.get, sorted(ids))))

    def with_image(self, digest: str) -> tuple[ServiceRevision, ...]:
        """The revisions that use the image with this digest. Finds only images that the swarm itself stores."""
        return self._find("image", digest)

    @staticmethod
    def index_keys(obj: ServiceRevision) -> Iterable[IndexKey]:
        digests = {each.image_digest for each in image_users(obj.spec.task) if each.image_in_swarm}
        return [
            ("service", obj.service_id),
            *(("image", digest) for digest in sorted(digests)),
            *_mount_index_keys(obj.spec),
        ]


def _stack_index_keys(stack: str, spec: ServiceSpec) -> Iterator[IndexKey]:
    yield "stack", stack
    yield from (("dependency", (stack, each.service)) for each in spec.depends_on)
    yield from (("host name", (stack, name)) for name in host_names(spec))
    for host, ports in addresses_in_settings(spec.task.container).items():
        yield from (("mention", (stack, host, port)) for port in ports)
    yield from (("config", (stack, each.id)) for each in spec.task.container.configs)
    if spec.task.container.configs:
        yield "configs", stack


def _mount_index_keys(spec: ServiceSpec) -> list[IndexKey]:
    return _index_keys_of_mount_sources("mount", spec.task.container.mounts)


def _index_keys_of_mount_sources(index: str, mounts: Iterable[Mount]) -> list[IndexKey]:
    sources = {mount.source for mount in mounts if mount.source}
    return [(index, key) for key in {_ANY_SOURCE if "{{" in each else each for each in sources}]
