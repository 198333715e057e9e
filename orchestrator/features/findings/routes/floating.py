"""Reports floating IP addresses that no node holds, or that several nodes hold.

Problems of keepalived are reported under its node.
"""

from collections.abc import Iterator, Sequence

from swarm.basics.names import some_of
from swarm.specs.https.proxies import DEFAULT_CONSTRAINTS
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node

from orchestrator.core.queries.advice import format_node_names
from orchestrator.core.queries.floating import why_cannot_hold_floating_address
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.causes import caused_by, causes_if_all_parts_explained, causes_if_down
from orchestrator.features.findings.finding import CRITICAL, NOTE, WARNING, Kind, finding

UNHELD: Kind = "address-unheld"
DOUBLED: Kind = "address-doubled"
EXCLUDED: Kind = "address-excluded"


def floating_address_findings(snapshot: Snapshot) -> Iterator[Finding]:
    cluster = snapshot.cluster
    if cluster is None or not cluster.spec.proxy.addresses or is_on_standby(cluster):
        return
    addresses = cluster.spec.proxy.addresses
    if not services_with_routes(snapshot):
        problem = f"no node holds {some_of(addresses)}: proxies run only while the swarm has a route"
        advice = "give a service a domain: " + swarmctl("service update --domain-add DOMAIN SERVICE")
        yield finding("swarm", "", UNHELD, problem, advice, severity=WARNING if snapshot.services else NOTE)
        return
    proxies = proxy_nodes(snapshot)
    for node in sorted(proxies, key=node_name):
        if reason := why_cannot_hold_floating_address(node):
            implied = (
                () if cluster.spec.proxy.constraints else DEFAULT_CONSTRAINTS
            )  # the first constraint replaces them
            advice = "stop using that node as a proxy: " + swarmctl(
                "swarm update --proxy-constraint {}", [*implied, f"node.id!={node.id}"]
            )
            problem = f"cannot hold the floating address: {reason}"
            yield finding("node", node_name(node), EXCLUDED, problem, advice)
    by_holders: dict[tuple[str, ...], list[str]] = {}  # they move together, so they usually share one finding
    for address in addresses:
        node_ids = tuple(node.id for node in proxies if address in node.description.proxy_addresses)
        by_holders.setdefault(node_ids, []).append(address)
    for node_ids, held in by_holders.items():
        yield from _unheld_or_doubled_address_findings(
            snapshot, some_of(held), [node for node in proxies if node.id in node_ids]
        )


def _unheld_or_doubled_address_findings(
    snapshot: Snapshot, addresses: str, holders: Sequence[Node]
) -> Iterator[Finding]:
    """Reports floating addresses that several nodes hold, or none.

    `holders` are the nodes that last reported these addresses. They include nodes that are down, whose reports may be
    outdated."""
    alive = sorted(node_name(node) for node in holders if node.status.state != NODE_STATE_DOWN)
    if len(alive) > 1:
        problem = f"several nodes hold {addresses}: {some_of(alive)}"
        advice = (
            "let VRRP (IP protocol 112) pass between their advertised addresses. "
            "If the provider's firewall cannot allow VRRP, advertise addresses of a private network"
        )
        yield finding("swarm", "", DOUBLED, problem, advice, severity=CRITICAL)
    elif not holders:
        advice = "a node needs a healthy proxy and keepalived to hold it; see the problems of the proxy nodes"
        yield finding("swarm", "", UNHELD, f"no node holds {addresses}", advice, severity=CRITICAL)
    elif not alive:
        names = format_node_names(snapshot, (node.id for node in holders))
        problem = f"no node is known to hold {addresses}: {names} held it last, and is down"
        advice = f"bring back {names}; if only its swarmd is down, the host still serves requests"
        yield caused_by(
            causes_if_all_parts_explained(map(causes_if_down, holders)), finding("swarm", "", UNHELD, problem, advice)
        )
