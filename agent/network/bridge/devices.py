"""Creates and removes the bridges of local networks, and finds the addresses that this host uses already.

The functions run on a thread in the host's namespace.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable

from swarm import names

from agent.network.bridge_plan import LocalBridge
from agent.network.host.devices import enable_ipv6, remove_links, set_where_present
from agent.network.host.forwarding import IPV6, Forwarding
from agent.network.kernel import rtnetlink
from agent.network.kernel.listeners import can_listen, find_programs
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.layout import local_bridge_name, local_network_alias
from agent.network.wiring import OpenPort


def provide(network: LocalBridge, forwarding: Forwarding) -> None:
    """Creates the bridge. Does nothing if it is there. Raises OSError."""
    bridge = network.bridge
    with NetlinkSocket() as netlink:
        present = next((link for link in rtnetlink.list_links(netlink) if link.name == bridge), None)
        if present is not None and present.up:
            return
        mac = names.endpoint_mac(network.host.partition("/")[0])
        netlink.execute(
            [
                rtnetlink.add_bridge(bridge, mac, network.mtu),
                rtnetlink.set_alias(bridge, local_network_alias(network.network_id)),
            ]
        )
        index = socket.if_nametoindex(bridge)
        if network.host6:
            enable_ipv6(bridge)
            netlink.execute([rtnetlink.add_address(index, network.host6, bridge)])
            if not network.internal:
                forwarding.enable(IPV6)
        else:
            set_where_present(f"net.ipv6.conf.{bridge}.disable_ipv6", "1")
        if network.gateway:
            # Lets clients on the host reach published ports at 127.0.0.1. local_rules blocks containers from using this.
            set_where_present(f"net.ipv4.conf.{bridge}.route_localnet", "1")
        netlink.execute(
            [
                rtnetlink.add_address(index, network.host, bridge),
                rtnetlink.set_link(index, f"start the bridge {bridge}", up=True),
            ]
        )


def remove(network_id: str) -> None:
    """Removes the bridge of a network. Does nothing if it is gone. Raises OSError."""
    try:
        index = socket.if_nametoindex(local_bridge_name(network_id))
    except OSError:
        return
    with NetlinkSocket() as netlink:
        remove_links(netlink, [index])


def port_users(ports: Iterable[OpenPort]) -> dict[OpenPort, str]:
    """Maps those of the ports on which no program could listen to the reason."""
    found: dict[OpenPort, str] = {}
    for port in ports:
        try:
            if not can_listen(port.protocol, port.number, port.address):
                program = find_programs({(port.protocol, port.number)}).get((port.protocol, port.number))
                found[port] = f"{program or 'another program'} uses it"
        except OSError as error:
            found[port] = f"this host cannot use the address: {error.strerror}"
    return found


def used_subnets() -> set[str]:
    """The subnets of this host's interfaces and routes, except the default route."""
    with NetlinkSocket() as netlink:
        return {cidr for _, cidr in rtnetlink.list_addresses(netlink)} | rtnetlink.list_routes(netlink)
