"""The swarm's settings for its proxies. Pure."""

from collections.abc import Iterable
from ipaddress import ip_address

from swarm.basics.errors import InvalidArgument
from swarm.network.mesh import is_mesh_address
from swarm.network.subnets import is_public
from swarm.specs.networking.domains import MAX_SUBNETS, check_stored, parse_domain, parse_subnet
from swarm.specs.networking.ports import published_numbers
from swarm.specs.scheduling.constraints import MAX_CONSTRAINTS, Constraint, check_constraint, parse_constraint
from swarm.specs.syntax.checks import check_count, check_name, check_text, in_field, refuse
from swarm.v1.routes_pb2 import ProxySpec
from swarm.v1.types_pb2 import PORT_PROTOCOL_UDP, PUBLISH_MODE_HOST, Cluster, NamedNodes, Node, ServiceSpec

PROXY_PORTS = (80, 443)  # TCP
CHALLENGE_PATH = "/.well-known/acme-challenge"  # of HTTP-01; a slash and the token follow
INTERNAL_ISSUER = "internal"  # in a `SiteCertificate`: the internal CA
STAGING_DIRECTORY = "https://acme-staging-v02.api.letsencrypt.org/directory"
THROWAWAY_ENDING = ".invalid"  # the certificate of such a domain is removed with its route
ADDRESS_LABEL = "proxy.address"  # of a node: its addresses for DNS, with commas
DEFAULT_CONSTRAINTS = ("node.role==manager",)
MAX_ADDRESSES = 8  # floating ones
MAX_DNS_NAMES = 32
FORGEABLE = "a host can claim to meet {}, and then gets the keys of all sites"
HEALTH_PATH = "/.well-known/swarm/health"
HEALTH_CHECKER = "swarm-health"  # the User-Agent of our own requests for that path; they are not logged


def is_proxy_node(cluster: Cluster, node: Node) -> bool:
    """Whether the constraints select the node, whatever its state and availability."""
    return all(meets(cluster, text, node) for text in cluster.spec.proxy.constraints or DEFAULT_CONSTRAINTS)


def meets(cluster: Cluster, text: str, node: Node) -> bool:
    """Whether the node meets one constraint of the proxies. A node can leave by a new name, but it cannot enter."""
    constraint = parse_constraint(text)
    if (named := remembered(cluster, constraint)) is None:
        return constraint.allows(node)
    return node.id in named.node_ids if constraint.equal else node.id not in named.node_ids and constraint.allows(node)


def remembered(cluster: Cluster, constraint: Constraint) -> NamedNodes | None:
    """The nodes that the constraint's host name means. None for other keys."""
    return next((each for each in cluster.named_proxies if each.constraint == constraint.normalized), None)


def forgeable_constraints(cluster: Cluster) -> list[str]:
    """The constraints of the proxies that a node can meet by a false report."""
    parsed = {text: parse_constraint(text) for text in cluster.spec.proxy.constraints}
    return [text for text, each in parsed.items() if each.is_self_reported and remembered(cluster, each) is None]


def public_addresses(node: Node) -> list[str]:
    """The addresses at which visitors reach the node. Empty if none is known, or if the label has a mistake."""
    try:
        if ADDRESS_LABEL in node.spec.labels:
            return [
                str(ip_address(text.strip().replace("%", " "))) for text in node.spec.labels[ADDRESS_LABEL].split(",")
            ]
        is_usable = not node.behind_nat and is_public(ip_address(node.description.address))
    except ValueError:
        return []
    return [node.description.address] if is_usable else []


def publishes_proxy_port(spec: ServiceSpec, cluster: Cluster, nodes: Iterable[Node]) -> int:
    """A port of the proxy that the service publishes on a proxy node, or 0. In host mode, other nodes may publish it."""
    for port in spec.ports:
        number = next((each for each in PROXY_PORTS if each in published_numbers(port)), 0)
        if number and port.protocol != PORT_PROTOCOL_UDP:
            constraints = list(map(parse_constraint, spec.task.placement.constraints))
            places = (node for node in nodes if all(each.allows(node) for each in constraints))
            if port.mode != PUBLISH_MODE_HOST or any(is_proxy_node(cluster, node) for node in places):
                return number
    return 0


def parse_floating_address(text: str) -> str:
    """The stored form. Raises InvalidArgument."""
    try:
        address = ip_address(text.strip().replace("%", " "))  # Python accepts any text after a %
    except ValueError:
        raise InvalidArgument(
            f"{text[:80]!r} is not an IP address; write it as 192.0.2.7 or 2001:db8::7, without a prefix length"
        ) from None
    is_special = address.is_unspecified or address.is_loopback or address.is_link_local or address.is_multicast
    if is_special or address.is_reserved or is_mesh_address(str(address)):
        raise InvalidArgument(f"clients cannot reach {address}; choose a free address of the proxy nodes' network")
    return str(address)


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
    _check_floating_addresses(proxy)
    check_count("proxy.dns_names", len(proxy.dns_names), MAX_DNS_NAMES)
    for name in proxy.dns_names:
        with in_field("proxy.dns_names"):
            check_stored(name, parse_domain(name))


def _check_floating_addresses(proxy: ProxySpec) -> None:
    check_count("proxy.addresses", len(proxy.addresses), MAX_ADDRESSES)
    for address in proxy.addresses:
        with in_field("proxy.addresses"):
            check_stored(address, parse_floating_address(address))
    if len(set(proxy.addresses)) < len(proxy.addresses):
        raise refuse("proxy.addresses", "name each address once")
    check_text("proxy.address_command", proxy.address_command)
    if proxy.address_command and not proxy.addresses:
        raise refuse("proxy.address_command", "it needs a --proxy-address; --proxy-address-command '' removes it")
    if proxy.address_secret:
        check_name("proxy.address_secret", proxy.address_secret, dots=True)
        if not proxy.address_command:
            raise refuse(
                "proxy.address_secret", "it needs a --proxy-address-command; --proxy-address-secret '' removes it"
            )
