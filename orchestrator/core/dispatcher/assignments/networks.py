"""Keeps the services and endpoints of each network in serialized form. Pure.

The endpoints of one service on one network are a *group*. Every node on a network holds its services and its small
groups; these are the network's *common section*. Of a large group, a node may get only a few endpoints (`samples`).
A *fragment* is one serialized object, or its removal.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.sections import SharedSection
from orchestrator.core.dispatcher.assignments.wire import Fragments


class NetworkGroup:
    """The endpoints of one service on one network."""

    def __init__(self, network_id: str, service_id: str) -> None:
        self.network_id, self.service_id = network_id, service_id
        self.name = f"{network_id}/{service_id}"
        self.endpoints = SharedSection(self.name)
        self.on_node: dict[str, set[wire.Key]] = {}
        self.serving: dict[wire.Key, str] = {}  # endpoint → its node
        self.named: set[wire.Key] = set()  # endpoints whose hostname does not name their service
        self.size = 0  # number of endpoints that a large group has or will have; 0 for a small group

    @property
    def large(self) -> bool:
        return self.size > 0


@dataclass
class GroupChange:
    """How one batch of store events changed the endpoints of one service on one network."""

    was_large: bool
    was_empty: bool
    fragments: Fragments = field(default_factory=dict)
    nodes: dict[wire.Key, str] = field(default_factory=dict)  # of the changed and removed endpoints
    withdraws: bool = False  # an endpoint ceased to serve


class NetworkEndpoints:
    """The serialized services and endpoints of each network. `take_changes` ends a batch of changes."""

    def __init__(self) -> None:
        self._common_sections: dict[str, SharedSection] = {}  # by network
        self._groups: dict[tuple[str, str], NetworkGroup] = {}
        self._large: dict[str, dict[str, NetworkGroup]] = {}  # by network and service
        self._changes: dict[str, Fragments] = {}
        self._group_changes: dict[NetworkGroup, GroupChange] = {}

    def common_section(self, network_id: str) -> SharedSection:
        """The services and endpoints that every node on the network holds: all but the endpoints of large services."""
        return self._common_sections.get(network_id) or SharedSection(network_id)

    def large_groups(self, network_id: str) -> Collection[NetworkGroup]:
        return self._large.get(network_id, {}).values()

    def put_service(self, network_id: str, service_id: str, service: dispatcher.ServiceEndpoint | None) -> None:
        """Adds or replaces a service on a network. None removes the service."""
        fragment = wire.change_fragment(dispatcher.AssignedObject(service=service)) if service is not None else None
        self._put_into_common_section_and_queue(network_id, wire.service_key(network_id, service_id), fragment)

    def put_endpoint(self, endpoint: dispatcher.Endpoint, node_id: str, *, named: bool) -> None:
        """Adds or replaces an endpoint. `named` says that its hostname differs from its task's name."""
        network_id = endpoint.network_id
        key = wire.endpoint_key(network_id, endpoint.task_id)
        group, change = self._put_into_group(
            network_id, endpoint.service_id, key, node_id, wire.endpoint_fragment(endpoint)
        )
        group.on_node.setdefault(node_id, set()).add(key)
        if named:
            group.named.add(key)
        if endpoint.serving:
            group.serving[key] = node_id
        else:
            change.withdraws |= group.serving.pop(key, None) is not None

    def remove_endpoint(self, network_id: str, service_id: str, task_id: str, node_id: str) -> None:
        key = wire.endpoint_key(network_id, task_id)
        group, change = self._put_into_group(network_id, service_id, key, node_id, None)
        group.on_node.setdefault(node_id, set()).discard(key)
        if not group.on_node[node_id]:
            del group.on_node[node_id]
        group.named.discard(key)
        change.withdraws |= group.serving.pop(key, None) is not None

    def _put_into_group(
        self, network_id: str, service_id: str, key: wire.Key, node_id: str, fragment: bytes | None
    ) -> tuple[NetworkGroup, GroupChange]:
        group = self._groups.get((network_id, service_id))
        if group is None:
            group = self._groups[network_id, service_id] = NetworkGroup(network_id, service_id)
        change = self._group_changes.get(group)
        if change is None:
            change = self._group_changes[group] = GroupChange(group.large, not group.endpoints.fragments)
        sent = group.endpoints.put(key, fragment)
        if sent is not None:
            change.fragments[key], change.nodes[key] = sent, node_id
        return group, change

    def take_changes(
        self, large_size: Callable[[NetworkGroup], int]
    ) -> tuple[dict[str, Fragments], dict[NetworkGroup, GroupChange]]:
        """Ends the batch, and returns two sets of changes since the last call.

        The first has the changes that all nodes on a network get, by network. The second has the changes of the groups
        that are or were large. `large_size` returns the size of a large group, and 0 for a small one.
        """
        large = {}
        for group, change in self._group_changes.items():
            endpoints = group.endpoints.fragments
            if not endpoints:
                del self._groups[group.network_id, group.service_id]
            if not change.fragments:
                continue
            group.size = large_size(group) if endpoints else 0
            if group.large != change.was_large:
                self._reclassify_group(group, change)
            if group.large or change.was_large:
                large[group] = change
            else:
                for key in change.fragments:
                    self._put_into_common_section_and_queue(group.network_id, key, endpoints.get(key))
        changes, self._changes, self._group_changes = self._changes, {}, {}
        return changes, large

    def _reclassify_group(self, group: NetworkGroup, change: GroupChange) -> None:
        """Moves a group that became large out of its network's common section, or one that became small back in.

        `samples` sends the resulting changes to the nodes.
        """
        network_id, endpoints = group.network_id, group.endpoints.fragments
        for key in {**endpoints, **change.fragments}:
            self._put_into_common_section(network_id, key, None if group.large else endpoints.get(key))
        if group.large:
            self._large.setdefault(network_id, {})[group.service_id] = group
        else:
            del self._large[network_id][group.service_id]
            if not self._large[network_id]:
                del self._large[network_id]

    def _put_into_common_section_and_queue(self, network_id: str, key: wire.Key, fragment: bytes | None) -> None:
        change = self._put_into_common_section(network_id, key, fragment)
        if change is not None:
            self._changes.setdefault(network_id, {})[key] = change

    def _put_into_common_section(self, network_id: str, key: wire.Key, fragment: bytes | None) -> bytes | None:
        section = self._common_sections[network_id] = self.common_section(network_id)
        change = section.put(key, fragment)
        if not section.fragments:
            del self._common_sections[network_id]
        return change
