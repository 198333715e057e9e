"""Checks that the subnets of overlay networks overlap neither the hosts' addresses nor the networks that the hosts can reach.

Every host routes the whole subnet of a network to the network's bridge. So a host whose own address is in this subnet would
become unreachable, and so would any other network that overlaps the subnet. These checks run when a user creates a network,
when the allocator chooses a subnet, and when a host joins.
"""

import ipaddress
from collections.abc import Iterable
from functools import lru_cache

from swarm.v1.types_pb2 import Network, Node


def parse_ipv4(text: str) -> ipaddress.IPv4Address | None:
    """Parses an address. Returns None if `text` is no IPv4 address (overlay networks support only IPv4)."""
    try:
        return ipaddress.IPv4Address(text)
    except ValueError:
        return None


def host_addresses_of(nodes: Iterable[Node]) -> list[ipaddress.IPv4Address]:
    """The IPv4 addresses of the nodes' own hosts, outside the overlay networks."""
    texts = (
        text
        for description in (node.description for node in nodes)
        for text in (description.address, description.data_path_address, description.mesh.peer.local_address)
    )
    return [address for text in texts if text and (address := parse_ipv4(text)) is not None]


def host_networks_of(nodes: Iterable[Node]) -> dict[ipaddress.IPv4Network, list[Node]]:
    """Maps each IPv4 network that a host is connected to, or has a route to, to the nodes that report that network."""
    found: dict[ipaddress.IPv4Network, list[Node]] = {}
    for node in nodes:
        for network in filter(None, map(_parse_network, node.description.host_networks)):
            found.setdefault(network, []).append(node)
    return found


@lru_cache(maxsize=4096)
def _parse_network(text: str) -> ipaddress.IPv4Network | None:
    try:
        return ipaddress.IPv4Network(text)
    except ValueError:
        return None


def oldest_node_in_subnet(
    subnet: ipaddress.IPv4Network, nodes: Iterable[Node]
) -> tuple[Node, ipaddress.IPv4Address] | None:
    """Of the nodes with a host address in `subnet`, the one that joined first, and that address."""
    found = [(node, address) for node in nodes for address in host_addresses_of([node]) if address in subnet]
    return min(found, key=lambda pair: pair[0].number, default=None)


def network_containing(host: str, networks: Iterable[Network]) -> Network | None:
    """The network whose allocated or requested subnet contains the host's address, or None."""
    address = parse_ipv4(host)
    if address is None:
        return None
    for network in networks:
        subnet = network.subnet or network.spec.subnet
        if subnet and address in ipaddress.IPv4Network(subnet, strict=False):
            return network
    return None
