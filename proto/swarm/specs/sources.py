"""The swarm's firewall settings. `--allow-from` names other machines that may reach the managers' ports."""

from __future__ import annotations

import ipaddress

from swarm.errors import InvalidArgument
from swarm.v1.types_pb2 import ClusterSpec, FirewallSettings

MAX_SOURCES = 1000


def parse_source(text: str, where: str) -> str:
    """An IPv4 address or subnet in the stored form, such as `192.0.2.7/32`. Raises InvalidArgument."""
    try:
        return str(ipaddress.IPv4Network(text.strip()))
    except ValueError:
        raise InvalidArgument(
            f"{where}: {text!r} is not an IPv4 address or subnet; write it like 192.0.2.7 or 192.0.2.0/24"
        ) from None


def firewall_settings(spec: ClusterSpec) -> FirewallSettings:
    """The part of the spec that nodes get."""
    return FirewallSettings(enabled=spec.firewall, allow_from=spec.allow_from, data_path_port=spec.data_path_port)
