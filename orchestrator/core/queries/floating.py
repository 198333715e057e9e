"""Says which nodes may hold the floating addresses, and builds the settings with which they elect the holder. Pure.

A *floating address* is an IP address that moves to a healthy proxy node.
"""

from ipaddress import IPv4Address, ip_network

from swarm.specs.https.proxies import is_proxy_node
from swarm.v1.proxy_pb2 import Election
from swarm.v1.types_pb2 import Node

from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot

_LOOPBACK = IPv4Address("127.0.0.1")


def why_cannot_hold_floating_address(node: Node) -> str:
    """Why a proxy node cannot hold a floating address. Empty if it can.

    A node that is down stays a candidate, because perhaps only its swarmd has stopped."""
    return "it is behind NAT" if node.behind_nat else ""


def floating_address_election_settings(snapshot: Snapshot) -> Election | None:
    """The settings with which the proxy nodes elect the one that holds the floating addresses.

    None if there are no floating addresses. Also None in a swarm that was restored from a backup and not yet resumed,
    because the original swarm may still hold them."""
    cluster = snapshot.cluster
    if cluster is None or not cluster.spec.proxy.addresses or is_on_standby(cluster):
        return None
    proxy = cluster.spec.proxy
    candidates = (
        node for node in snapshot.nodes if is_proxy_node(cluster, node) and not why_cannot_hold_floating_address(node)
    )
    secret = snapshot.table(kinds.SECRET).by_name(proxy.address_secret)
    return Election(
        addresses=proxy.addresses,
        candidates=sorted({node.description.address for node in candidates}),
        command=proxy.address_command,
        secret=secret.spec.data if secret else b"",
        proxy_protocol=proxy.proxy_protocol and any(_LOOPBACK in ip_network(subnet) for subnet in proxy.trusted),
    )
