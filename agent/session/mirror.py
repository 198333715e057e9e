"""The node's copy of what the managers assigned to it. Pure: no I/O.

A complete set replaces the mirror; a change updates it. Parts of one set (`more`) take effect together. The mirror
refuses a set whose (epoch, index) is lower than the highest seen. So a manager that lags behind, or was restored from
an old snapshot, cannot undo newer assignments. `revision` grows only if the data plane has something to change. So most
task updates do not touch the network.
"""

import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from itertools import groupby, islice
from typing import Any

from google.protobuf.message import Message
from swarm.basics.errors import SwarmError, Unavailable
from swarm.basics.packing import unpacked
from swarm.network.mesh import MESH_KEY
from swarm.rules.assignment_digests import MAX_SECTIONS, MAX_WANTED, digest, peer_section
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.network.incremental import ShardedDict
from agent.network.view import Confined, HostPort, NetworkView, OverlayView
from agent.session.old_assignments import joined

_KINDS: dict[str, dispatcher.AssignedKind.ValueType] = {
    "task": dispatcher.ASSIGNED_KIND_TASK,
    "revision": dispatcher.ASSIGNED_KIND_REVISION,
    "network": dispatcher.ASSIGNED_KIND_NETWORK,
    "endpoint": dispatcher.ASSIGNED_KIND_ENDPOINT,
    "service": dispatcher.ASSIGNED_KIND_SERVICE,
    "peer": dispatcher.ASSIGNED_KIND_PEER,
    "large_service": dispatcher.ASSIGNED_KIND_LARGE_SERVICE,
    "mesh": dispatcher.ASSIGNED_KIND_MESH,
    "other": dispatcher.ASSIGNED_KIND_OTHER,
}
_PROGRAMMED = frozenset({"network", "endpoint", "service", "peer", "large_service", "mesh"})
_FEW = 16  # endpoints; managers do not count a service of this size as large


class StaleAssignments(SwarmError):
    """The manager's assignments are older than what this node has seen."""


class NotOnNode(Unavailable):
    """An object or a network that a task needs has not reached this node in time."""


@dataclass(frozen=True)
class Self:
    """This node, as it appears in its network view."""

    node_id: str
    number: int
    address: str
    data_path_address: str = ""
    behind_nat: bool = False


class Mirror:
    """The assigned objects. The messages in it are shared, so never modify them."""

    def __init__(self) -> None:
        self.epoch = 0
        self.index = 0
        self.revision = 0  # grows when the data plane has something to change
        self.withdrawals = 0  # grows when a change stops an endpoint from serving
        self.tasks: dict[str, types.Task] = {}
        self.revisions: dict[str, types.ServiceRevision] = {}
        self.networks: dict[str, types.Network] = {}
        self.endpoints: dict[str, dispatcher.Endpoint] = {}
        self.services: dict[str, dispatcher.ServiceEndpoint] = {}
        self.peers = ShardedDict[str, dispatcher.NodePeer]()
        self.large: dict[str, dispatcher.LargeService] = {}
        self.meshes: dict[str, types.Mesh] = {}  # at most one
        self.others: dict[str, dispatcher.AssignedObject] = {}  # `find` returns the objects in it
        self._unpacked: dict[type, dict[str, tuple[dispatcher.AssignedObject, Message | None]]] = {}  # for `every`
        self._parts: list[dispatcher.Assignments] = []

    def receive(self, message: dispatcher.Assignments) -> list[dispatcher.Assignments] | None:
        """Takes one message. If it completes a set, applies the set and returns its parts; otherwise returns None.

        Raises StaleAssignments if the set is older than the newest one seen.
        """
        if (message.epoch, message.index) < (self.epoch, self.index):
            raise StaleAssignments(
                f"the manager's assignments ({message.epoch}, {message.index}) are older than those that this node has "
                f"({self.epoch}, {self.index})"
            )
        self._parts.append(message)
        if message.more:
            return None
        parts, self._parts = self._parts, []
        self._apply(parts)
        return parts

    def drop_parts(self) -> None:
        """Forgets an unfinished set because its session is over."""
        self._parts = []

    def _apply(self, parts: list[dispatcher.Assignments]) -> None:
        tables = self._tables()
        if parts[0].complete:
            before = {name: dict(table) for name, table in tables.items()}
            names = {name for part in parts for name in part.kept}
            kept = [(kind, key) for section, kind, key in self._shared() if section in names]
            packed = [
                dispatcher.Assignments.FromString(zlib.decompress(data)) for part in parts for data in part.packed
            ]
            for table in tables.values():
                table.clear()
            for kind, key in kept:
                tables[kind][key] = before[kind][key]
            self._merge([*packed, *parts], tables)
            has_other_rules = any(rules(self.tasks) != rules(before["task"]) for rules in (_host_ports, _confined))
            if has_other_rules or any(tables[name] != before[name] for name in _PROGRAMMED):
                self.revision += 1
        elif self._merge(parts, tables):
            self.revision += 1
        self.epoch, self.index = parts[-1].epoch, parts[-1].index

    def _merge(self, parts: Iterable[dispatcher.Assignments], tables: dict[str, MutableMapping[str, Any]]) -> bool:
        """Applies the changes to the tables. Returns whether the data plane has something to change."""
        programmed = False
        by_kind = {_KINDS[name]: (name, table) for name, table in tables.items()}
        for part in parts:
            for removal in part.removals:
                if removal.kind not in by_kind:
                    continue  # a newer manager knows this kind of object; we do not
                name, table = by_kind[removal.kind]
                gone = table.pop(removal.key, None)
                programmed |= gone is not None and (name in _PROGRAMMED or _has_host_rules(gone))
            for received in part.changes:
                change = joined(received)
                kind = change.WhichOneof("object")
                if kind is None:
                    continue  # a newer manager's kind of object
                message = change if kind == "other" else getattr(change, kind)
                key = key_of(kind, message)
                if key is None:
                    continue  # a newer manager's type of object
                before = tables[kind].get(key)
                if before == message:
                    continue
                tables[kind][key] = message
                if kind == "endpoint" and before is not None and before.serving and not change.endpoint.serving:
                    self.withdrawals += 1
                programmed |= kind in _PROGRAMMED or _has_host_rules(message) or _has_host_rules(before)
        return programmed

    def _tables(self) -> dict[str, MutableMapping[str, Any]]:
        """The tables by field name in `AssignedObject`."""
        return {
            "task": self.tasks,
            "revision": self.revisions,
            "network": self.networks,
            "endpoint": self.endpoints,
            "service": self.services,
            "peer": self.peers,
            "mesh": self.meshes,
            "large_service": self.large,
            "other": self.others,
        }

    def holdings(self) -> dispatcher.Holdings:
        """Shows a manager which sections it need not send again (`swarm.rules.assignment_digests`)."""
        tables = self._tables()
        sections: dict[str, list[bytes]] = {}
        for section, kind, key in self._shared():
            change = dispatcher.AssignedObject(**{kind: tables[kind][key]})
            sections.setdefault(section, []).append(dispatcher.Assignments(changes=[change]).SerializeToString())
        digests = {name: digest(sections[name]) for name in islice(sections, MAX_SECTIONS)}
        return dispatcher.Holdings(sections=digests, interest=dispatcher.Interest(services=self._whole()[:MAX_WANTED]))

    def _whole(self) -> list[str]:
        """The services that this node has all endpoints of, and that the next manager may count as large."""
        sizes = Counter(f"{endpoint.network_id}/{endpoint.service_id}" for endpoint in self.endpoints.values())
        return [
            key for key, size in sizes.most_common() if (self.large[key].whole if key in self.large else size > _FEW)
        ]

    def _shared(self) -> Iterator[tuple[str, str, str]]:
        """The section, table and key of each object that belongs to a section."""
        for key in self.peers:
            yield peer_section(key), "peer", key
        for key, service in self.services.items():
            yield service.network_id, "service", key
        for key, endpoint in self.endpoints.items():
            group = f"{endpoint.network_id}/{endpoint.service_id}"
            yield group if group in self.large else endpoint.network_id, "endpoint", key

    def copy(self) -> Mirror:
        """A copy that later changes do not affect, so another thread may read it."""
        copy = Mirror()
        copy.epoch, copy.index, copy.revision = self.epoch, self.index, self.revision
        for mine, its in zip(self._tables().values(), copy._tables().values(), strict=True):
            its.update(mine)
        return copy

    def find[MessageT: Message](self, type_: type[MessageT], id_: str) -> MessageT | None:
        """An object that a task of this node uses, for example `find(types.Secret, id)`. None if it has not arrived
        yet."""
        carrier = self.others.get(f"{type_.DESCRIPTOR.full_name}/{id_}")
        found = unpacked(carrier.other) if carrier is not None else None
        return found if isinstance(found, type_) else None

    def every[MessageT: Message](self, type_: type[MessageT]) -> list[MessageT]:
        """All objects of a type, for example `every(types.Volume)`. Callers share them, so never modify them."""
        prefix, known = f"{type_.DESCRIPTOR.full_name}/", self._unpacked.get(type_, {})
        found = self._unpacked[type_] = {
            key: known[key] if key in known and known[key][0] is carrier else (carrier, unpacked(carrier.other))
            for key, carrier in self.others.items()
            if key.startswith(prefix)
        }
        return [message for _, message in found.values() if isinstance(message, type_)]

    def spec_of(self, task: types.Task) -> types.ServiceSpec | None:
        """The spec of the task's service revision. None if the managers did not send the revision."""
        revision = self.revisions.get(task.revision_id)
        return revision.spec if revision is not None else None

    def complete_set(self) -> dispatcher.Assignments:
        """The whole mirror as one complete set."""
        whole = dispatcher.Assignments(epoch=self.epoch, index=self.index, complete=True)
        for name, table in self._tables().items():
            if name == "other":
                whole.changes.extend(table.values())
                continue
            for message in table.values():
                whole.changes.append(dispatcher.AssignedObject(**{name: message}))
        return whole

    def endpoints_for(self, me: Self) -> Mapping[str, dispatcher.Endpoint]:
        """The endpoints as this node sees them.

        An endpoint does not serve if this node cannot reach it, because one of the two nodes cannot encrypt."""
        numbers = set(self.meshes[MESH_KEY].cut_off) if self.meshes else set()
        if not numbers:
            return self.endpoints
        peers = filter(None, map(self.peers.get, {one.node_id for one in self.endpoints.values()}))
        nodes = {peer.node_id for peer in peers if peer.number in numbers or me.number in numbers}
        networks = {id_ for id_, network in self.networks.items() if network.encrypted}
        return {
            key: _not_serving(one) if one.node_id in nodes and one.network_id in networks else one
            for key, one in self.endpoints.items()
        }

    def network_view(self, me: Self) -> NetworkView:
        """All networks of this node, sorted, so that equal mirrors give equal views."""
        endpoints = _by_network(self.endpoints_for(me))
        services, large = _by_network(self.services), _by_network(self.large)
        peers = ShardedDict(self.peers)
        peers.pop(me.node_id, None)
        return NetworkView(
            index=self.index,
            node_id=me.node_id,
            node_number=me.number,
            address=me.address,
            peers=peers,
            overlays=tuple(
                OverlayView(self.networks[key], endpoints.get(key, ()), services.get(key, ()), large.get(key, ()))
                for key in sorted(self.networks)
            ),
            host_ports=tuple(_host_ports(self.tasks)),
            mesh=self.meshes.get(MESH_KEY),
            data_path_address=me.data_path_address,
            behind_nat=me.behind_nat,
            confined=tuple(_confined(self.tasks)),
        )


def _not_serving(endpoint: dispatcher.Endpoint) -> dispatcher.Endpoint:
    changed = dispatcher.Endpoint()
    changed.CopyFrom(endpoint)
    changed.serving = changed.starting = False
    return changed


def _by_network[MessageT: Message](table: Mapping[str, MessageT]) -> dict[str, tuple[MessageT, ...]]:
    groups = groupby(sorted(table), key=lambda key: key.partition("/")[0])
    return {network_id: tuple(map(table.__getitem__, keys)) for network_id, keys in groups}


def key_of(kind: str, message: object) -> str | None:
    """The key that identifies an object in removals. None if this version does not know the object's type."""
    if isinstance(message, dispatcher.AssignedObject):
        found: Any = unpacked(message.other)
        return None if found is None else f"{message.other.TypeName()}/{found.id}"
    if isinstance(message, dispatcher.Endpoint):
        return f"{message.network_id}/{message.task_id}"
    if isinstance(message, dispatcher.ServiceEndpoint | dispatcher.LargeService):
        return f"{message.network_id}/{message.service_id}"
    if isinstance(message, types.Mesh):
        return MESH_KEY
    if isinstance(message, dispatcher.NodePeer):
        return message.node_id
    if isinstance(message, types.Task | types.ServiceRevision | types.Network):
        return message.id
    raise TypeError(f"{kind} is not an assigned object")


def _has_host_rules(message: object) -> bool:
    return isinstance(message, types.Task) and (bool(message.host_ports) or message.team_limits.HasField("egress"))


def _host_ports(tasks: dict[str, types.Task]) -> list[HostPort]:
    """Host ports of the tasks that may serve now. A port is free for the next task as soon as its task should stop."""
    return [
        HostPort(task.id, port)
        for _, task in sorted(tasks.items())
        if task.desired_state <= types.TASK_STATE_RUNNING and task.status.state <= types.TASK_STATE_RUNNING
        for port in task.host_ports
    ]


def _confined(tasks: dict[str, types.Task]) -> list[Confined]:
    """The tasks that have egress rules. Leaves out those that have ended, because other tasks get their addresses."""
    return [
        Confined(
            task.id,
            task.service_id,
            tuple((each.network_id, each.address.partition("/")[0]) for each in task.attachments),
            task.team_limits.egress,
        )
        for _, task in sorted(tasks.items())
        if task.team_limits.HasField("egress") and task.status.state <= types.TASK_STATE_RUNNING
    ]
