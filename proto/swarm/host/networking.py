"""Reads the host's own network settings, for the agent and for labs."""

import ipaddress
import socket
from contextlib import suppress


def name_servers_in(resolv_conf: str) -> list[str]:
    """The addresses of the `nameserver` lines. An IPv6 address may end with its zone, such as `%eth0`."""
    found = []
    for words in map(str.split, resolv_conf.splitlines()):
        if len(words) >= 2 and words[0] == "nameserver":
            with suppress(ValueError):
                ipaddress.ip_address(words[1].partition("%")[0])
                found.append(words[1])
    return found


def is_own_address(address: str) -> bool:
    """Whether this host has the IPv4 address."""
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((address.encode(), 53))  # sends nothing, but chooses the source address
        return bool(probe.getsockname()[0] == address)
    return False


def has_source_nat(ruleset: str) -> bool:
    """Whether the output of `nft list ruleset` has a rule that masquerades, so that some program needs IP forwarding."""
    return any(word in ruleset.lower() for word in ("masquerade", "snat to"))
