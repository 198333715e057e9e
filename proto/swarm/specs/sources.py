"""Parses the addresses of `--allow-from`: other machines that may reach the managers' ports."""

from __future__ import annotations

import ipaddress

from swarm.errors import InvalidArgument

MAX_SOURCES = 1000


def parse_source(text: str, where: str) -> str:
    """An IPv4 address or subnet in the stored form, such as `192.0.2.7/32`. Raises InvalidArgument."""
    try:
        return str(ipaddress.IPv4Network(text.strip()))
    except ValueError:
        raise InvalidArgument(
            f"{where}: {text!r} is not an IPv4 address or subnet; write it like 192.0.2.7 or 192.0.2.0/24"
        ) from None
