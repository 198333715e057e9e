"""The changes that one batch of store events makes to the assignments of all nodes. Pure.

A node's *assignments* are the objects that its agent must hold. Each agent's session picks the parts for its node.
`Fragments` maps each object's key to its serialized change. An *index* numbers the entries of the Raft log.
"""

from dataclasses import dataclass, field
from functools import cached_property

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.samples import SampleReader
from orchestrator.core.dispatcher.assignments.wire import Fragments


@dataclass
class AssignmentDiff:
    """How the assignments of all nodes changed between an earlier store index and `index`."""

    index: int
    networks: dict[str, Fragments] = field(default_factory=dict)  # network → its changes
    all_nodes: Fragments = field(default_factory=dict)  # changes of the ingress network, peers and the mesh
    nodes: dict[str, Fragments] = field(default_factory=dict)  # node → changes for this node only
    network_nodes: dict[str, set[str]] = field(default_factory=dict)  # changed network → its nodes
    readers: dict[SampleReader, Fragments] = field(default_factory=dict)  # what each session gets of large services
    sampled: bool = False  # a large service changed
    proxies: set[str] = field(default_factory=set)  # nodes whose routes or certificates change
    all_must_acknowledge: bool = False  # the mesh or the endpoint table of the ingress network changes
    replacing: set[str] = field(default_factory=set)  # nodes with an update of a task that replaces another
    joined: set[str] = field(default_factory=set)  # nodes that were added to a network
    begin_serving: dict[wire.Key, str] = field(default_factory=dict)  # known endpoints that now serve → service

    def affected_nodes(self) -> set[str] | None:
        """The nodes that receive changes. None means all nodes."""
        if self.all_nodes:
            return None
        return {*self.nodes, *self._network_changes_by_node, *(reader.node_id for reader in self.readers)}

    def nodes_that_must_acknowledge(self) -> set[str] | None:
        """The nodes whose endpoint table or proxy may change, and which must acknowledge `index`. None means all nodes.

        A node may hold just a sample of a large service's endpoints. Only the manager with its session knows that sample.
        If a change does not affect that sample, the manager with the session acknowledges on behalf of the node.
        """
        if self.all_must_acknowledge:
            return None
        return self.joined.union(self.proxies, *self.network_nodes.values())

    def changes_for_node(self, node_id: str, reader: SampleReader | None = None) -> Fragments:
        """The changes for `node_id`. Do not modify the result: sessions may share it."""
        parts = [self.all_nodes] if self.all_nodes else []
        parts += self._network_changes_by_node.get(node_id, ())
        own = self.nodes.get(node_id)
        if own:
            parts.append(own)
        if reader in self.readers:
            parts.append(self.readers[reader])
        if len(parts) == 1 and not self.all_nodes:
            return parts[0]
        peer = wire.peer_key(node_id)
        if len(parts) == 1 and peer not in parts[0]:
            return parts[0]
        merged: Fragments = {}
        for part in parts:
            merged.update(part)
        merged.pop(peer, None)
        return merged

    @cached_property
    def _network_changes_by_node(self) -> dict[str, list[Fragments]]:
        parts: dict[str, list[Fragments]] = {}
        for network_id, part in self.networks.items():
            for node_id in self.network_nodes[network_id]:
                parts.setdefault(node_id, []).append(part)
        return parts

    def may_be_delayed(self, changes: Fragments) -> bool:
        """Whether `changes` may be delayed: they only add backends to services whose other tasks are still starting."""
        return changes.keys() <= self.begin_serving.keys()
