"""Says which nodes must run a proxy."""

from __future__ import annotations

from swarm.specs.https.proxies import is_proxy_node
from swarm.v1.types_pb2 import Node

from orchestrator.core.queries.routes import all_routed
from orchestrator.core.store.snapshot import Snapshot


def proxy_nodes(snapshot: Snapshot) -> list[Node]:
    """The nodes that must run a proxy, also those that are down."""
    if snapshot.cluster is None or not all_routed(snapshot):
        return []
    return [node for node in snapshot.nodes if is_proxy_node(snapshot.cluster, node)]
