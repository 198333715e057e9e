"""Checks that the subnets of networks do not contain the addresses of hosts.

Every host routes the whole subnet of a network to the network's bridge. So a host whose own address is in this subnet would
become unreachable. These checks run when a user creates a network, when the allocator chooses a subnet, and when a host joins.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from swarm.v1.types_pb2 import Network, Node

# The hosts of one site usually share the first 16 bits of their addresses. DNS servers, gateways and future hosts are probably
# in the same range, so the allocator avoids it as long as there is room elsewhere.
SITE_PREFIX_LENGTH = 16


def ipv4(text: str) -> ipaddress.IPv4Address | None:
    """Parses an address. Returns None if `text` is no IPv4 address (overlay networks support only IPv4)."""
    try:
        return ipaddress.IPv4Address(text)
    except ValueError:
        return None


def addresses_of(nodes: Iterable[Node]) -> list[ipaddress.IPv4Address]:
    """The IPv4 addresses that the nodes have in their own networks."""
    texts = (
        text
        for description in (node.description for node in nodes)
        for text in (description.address, description.data_path_address, description.mesh.peer.local_address)
    )
    return [address for text in texts if text and (address := ipv4(text)) is not None]


def sites_of(hosts: Iterable[ipaddress.IPv4Address]) -> list[ipaddress.IPv4Network]:
    """The address ranges of the sites in which the hosts probably are."""
    return sorted({ipaddress.IPv4Network((host, SITE_PREFIX_LENGTH), strict=False) for host in hosts})


def node_within(subnet: ipaddress.IPv4Network, nodes: Iterable[Node]) -> tuple[Node, ipaddress.IPv4Address] | None:
    """The first node that joined with an address in `subnet`, and that address."""
    found = [(node, address) for node in nodes for address in addresses_of([node]) if address in subnet]
    return min(found, key=lambda pair: pair[0].number, default=None)


def network_around(host: str, networks: Iterable[Network]) -> Network | None:
    """The network whose allocated or requested subnet contains the host's address, or None."""
    address = ipv4(host)
    if address is None:
        return None
    for network in networks:
        subnet = network.subnet or network.spec.subnet
        if subnet and address in ipaddress.IPv4Network(subnet, strict=False):
            return network
    return None
