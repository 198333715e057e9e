"""The swarm's settings for its proxies. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.specs.checks import check_count, in_field, refuse
from swarm.specs.constraints import parse_constraint
from swarm.specs.domains import MAX_SUBNETS, check_stored, parse_subnet
from swarm.specs.services import MAX_CONSTRAINTS, check_constraint
from swarm.v1.routes_pb2 import ProxySpec
from swarm.v1.types_pb2 import PORT_PROTOCOL_UDP, PUBLISH_MODE_HOST, Node, ServiceSpec

PROXY_PORTS = (80, 443)  # TCP
CHALLENGE_PATH = "/.well-known/acme-challenge"  # of HTTP-01; a slash and the token follow
INTERNAL_ISSUER = "internal"  # in a `SiteCertificate`: the internal CA
DEFAULT_CONSTRAINTS = ("node.role==manager",)


def is_proxy_node(proxy: ProxySpec, node: Node) -> bool:
    """Whether the constraints select the node, whatever its state and availability."""
    return all(parse_constraint(text).allows(node) for text in proxy.constraints or DEFAULT_CONSTRAINTS)


def publishes_proxy_port(spec: ServiceSpec, proxy: ProxySpec, nodes: Iterable[Node]) -> int:
    """A port of the proxy that the service publishes on a proxy node, or 0. In host mode, other nodes may publish it."""
    for port in spec.ports:
        if port.published_port in PROXY_PORTS and port.protocol != PORT_PROTOCOL_UDP:
            constraints = list(map(parse_constraint, spec.task.placement.constraints))
            places = (node for node in nodes if all(each.allows(node) for each in constraints))
            if port.mode != PUBLISH_MODE_HOST or any(is_proxy_node(proxy, node) for node in places):
                return port.published_port
    return 0


def check_proxy_spec(proxy: ProxySpec) -> None:
    """Raises InvalidArgument for the first invalid field."""
    check_count("proxy.constraints", len(proxy.constraints), MAX_CONSTRAINTS)
    for text in proxy.constraints:
        check_constraint("proxy.constraints", text)
    check_count("proxy.trusted", len(proxy.trusted), MAX_SUBNETS)
    for subnet in proxy.trusted:
        with in_field("proxy.trusted"):
            check_stored(subnet, parse_subnet(subnet))
    if proxy.proxy_protocol and not proxy.trusted:
        raise refuse(
            "proxy.proxy_protocol",
            "only trusted load balancers may send a PROXY header; name them with --proxy-trusted",
        )
