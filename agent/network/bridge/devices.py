"""Creates and removes the devices of bridge networks, and finds the ports that this host uses already.

The functions run on a thread in the host's namespace.
"""

import socket
from collections.abc import Iterable

from swarm.basics import names

from agent.network.host.devices import bridge_works, provide_bridge, remove_links
from agent.network.host.forwarding import IPV6, Forwarding
from agent.network.kernel.listeners import can_listen, find_programs
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.layout import standalone_bridge_name, standalone_network_alias
from agent.network.wiring import BridgeNetwork, OpenPort


def provide(network: BridgeNetwork, forwarding: Forwarding) -> None:
    """Creates the bridge. Does nothing if it is there. Raises OSError."""
    if bridge_works(network.bridge, network.host):
        return
    if network.host6 and not network.internal:
        forwarding.enable(IPV6)
    provide_bridge(
        network.bridge,
        alias=standalone_network_alias(network.network_id),
        mac=names.endpoint_mac(network.host.partition("/")[0]),
        mtu=network.mtu,
        cidr=network.host,
        cidr6=network.host6,
        localnet=bool(network.gateway),
    )


def remove(network_id: str) -> None:
    """Removes the bridge of a network. Does nothing if it is gone. Raises OSError."""
    try:
        index = socket.if_nametoindex(standalone_bridge_name(network_id))
    except OSError:
        return
    with NetlinkSocket() as netlink:
        remove_links(netlink, [index])


def port_users(ports: Iterable[OpenPort]) -> dict[OpenPort, str]:
    """Maps those of the ports on which no program could listen to the reason."""
    found: dict[OpenPort, str] = {}
    for port in ports:
        try:
            if not can_listen(port.protocol, port.number, port.ip):
                program = find_programs({(port.protocol, port.number)}).get((port.protocol, port.number))
                found[port] = f"{program or 'another program'} uses it"
        except OSError as error:
            found[port] = f"this host cannot use the address: {error.strerror}"
    return found
