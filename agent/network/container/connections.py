"""Counts a container's TCP connections. Pure.

A stopping task waits for the connections that are in use. Other containers often keep idle ones in a pool and never
close them, so these do not count. A connection from a proxy or a published port counts while it is open. The proxies close
their idle ones, and a visitor's silent connection may be a WebSocket or a stream of events.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from ipaddress import ip_address, ip_interface

from agent.network.kernel.tcp_sockets import BUSY_STATES, LISTEN, TcpSocket
from agent.network.wiring import Interface

IDLE_AFTER = 10.0  # seconds


def in_use(sockets: Collection[TcpSocket], interfaces: Collection[Interface]) -> int:
    """Counts the connections that others opened, and that are not idle."""
    subnets = [ip_interface(one.cidr).network for one in interfaces if not one.ingress]
    gateways = {one.gateway for one in interfaces}  # the host's addresses

    def is_idle(one: TcpSocket) -> bool:
        if not one.has_answered or one.silent_for < IDLE_AFTER:
            return False
        return one.remote not in gateways and any(ip_address(one.remote) in subnet for subnet in subnets)

    return sum(not is_idle(one) for one in _inbound(sockets))


def _inbound(sockets: Collection[TcpSocket]) -> list[TcpSocket]:
    """The connections that others opened: their local port is one that the container listens on."""
    listening = {one.local_port for one in sockets if one.state == LISTEN}
    return [
        one
        for one in sockets
        if one.state in BUSY_STATES
        and one.local_port in listening
        and one.remote != one.local
        and not ip_address(one.remote).is_loopback
    ]


def called(sockets: Iterable[TcpSocket]) -> Counter[str]:
    """The number of open connections by the address that the container connected to, such as a virtual IP."""
    return Counter(one.remote for one in sockets if one.state in BUSY_STATES)
