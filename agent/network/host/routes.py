"""Reads which IPv4 networks this host has or routes to, and whether it is behind 1:1 NAT.

Behind 1:1 NAT, as at AWS and Google Cloud, the public address is on no interface. A node also calls itself at that address, and
the provider may not send such packets back. So a local route keeps them on the host. Unlike an address on an interface, the
route never changes the source of packets to other hosts.

The functions run on a thread in the host's namespace, and raise OSError.
"""

import contextlib
from ipaddress import IPv4Interface, IPv4Network, ip_address
from typing import NamedTuple

from swarm.network.subnets import SHORTEST_ROUTE, is_public

from agent.network.kernel import iproute, rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.layout import ROUTE_PROTOCOL


class HostNetwork(NamedTuple):
    subnet: IPv4Network
    interface: str  # empty for a route over several interfaces
    alias: str  # of the interface


def networks() -> list[HostNetwork]:
    """The subnets of all interfaces and the destinations in all routing tables, sorted."""
    with NetlinkSocket() as netlink:
        subnets = {(IPv4Interface(cidr).network, index) for index, cidr in rtnetlink.list_addresses(netlink)}
        subnets |= {(route.destination, route.index) for route in rtnetlink.list_routes(netlink) if route.is_unicast}
        links = {0: ("", "")}
        for index in {index for _, index in subnets if index}:
            with contextlib.suppress(OSError):  # it was just removed
                link = rtnetlink.get_link(netlink, index)
                links[index] = link.name, link.alias
    return sorted(
        HostNetwork(subnet, *links[index])
        for subnet, index in subnets
        if index in links and subnet.prefixlen >= SHORTEST_ROUTE and not (subnet.is_loopback or subnet.is_link_local)
    )


def address_behind(public: str) -> str:
    """The address of this host that 1:1 NAT would translate to `public`.

    Empty if the host has `public` itself, or if no router with a private network behind it leads there."""
    ip = ip_address(public)
    if ip.version != 4 or not is_public(ip):
        return ""
    with NetlinkSocket() as netlink:
        own = {cidr.partition("/")[0]: index for index, cidr in rtnetlink.list_addresses(netlink)}
        if public in own:
            return ""
        routes = [one for one in rtnetlink.list_routes(netlink) if one.in_main_table and ip in one.destination]
    route = max(routes, key=lambda one: one.destination.prefixlen, default=None)
    if route is None or not route.has_gateway:
        return ""
    source = route.source or next((address for address, index in own.items() if index == route.index), "")
    return source if source and not ip_address(source).is_global else ""


def keep_local(public: str) -> None:
    """Makes `public` the only address with our local route. If it is empty, none has it."""
    with NetlinkSocket() as netlink:
        routes = rtnetlink.list_routes(netlink)
    found = {str(one.destination[0]) for one in routes if one.protocol == ROUTE_PROTOCOL and not one.in_main_table}
    for address in found - {public}:
        iproute.change_local_route("del", address, ROUTE_PROTOCOL)
    if public and public not in found:
        iproute.change_local_route("replace", public, ROUTE_PROTOCOL)
