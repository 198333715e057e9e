"""Immutable tables of objects, with their indexes.

A snapshot has one table for each kind. `Table.edit()` returns an `Editor`, which collects changes and then builds a new
table. The new table shares all unchanged parts with the old one. Readers on other threads can keep using the old table.

An index maps a key to a short tuple of ids. Tasks have their own table class (`task_table`).
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from copy import copy
from ipaddress import IPv4Network
from typing import Any

from swarm.basics.names import STACK_LABEL
from swarm.specs.containers.task_parts import image_users
from swarm.specs.networking.mentions import addresses_in_settings, host_names
from swarm.specs.networking.networks import partner_of
from swarm.specs.networking.ports import PortKey, port_keys
from swarm.specs.scheduling.declarations import Quorum, quorum_of
from swarm.specs.storage.anonymous import AnonymousOwner, owner_of_anonymous
from swarm.specs.storage.volumes import is_cache_path, is_single_writer
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_ROLE_MANAGER,
    PUBLISH_MODE_HOST,
    UPDATE_STATE_ROLLBACK_STARTED,
    UPDATE_STATE_UPDATING,
    Cluster,
    Image,
    Mount,
    Network,
    Node,
    NodeState,
    Service,
    ServiceRevision,
    ServiceSpec,
    Volume,
)

from orchestrator.core.store.maps import EMPTY, Draft, Filtered, finish_draft, interruptible, open_draft
from orchestrator.core.store.objects import StoreObject

type IndexKey = tuple[str, Hashable]  # (name of the index, key in it)
_ANY_SOURCE = ""  # the key for a name with placeholders


def node_name(node: Node) -> str:
    """The name that a user gave the node, or else its host name."""
    return node.spec.name or node.description.hostname


def zone_of(node: Node | None) -> str:
    """The value of the node's label `zone`, or an empty string. Nodes in the same zone may fail together."""
    if node is None:
        return ""
    return node.spec.labels.get("zone") or node.description.engine_labels.get("zone", "")


def bare_address(cidr: str) -> str:
    """Removes the prefix length: `10.0.16.5/20` gives `10.0.16.5`."""
    return cidr.partition("/")[0]


class Table[T: StoreObject]:
    """Objects of one kind, by id and by name (`spec.name`). Iteration yields the objects in no particular order."""

    __slots__ = ("_index", "_objects")

    def __init__(self, objects: Mapping[str, T] = EMPTY, index: Mapping[IndexKey, tuple[str, ...]] = EMPTY) -> None:
        self._objects = objects
        self._index = index

    def get(self, id_: str) -> T | None:
        return self._objects.get(id_)

    def __getitem__(self, id_: str) -> T:
        return self._objects[id_]

    def __contains__(self, id_: object) -> bool:
        return id_ in self._objects

    def __len__(self) -> int:
        return len(self._objects)

    def __iter__(self) -> Iterator[T]:
        return interruptible(self._objects.values())

    def ids(self) -> Iterable[str]:
        return self._objects.keys()

    def with_prefix(self, prefix: str) -> list[T]:
        """The objects whose id begins with `prefix`."""
        return [obj for id_, obj in self._objects.items() if id_.startswith(prefix)]

    def named(self, name: str) -> tuple[T, ...]:
        """The objects of that name."""
        return self._find("name", name)

    def versions(self, name: str) -> tuple[T, ...]:
        """All objects of that name, including old versions (`VersionTable`)."""
        return self._find("name", name)

    def is_outdated(self, obj: T) -> bool:
        """Whether there is a newer version of the object."""
        return self.by_name(obj.spec.name) is not obj  # type: ignore[attr-defined]

    def by_name(self, name: str) -> T | None:
        """The object of that name, for kinds whose names are unique."""
        return next(iter(self.named(name)), None)

    def _find(self, index: str, key: Hashable) -> tuple[T, ...]:
        return tuple(filter(None, map(self._objects.get, self._index.get((index, key), ()))))

    @staticmethod
    def index_keys(obj: Any) -> Iterable[IndexKey]:
        """The keys under which the indexes list `obj`."""
        return [("name", obj.spec.name)]

    def only(self, keep: Callable[[T], object]) -> Table[T]:
        """A read-only view with only the objects that `keep` accepts.

        The indexes are not filtered, so methods that return only ids or counts still include the other objects."""
        table = copy(self)
        table._objects = Filtered(self._objects, keep)
        return table

    def edit(self) -> Editor[T]:
        return Editor(self)


class Editor[T: StoreObject]:
    """Collects changes of one table. `finish` returns a new table; the original table does not change."""

    def __init__(self, table: Table[T]) -> None:
        self._table = table
        self._objects = open_draft(table._objects)
        self._index: Draft[IndexKey, tuple[str, ...]] | None = None  # most changes leave the index as it is

    def get(self, id_: str) -> T | None:
        return self._objects.get(id_)

    def find(self, index: str, key: Hashable) -> tuple[str, ...]:
        """The ids that an index lists under `key`."""
        return (self._table._index if self._index is None else self._index).get((index, key)) or ()

    def put(self, obj: T) -> None:
        id_ = obj.id
        old = self._objects.get(id_)
        self._objects[id_] = obj
        self._reindex(old, obj, id_)

    def delete(self, id_: str) -> None:
        old = self._objects.get(id_)
        del self._objects[id_]
        self._reindex(old, None, id_)

    def _reindex(self, old: T | None, new: T | None, id_: str) -> None:
        before = set() if old is None else set(self._table.index_keys(old))
        after = set() if new is None else set(self._table.index_keys(new))
        if before == after:
            return
        if self._index is None:
            self._index = open_draft(self._table._index)
        index = self._index
        for key in before - after:
            ids = self.find(*key)
            position = ids.index(id_)
            if remaining := ids[:position] + ids[position + 1 :]:
                index[key] = remaining
            else:
                del index[key]
        for key in after - before:
            index[key] = (*self.find(*key), id_)

    def finish(self) -> Table[T]:
        index = self._table._index if self._index is None else finish_draft(self._index)
        return type(self._table)(finish_draft(self._objects), index)


class NodeTable(Table[Node]):
    """Nodes, by name and number. Several nodes may share a host name, but names given by users are unique."""

    __slots__ = ("__weakref__",)

    def ids_in(self, state: NodeState.ValueType) -> tuple[str, ...]:
        return self._index.get(("state", state), ())

    def managers(self) -> tuple[Node, ...]:
        return self._find("manager", True)

    def drained(self) -> tuple[Node, ...]:
        return self._find("drained", True)

    def with_attachments(self) -> tuple[Node, ...]:
        """The nodes with standalone containers on overlay networks."""
        return self._find("attachments", True)

    def with_port_conflicts(self) -> tuple[Node, ...]:
        return self._find("port conflicts", True)

    def with_volume(self, name: str) -> tuple[Node, ...]:
        """The nodes that report a volume of this name."""
        return self._find("volume", name)

    def with_anonymous_volumes(self, service_id: str = "") -> tuple[Node, ...]:
        """The nodes that have anonymous volumes of this service.

        Without a `service_id`: the nodes that have any anonymous volumes, or that must remove some."""
        return self._find("anonymous", service_id)

    def with_contents(self, name: str) -> tuple[Node, ...]:
        """The nodes that report a volume of this name, or a copy of it."""
        return self._find("contents", name)

    def with_differing_files(self, name: str) -> tuple[Node, ...]:
        """The nodes that keep the old versions of files that differed when this volume was compared with its copy."""
        return self._find("differing files", name)

    def with_volume_history(self, name: str) -> tuple[Node, ...]:
        """The nodes whose files of this volume name had a primary node, or have replaced other files."""
        return self._find("history", name)

    def ids_with_unassigned_volume(self, name: str) -> tuple[str, ...]:
        """The ids of the nodes that report this volume or a copy, although the managers never assigned it to them.

        `Node.given` lists the assigned volumes. A node without that field is never returned."""
        return self._index.get(("not given", name), ())

    def name_of(self, node_id: str) -> str:
        """The node's name, or its id if there is no such node any more."""
        node = self.get(node_id)
        return node_id if node is None else node_name(node)

    @staticmethod
    def index_keys(obj: Node) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("name", node_name(obj)), ("state", obj.status.state)]
        if obj.role == NODE_ROLE_MANAGER:
            keys.append(("manager", True))
        if obj.spec.availability == AVAILABILITY_DRAIN:
            keys.append(("drained", True))
        if obj.number:
            keys.append(("number", obj.number))
        if obj.attachments or obj.description.attachments:
            keys.append(("attachments", True))
        if obj.description.port_conflicts:
            keys.append(("port conflicts", True))
        keys += [("volume", name) for name in {used.name for used in obj.description.used_volumes}]
        repaired = {used.name.rpartition(".")[0] for used in obj.description.used_volumes if used.differing_files}
        keys += [("differing files", name) for name in repaired]
        reported = reported_volumes(obj)
        keys += [("contents", name) for name in reported]
        set_aside = filter(None, (owner_of_anonymous(each.volume.name) for each in obj.set_aside))
        owners = {owner.service_id for owner in (*anonymous_volumes(obj).values(), *set_aside)}
        keys += [("anonymous", id_) for id_ in (*owners, "") if owners or obj.discarded]
        if obj.HasField("given"):
            keys += [("not given", name) for name in reported.difference(obj.given.names)]
        related = (each for each in obj.description.contents if each.volume_id or each.version.superseded)
        keys += [
            ("history", name) for name in {each.name for kind in (related, obj.description.volumes) for each in kind}
        ]
        return keys


def reported_volumes(node: Node) -> set[str]:
    """The names of the volumes that the node reports, as a volume or as a copy."""
    description = node.description
    return {
        each.name
        for reports in (description.used_volumes, description.volumes, description.contents)
        for each in reports
    }


def anonymous_volumes(node: Node) -> dict[str, AnonymousOwner]:
    """The anonymous volumes with data that the node reports, also those whose files are missing."""
    names = reported_volumes(node).union(node.description.missing_volumes)
    return {name: owner for name in names if (owner := owner_of_anonymous(name))}


class VolumeTable(Table[Volume]):
    """Volumes, by name, by their nodes and by their copy set.

    Several nodes may have unrelated volumes of one name. If one of these moves, it gets an object only for that move: a
    *namesake* (`Volume.namesake`). Lookups by name do not return namesakes."""

    __slots__ = ()

    def with_primary(self, node_id: str) -> tuple[Volume, ...]:
        return self._find("primary", node_id)

    def with_copy_on(self, node_id: str) -> tuple[Volume, ...]:
        return self._find("copy", node_id)

    def in_set(self, copy_set: str) -> tuple[Volume, ...]:
        return self._find("set", copy_set)

    def ids_in_set(self, copy_set: str) -> tuple[str, ...]:
        return self._index.get(("set", copy_set), ())

    def ids_with_copy_on(self, node_id: str) -> tuple[str, ...]:
        return self._index.get(("copy", node_id), ())

    def namesakes(self, name: str) -> tuple[Volume, ...]:
        """The temporary objects for moving one of several unrelated volumes with this name."""
        return self._find("namesake", name)

    def namesakes_of(self, service: str) -> tuple[Volume, ...]:
        """The temporary objects of moving volumes (`Volume.namesake`) that the service with this name uses."""
        return self._find("namesake of", service)

    def on_node(self, name: str, node_id: str) -> Volume | None:
        """The object of the node's volume with this name: its temporary one during a move, or else the regular one."""
        return next((each for each in self.namesakes(name) if each.home.node_id == node_id), None) or self.by_name(name)

    def in_slot(self, name: str, service: str, slot: int) -> Volume | None:
        """The object of the slot's volume with this name: its temporary one during a move, or else the regular one."""
        own = (each for each in self.namesakes_of(service) if (each.spec.name, each.namesake.slot) == (name, slot))
        return next(own, None) or self.by_name(name)

    @staticmethod
    def index_keys(obj: Volume) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("namesake" if obj.HasField("namesake") else "name", obj.spec.name)]
        keys += [("namesake of", service) for service in obj.namesake.services]
        keys += [("copy", each.node_id) for each in obj.copies]
        if obj.copy_set:
            keys.append(("set", obj.copy_set))
        return [*keys, ("primary", obj.home.node_id)] if obj.home.node_id else keys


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

    def named_in_any_case(self, name: str) -> tuple[Service, ...]:
        return self._find("lower name", name.lower())

    def publishing(self, key: PortKey) -> Service | None:
        """The service that publishes this ingress port."""
        return next(iter(self._find("port", key)), None)

    def publishing_on_hosts(self, key: PortKey) -> tuple[Service, ...]:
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
        """The stack's services that wait for the service of this name."""
        return self._find("dependency", (stack, name))

    def is_awaited(self, name: str) -> bool:
        """Whether any service depends on the service of this name."""
        return ("awaited", name) in self._index

    def with_host_name(self, stack: str, name: str) -> tuple[Service, ...]:
        """The stack's services that other containers reach under this host name."""
        return self._find("host name", (stack, name))

    def mentioning(self, stack: str, host: str, port: int) -> tuple[Service, ...]:
        """The stack's services whose command or environment variables contain this host and port."""
        return self._find("mention", (stack, host, port))

    def with_configs(self, stack: str) -> tuple[Service, ...]:
        """The stack's services that mount any config."""
        return self._find("configs", stack)

    def with_config(self, stack: str, config_id: str) -> tuple[Service, ...]:
        """The stack's services that mount this config."""
        return self._find("config", (stack, config_id))

    def routed(self) -> tuple[Service, ...]:
        """The services that have routes."""
        return self._find("routed", True)

    def sidecars(self) -> tuple[Service, ...]:
        """The services that use the network of another container."""
        return self._find("sidecar", True)

    def using_network_of(self, name: str) -> tuple[Service, ...]:
        """The services that share the network namespace of the service or container with this name."""
        return self._find("partner", name)

    def in_quorum(self, quorum: Quorum) -> tuple[Service, ...]:
        """The services whose tasks are the members of the quorum."""
        return self._find("quorum", quorum)

    def with_domain(self, domain: str) -> tuple[Service, ...]:
        return self._find("domain", domain)

    def with_domains(self, domains: Iterable[str]) -> list[Service]:
        """The services with a route on any of these domains, each once."""
        return list({each.id: each for domain in sorted(set(domains)) for each in self.with_domain(domain)}.values())

    def may_mount(self, source: str) -> tuple[Service, ...]:
        """The services that mount this volume or host path, and those with a placeholder in any mount's source.

        A service may be listed twice."""
        return self._find("mount", source) + self._find("mount", _ANY_SOURCE)

    def may_mount_as_cache(self, source: str) -> bool:
        """Whether any service mounts this source at a cache's path. A source with a placeholder matches every name."""
        return ("cache", source) in self._index or ("cache", _ANY_SOURCE) in self._index

    def declares_single_writer(self, source: str) -> bool:
        """Whether the mount of any service says that this volume has a single writer."""
        return ("single writer", source) in self._index

    def is_virtual_ip(self, network_id: str, address: str) -> bool:
        return ("virtual ip", (network_id, address)) in self._index

    @staticmethod
    def index_keys(obj: Service) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("virtual ip", (vip.network_id, vip.address)) for vip in obj.virtual_ips]
        if stack := obj.spec.labels.get(STACK_LABEL):
            keys += _stack_keys(stack, obj.spec)
        keys += [("awaited", each.service) for each in obj.spec.depends_on]
        if obj.update_status.state in (UPDATE_STATE_UPDATING, UPDATE_STATE_ROLLBACK_STARTED):
            keys.append(("updating", True))
        if obj.removing:
            return [*keys, ("removing", obj.spec.name), ("being removed", True)]
        keys += [("name", obj.spec.name), ("lower name", obj.spec.name.lower())]
        keys += _mount_keys(obj.spec)
        mounts = obj.spec.task.container.mounts
        keys += [("single writer", mount.source) for mount in mounts if is_single_writer(mount.volume.spec)]
        keys += _source_keys("cache", (mount for mount in mounts if is_cache_path(mount.target)))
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


def _stack_keys(stack: str, spec: ServiceSpec) -> Iterator[IndexKey]:
    yield "stack", stack
    yield from (("dependency", (stack, each.service)) for each in spec.depends_on)
    yield from (("host name", (stack, name)) for name in host_names(spec))
    for host, ports in addresses_in_settings(spec.task.container).items():
        yield from (("mention", (stack, host, port)) for port in ports)
    yield from (("config", (stack, each.id)) for each in spec.task.container.configs)
    if spec.task.container.configs:
        yield "configs", stack


def _mount_keys(spec: ServiceSpec) -> list[IndexKey]:
    return _source_keys("mount", spec.task.container.mounts)


def _source_keys(index: str, mounts: Iterable[Mount]) -> list[IndexKey]:
    sources = {mount.source for mount in mounts if mount.source}
    return [(index, key) for key in {_ANY_SOURCE if "{{" in each else each for each in sources}]


class VersionTable[T: StoreObject](Table[T]):
    """Objects whose content never changes. New content becomes a new object with the same name and a higher `number`.

    The name refers to the newest version."""

    __slots__ = ("__weakref__",)

    def named(self, name: str) -> tuple[T, ...]:
        """The newest version of that name."""
        return tuple(sorted(self.versions(name), key=version_number)[-1:])


def version_number(obj: Any) -> int:
    """The version of the object: 1, 2, 3 and so on."""
    return int(obj.number)


class ClusterTable(Table[Cluster]):
    """Holds at most one object, the cluster itself."""

    __slots__ = ()

    @staticmethod
    def index_keys(obj: Cluster) -> Iterable[IndexKey]:
        return [("all", True)]


class RevisionTable(Table[ServiceRevision]):
    """Service revisions, by service, by what they mount, and by the digest of their image if it is the swarm's own."""

    __slots__ = ()

    def of_service(self, service_id: str) -> tuple[ServiceRevision, ...]:
        return self._find("service", service_id)

    def may_mount(self, sources: Iterable[str]) -> list[ServiceRevision]:
        """The revisions that mount one of these volumes or host paths, or have a placeholder in any mount's source."""
        ids = {id_ for source in (*sources, _ANY_SOURCE) for id_ in self._index.get(("mount", source), ())}
        return list(filter(None, map(self.get, sorted(ids))))

    def with_image(self, digest: str) -> tuple[ServiceRevision, ...]:
        return self._find("image", digest)

    @staticmethod
    def index_keys(obj: ServiceRevision) -> Iterable[IndexKey]:
        digests = {each.image_digest for each in image_users(obj.spec.task) if each.image_in_swarm}
        return [("service", obj.service_id), *(("image", digest) for digest in sorted(digests)), *_mount_keys(obj.spec)]


class ImageTable(Table[Image]):
    """The swarm's own images, by name, by the image id of each platform, by holding node, and by base image."""

    __slots__ = ()

    def with_variant(self, image_id: str) -> tuple[Image, ...]:
        return self._find("variant", image_id)

    def built_from(self, digest: str) -> tuple[Image, ...]:
        return self._find("base", digest)

    def held_by(self, node_id: str) -> tuple[Image, ...]:
        return self._find("holder", node_id)

    def expendable(self) -> tuple[Image, ...]:
        return self._find("expendable", True)

    def count_held_by(self, node_id: str) -> int:
        return len(self._index.get(("holder", node_id), ()))

    @staticmethod
    def index_keys(obj: Image) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("name", each.name) for each in obj.names]
        keys += [("base", digest) for digest in obj.bases]
        if obj.expendable:
            keys.append(("expendable", True))
        for variant in obj.variants:
            keys += [("variant", variant.image_id), *(("holder", holder.node_id) for holder in variant.holders)]
        return keys


class UnnamedTable[T: StoreObject](Table[T]):
    """Objects that have no name."""

    __slots__ = ()

    @staticmethod
    def index_keys(obj: Any) -> Iterable[IndexKey]:
        return []


class NetworkTable(Table[Network]):
    """Networks, by name, VNI and subnet."""

    __slots__ = ()

    def ingress(self) -> Network | None:
        """The network that connects published ports to tasks."""
        return next(iter(self._find("ingress", True)), None)

    @staticmethod
    def index_keys(obj: Network) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("name", obj.spec.name)]
        if obj.vni:
            keys.append(("vni", obj.vni))
        if obj.spec.ingress:
            keys.append(("ingress", True))
        if subnet := subnet_of(obj):
            keys += [("subnet", _prefix_bits(subnet)), *(("within", each) for each in _supernets(subnet))]
        return keys


def subnet_of(network: Network) -> IPv4Network | None:
    """The allocated subnet, or the one that the spec asks for. None if the allocator will choose one."""
    text = network.subnet or network.spec.subnet
    return IPv4Network(text) if text else None


def overlap_keys(subnet: IPv4Network) -> list[IndexKey]:
    """The index keys that list the networks whose subnets equal this one, lie within it, or contain it."""
    return [
        ("subnet", _prefix_bits(subnet)),
        ("within", _prefix_bits(subnet)),
        *(("subnet", each) for each in _supernets(subnet)),
    ]


def _prefix_bits(subnet: IPv4Network) -> str:
    """The subnet's prefix as binary digits. All its addresses begin with them."""
    return f"{int(subnet.network_address):032b}"[: subnet.prefixlen]


def _supernets(subnet: IPv4Network) -> list[str]:
    """The prefix, as binary digits, of each larger subnet that contains this one."""
    bits = _prefix_bits(subnet)
    return [bits[:length] for length in range(len(bits))]
