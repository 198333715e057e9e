"""Reads the IP addresses of this host's own interfaces, and waits for their changes."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from typing import NamedTuple

from agent.host.processes import readable
from agent.network.host.notifications import discard_unread, subscribe_to_addresses
from agent.network.kernel import rtnetlink
from agent.network.kernel.netlink import NetlinkSocket
from agent.network.layout import ours

SETTLING = 0.2  # seconds in which a program that configures an interface adds its other addresses and its routes


class HostAddress(NamedTuple):
    interface: str
    cidr: str
    is_leased: bool = False  # it has a lifetime, from DHCP or from a router's advertisement
    is_usable: bool = True  # other hosts can reach it, now and for some time

    @property
    def parsed(self) -> IPv4Interface | IPv6Interface:
        return ip_interface(self.cidr)

    @property
    def ip(self) -> str:
        return self.cidr.partition("/")[0]


class HostAddresses:
    """The methods raise OSError."""

    async def read(self) -> list[HostAddress]:
        """The host's addresses in the kernel's order, which has an interface's primary address first."""
        return await asyncio.to_thread(_read)

    async def interfaces(self) -> set[str]:
        """The names of those that can have an address. Ports of a bridge or a bond cannot."""
        return await asyncio.to_thread(_interfaces)

    @contextlib.contextmanager
    def changes(self) -> Iterator[Callable[[], Awaitable[None]]]:
        """Yields a function that waits until an address has changed since its last call."""
        with subscribe_to_addresses() as source:

            async def changed() -> None:
                await readable(source.fileno())
                await asyncio.sleep(SETTLING)
                discard_unread(source)

            yield changed


def _interfaces() -> set[str]:
    with NetlinkSocket() as netlink:
        return {link.name for link in rtnetlink.list_links(netlink) if not link.master}


def _read() -> list[HostAddress]:
    with NetlinkSocket() as netlink:
        found, names = rtnetlink.list_all_addresses(netlink), {}
        for index in {one.index for one in found}:
            with contextlib.suppress(OSError):  # it was just removed
                link = rtnetlink.get_link(netlink, index)
                names[index] = "" if ours(link.alias) else link.name
    return [
        HostAddress(names[one.index], one.cidr, one.is_leased, one.is_usable) for one in found if names.get(one.index)
    ]
