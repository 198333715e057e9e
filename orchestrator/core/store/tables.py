"""Immutable tables of objects, with their indexes.

A snapshot has one table for each kind. `Table.edit()` returns an `Editor`, which collects changes and then builds a new
table. The new table shares all unchanged parts with the old one. Readers on other threads can keep using the old table.

An index maps a key to a short tuple of ids. The tables of services, tasks, releases and teams have their own modules.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from copy import copy
from ipaddress import IPv4Network
from typing import Any

from swarm.specs.storage.anonymous import AnonymousOwner, owner_of_anonymous
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_ROLE_MANAGER,
    Cluster,
    Image,
    Network,
    Node,
    NodeState,
    Volume,
)

from orchestrator.core.store.maps import EMPTY, Draft, FilteredMapping, finish_draft, iterate_interruptibly, open_draft
from orchestrator.core.store.objects import StoreObject

type IndexKey = tuple[str, Hashable]  # (name of the index, key in it)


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
        return iterate_interruptibly(self._objects.values())

    def ids(self) -> Iterable[str]:
        return self._objects.keys()

    def with_id_prefix(self, prefix: str) -> list[T]:
        """The objects whose id begins with `prefix`."""
        return [obj for id_, obj in self._objects.items() if id_.startswith(prefix)]

    def named(self, name: str) -> tuple[T, ...]:
        """The objects whose name is `name`. For most kinds there is at most one."""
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
        table._objects = FilteredMapping(self._objects, keep)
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
        """Adds the object, or replaces the one with the same id."""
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

    def ids_in_state(self, state: NodeState.ValueType) -> tuple[str, ...]:
        """The ids of the nodes in this state, for example DOWN."""
        return self._index.get(("state", state), ())

    def managers(self) -> tuple[Node, ...]:
        return self._find("manager", True)

    def drained(self) -> tuple[Node, ...]:
        return self._find("drained", True)

    def with_standalone_overlay_containers(self) -> tuple[Node, ...]:
        """The nodes with standalone containers on overlay networks."""
        return self._find("attachments", True)

    def with_port_conflicts(self) -> tuple[Node, ...]:
        """The nodes that report that another program uses a published port."""
        return self._find("port conflicts", True)

    def with_volume(self, name: str) -> tuple[Node, ...]:
        """The nodes that report a volume of this name."""
        return self._find("volume", name)

    def with_anonymous_volumes(self, service_id: str = "") -> tuple[Node, ...]:
        """The nodes that have anonymous volumes of this service.

        Without a `service_id`: the nodes that have any anonymous volumes, or that must remove some."""
        return self._find("anonymous", service_id)

    def with_volume_or_copy(self, name: str) -> tuple[Node, ...]:
        """The nodes that report a volume of this name, or a replicated copy of it."""
        return self._find("contents", name)

    def with_differing_files(self, name: str) -> tuple[Node, ...]:
        """The nodes that have set aside files from their copy of this volume, because those differed from the originals."""
        return self._find("differing files", name)

    def with_possibly_conflicting_files(self, name: str) -> tuple[Node, ...]:
        """The nodes whose data of this volume could conflict with the data on other nodes.

        A node is listed if the volume has a primary node (see `VolumeTable.with_primary_node`), if it had one when the data
        was written, or if the data was chosen over another version of the volume, which was discarded.
        """
        return self._find("history", name)

    def ids_with_unassigned_volume(self, name: str) -> tuple[str, ...]:
        """The ids of the nodes that report this volume or a copy, although the managers never assigned it to them.

        `Node.given` lists the assigned volumes. A node without that field is never returned: its assignments are not known."""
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
        reported = reported_volume_names(obj)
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


def reported_volume_names(node: Node) -> set[str]:
    """The names of the volumes that the node reports, as a volume or as a copy."""
    description = node.description
    return {
        each.name
        for reports in (description.used_volumes, description.volumes, description.contents)
        for each in reports
    }


def anonymous_volumes(node: Node) -> dict[str, AnonymousOwner]:
    """The anonymous volumes that the node reports, even if their files are missing. Maps each name to its owner."""
    names = reported_volume_names(node).union(node.description.missing_volumes)
    return {name: owner for name in names if (owner := owner_of_anonymous(name))}


class VolumeTable(Table[Volume]):
    """Volumes, by name, by their nodes and by their copy set.

    A *copy set* is a group of volumes that are copied at one moment, and fail over together.

    Several nodes may have unrelated local volumes with the same name. While one of them moves to another node, a temporary
    `Volume` object tracks the move. This object is a *namesake* (`Volume.namesake`). `named` and `by_name` do not return it.
    """

    __slots__ = ()

    def with_primary_node(self, node_id: str) -> tuple[Volume, ...]:
        """The volumes with this *primary node*: the node on which tasks use the volume. Other nodes hold only copies."""
        return self._find("primary", node_id)

    def with_copy_on(self, node_id: str) -> tuple[Volume, ...]:
        """The volumes that are replicated to this node."""
        return self._find("copy", node_id)

    def in_copy_set(self, copy_set: str) -> tuple[Volume, ...]:
        return self._find("set", copy_set)

    def ids_in_copy_set(self, copy_set: str) -> tuple[str, ...]:
        return self._index.get(("set", copy_set), ())

    def ids_with_copy_on(self, node_id: str) -> tuple[str, ...]:
        return self._index.get(("copy", node_id), ())

    def namesakes(self, name: str) -> tuple[Volume, ...]:
        """The temporary volume objects that exist while one of several unrelated volumes with this name moves."""
        return self._find("namesake", name)

    def namesakes_used_by_service(self, service: str) -> tuple[Volume, ...]:
        """The temporary objects of moving volumes (`Volume.namesake`) that the service with this name uses."""
        return self._find("namesake of", service)

    def on_node(self, name: str, node_id: str) -> Volume | None:
        """The namesake of this name whose primary node is `node_id`, or else the regular volume of this name."""
        return next((each for each in self.namesakes(name) if each.home.node_id == node_id), None) or self.by_name(name)

    def in_slot(self, name: str, service: str, slot: int) -> Volume | None:
        """The namesake of this name that this slot of the service uses, or else the regular volume of this name."""
        own = (
            each
            for each in self.namesakes_used_by_service(service)
            if (each.spec.name, each.namesake.slot) == (name, slot)
        )
        return next(own, None) or self.by_name(name)

    @staticmethod
    def index_keys(obj: Volume) -> Iterable[IndexKey]:
        keys: list[IndexKey] = [("namesake" if obj.HasField("namesake") else "name", obj.spec.name)]
        keys += [("namesake of", service) for service in obj.namesake.services]
        keys += [("copy", each.node_id) for each in obj.copies]
        if obj.copy_set:
            keys.append(("set", obj.copy_set))
        return [*keys, ("primary", obj.home.node_id)] if obj.home.node_id else keys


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


class ImageTable(Table[Image]):
    """The images that the swarm stores itself, by name, by the image id of each platform, by node, and by base image."""

    __slots__ = ()

    def with_platform_image_id(self, image_id: str) -> tuple[Image, ...]:
        """The images that have this image id on one of their platforms."""
        return self._find("variant", image_id)

    def built_from(self, digest: str) -> tuple[Image, ...]:
        """The images whose build used this image as a base."""
        return self._find("base", digest)

    def stored_on_node(self, node_id: str) -> tuple[Image, ...]:
        """The images that this node stores for the swarm, in place of a registry."""
        return self._find("holder", node_id)

    def expendable(self) -> tuple[Image, ...]:
        """The unused images that only a deployment has tagged, never a user. A node with a full disk may remove them."""
        return self._find("expendable", True)

    def count_stored_on_node(self, node_id: str) -> int:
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
            keys += [("subnet", _prefix_bits(subnet)), *(("within", each) for each in _supernet_prefix_bits(subnet))]
        return keys


def subnet_of(network: Network) -> IPv4Network | None:
    """The allocated subnet, or the one that the spec asks for. None if the allocator will choose one."""
    text = network.subnet or network.spec.subnet
    return IPv4Network(text) if text else None


def overlapping_subnet_index_keys(subnet: IPv4Network) -> list[IndexKey]:
    """The index keys that list the networks whose subnets equal this one, lie within it, or contain it."""
    return [
        ("subnet", _prefix_bits(subnet)),
        ("within", _prefix_bits(subnet)),
        *(("subnet", each) for each in _supernet_prefix_bits(subnet)),
    ]


def _prefix_bits(subnet: IPv4Network) -> str:
    """The subnet's prefix as binary digits. All its addresses begin with them."""
    return f"{int(subnet.network_address):032b}"[: subnet.prefixlen]


def _supernet_prefix_bits(subnet: IPv4Network) -> list[str]:
    """The prefix, as binary digits, of each larger subnet that contains this one."""
    bits = _prefix_bits(subnet)
    return [bits[:length] for length in range(len(bits))]
