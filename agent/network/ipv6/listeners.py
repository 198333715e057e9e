"""Computes the relay's listening addresses and their targets. Pure.

The relay connects to the host's own published port on IPv4, so balancing and draining stay in the kernel's tables. It uses a
loopback address that stands for the port's IPv6 address. A port that is bound to an IPv6 address is open on IPv4 only there.
If the tables are lost, the relay does not expose a process that listens on 127.0.0.1.

Containers see the host's own connections come from their gateway, and programs trust that private address. So the relay calls
from `OUTSIDE_SOURCE` for every client but the host itself, and the tables replace that source with `CLIENT_ADDRESS`.
"""

import zlib
from collections.abc import Iterable
from ipaddress import IPv4Address
from typing import NamedTuple

MODULE = "agent.network.ipv6.relay"
SOCKET = "ipv6.sock"  # in the run directory
MAX_MESSAGE = 16 << 20  # bytes
ANY, LOOPBACK = "::", "::1"
# RFC 7526 retired 192.88.99.0/24, so no real client has this address. The ranges for documentation, benchmarks and
# carrier-grade NAT would not do, because many programs count them as private.
CLIENT_ADDRESS = "192.88.99.6"
OUTSIDE_SOURCE = "127.88.99.6"
_STAND_INS, _STAND_IN_COUNT = IPv4Address("127.128.0.0"), (1 << 23) - 1  # without the broadcast address


class PortListener(NamedTuple):
    """A published port on one IPv6 address of the host, or on all."""

    protocol: str  # tcp, udp
    number: int
    address: str = ANY

    @property
    def target(self) -> tuple[str, int]:
        return ipv4_side(self.address), self.number


def ipv4_side(address: str) -> str:
    """The IPv4 address at which the kernel's tables open a port that is bound to `address`."""
    return str(_STAND_INS + zlib.crc32(address.encode()) % _STAND_IN_COUNT) if ":" in address else address


def source_for(client: str) -> str:
    """The address from which the relay calls for a client with this IPv6 address."""
    return "127.0.0.1" if client == LOOPBACK else OUTSIDE_SOURCE


def listeners(ports: Iterable[tuple[str, int, str]], *, on_all: bool) -> list[PortListener]:
    """The sockets that the relay needs for these ports.

    `ports`: protocol, number, and the bound address or "". `on_all`: whether those without an address are relayed."""
    return sorted(
        {
            PortListener(protocol, number, address or ANY)
            for protocol, number, address in ports
            if ":" in address or (on_all and not address)
        }
    )
