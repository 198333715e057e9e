"""Decides which registries are asked without a proxy. Pure.

Lookups must go the same way as buildah's pulls. Go reads more into NO_PROXY than urllib does: subnets and wildcards. It also
never uses a proxy for loopback.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network


def goes_directly(host: str, environment: Mapping[str, str]) -> bool:
    """Whether `host`, a name or an address without a port, is one of the exceptions that urllib does not know."""
    entries = [
        entry.strip().lower() for entry in (environment.get("NO_PROXY") or environment.get("no_proxy", "")).split(",")
    ]
    if host == "localhost" or "*" in entries:
        return True
    try:
        address = ip_address(host)
    except ValueError:
        return any(entry.startswith("*.") and host.endswith(entry[1:]) for entry in entries)
    for entry in entries:
        with suppress(ValueError):
            if address in ip_network(entry, strict=False):
                return True
    return address.is_loopback
