"""The swarm's firewall settings. `--allow-from` names other machines that may reach the managers' ports."""

import contextlib
import ipaddress

from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import Cluster, FirewallSettings

MAX_SOURCES = 1000


def parse_source(text: str, where: str) -> str:
    """An IP address or subnet in the stored form, such as `192.0.2.7/32`. Raises InvalidArgument."""
    with contextlib.suppress(ValueError):
        if "%" not in text:  # a zone names an interface of one host
            return str(ipaddress.ip_network(text.strip()))
    raise InvalidArgument(
        f"{where}: {text!r} is not an IP address or subnet; write it like 192.0.2.7, 192.0.2.0/24 or 2001:db8::/32"
    )


def firewall_settings(cluster: Cluster) -> FirewallSettings:
    """The part of the cluster that nodes get."""
    spec = cluster.spec
    return FirewallSettings(
        enabled=spec.firewall,
        allow_from=spec.allow_from,
        data_path_port=spec.data_path_port,
        monitoring=cluster.HasField("monitoring"),
        vrrp=bool(spec.proxy.addresses),
    )
