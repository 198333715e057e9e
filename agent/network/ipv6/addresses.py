"""Reads the IPv6 addresses and routes of the calling thread's namespace. A kernel without IPv6 has none."""

from ipaddress import IPv6Address, IPv6Interface
from pathlib import Path

from agent.host.disk import text_or_empty

_TABLES = Path("/proc/thread-self/net")
_GLOBAL_SCOPE = "00"  # also of private addresses
_UNSTABLE = 0x01 | 0x08 | 0x20  # linux/if_addr.h: temporary, duplicate, deprecated


def stable_addresses(tables: Path = _TABLES) -> list[tuple[str, str]]:
    """The lasting addresses at which other hosts may reach this one, each with its interface. Public ones come first."""
    rows = map(str.split, text_or_empty(tables / "if_inet6").splitlines())
    found = [
        (IPv6Address(int(digits, 16)), interface)
        for digits, _, _, scope, flags, interface in rows
        if scope == _GLOBAL_SCOPE and not int(flags, 16) & _UNSTABLE
    ]
    return [(str(address), name) for address, name in sorted(found, key=lambda one: (not one[0].is_global, one))]


def all_addresses(tables: Path = _TABLES) -> list[tuple[str, IPv6Interface]]:
    """All IPv6 addresses of the host, each after the name of its interface."""
    rows = map(str.split, text_or_empty(tables / "if_inet6").splitlines())
    return [(name, IPv6Interface((int(digits, 16), int(length, 16)))) for digits, _, length, _, _, name in rows]


def default_routes(tables: Path = _TABLES) -> list[tuple[int, str]]:
    """The metric and the interface of each default route. The kernel lists those that only refuse packets with `lo`."""
    rows = map(str.split, text_or_empty(tables / "ipv6_route").splitlines())
    return [(int(row[5], 16), row[9]) for row in rows if row[1] == "00" and row[9:] not in ([], ["lo"])]
