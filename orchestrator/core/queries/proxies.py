"""Says which nodes must run a proxy: the swarm's reverse proxy, which serves the domains of services."""

from swarm.specs.https.proxies import forgeable_constraints, is_proxy_node, meets
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, Cluster, Node

from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store.snapshot import Snapshot


def proxy_nodes(snapshot: Snapshot) -> list[Node]:
    """The nodes that must run a proxy, also those that are down."""
    if snapshot.cluster is None or not services_with_routes(snapshot):
        return []
    return [node for node in snapshot.nodes if is_proxy_node(snapshot.cluster, node)]


def may_run_proxy_at_address(snapshot: Snapshot, address: str) -> bool:
    """Whether a node with this address may run a proxy, and so serve the swarm's web console."""
    nodes = (node for node in snapshot.nodes if node.description.address == address)
    return snapshot.cluster is not None and any(is_proxy_node(snapshot.cluster, node) for node in nodes)


def could_worker_pose_as_proxy(snapshot: Snapshot, cluster: Cluster) -> bool:
    """Whether a worker could become a proxy by sending a false report about itself, for example a false host name."""
    forgeable = forgeable_constraints(cluster)
    others = [text for text in cluster.spec.proxy.constraints if text not in forgeable]
    workers = (node for node in snapshot.nodes if node.role != NODE_ROLE_MANAGER and not is_proxy_node(cluster, node))
    return bool(forgeable) and any(all(meets(cluster, text, node) for text in others) for node in workers)
