"""Checks the settings of a cluster and of its nodes."""

import math

from swarm.basics.names import WIREGUARD_PORTS
from swarm.network.mesh import SHORTEST_KEY_ROTATION, SMALLEST_PATH_MTU
from swarm.rules.feature_levels import CLEANUP_LABEL, cleanup_begins_at
from swarm.specs.https.console import check_console_route
from swarm.specs.https.proxies import check_proxy_spec
from swarm.specs.https.routes import check_route
from swarm.specs.images.references import is_registry
from swarm.specs.networking.firewall import MAX_SOURCES, parse_source
from swarm.specs.syntax.checks import check_count, check_duration, check_labels, check_name, check_range, refuse
from swarm.v1 import types_pb2

from orchestrator.validation.acme import check_acme_spec
from orchestrator.validation.networks import LARGEST_MTU, LONGEST_PREFIX, parse_subnet

MAX_POOLS = 64
SMALLEST_HEARTBEAT, LARGEST_HEARTBEAT = 0.1, 60.0  # seconds
SHORTEST_VALIDITY = 3600.0  # seconds; certificates are renewed after half of their validity
SHORTEST_READ_BACK = 60.0  # seconds
MAX_HISTORY = 1000


def check_cluster_spec(spec: types_pb2.ClusterSpec) -> None:
    """Raises InvalidArgument for the first invalid field."""
    if spec.name:
        check_name("name", spec.name, dots=True)
    check_labels("labels", spec.labels)
    if spec.default_registry:
        _check_registry(spec.default_registry)
    _check_pools(spec)
    check_count("allow_from", len(spec.allow_from), MAX_SOURCES)
    for source in spec.allow_from:
        parse_source(source, "allow_from")
    check_proxy_spec(spec.proxy)
    check_acme_spec(spec.acme)
    if spec.proxy.dns_names and not spec.acme.dns_secret:
        raise refuse("proxy.dns_names", "they need a DNS provider; name its secret with --acme-dns-secret")
    if spec.HasField("console"):
        check_route("console", spec.console)
        check_console_route("console", spec.console)
    if spec.encryption.path_mtu:
        check_range("encryption.path_mtu", spec.encryption.path_mtu, SMALLEST_PATH_MTU, LARGEST_MTU)
    check_duration("encryption.key_rotation", spec.encryption.key_rotation, minimum=SHORTEST_KEY_ROTATION)
    if spec.data_path_port:
        check_range("data_path_port", spec.data_path_port, 1024, 49151)  # the registered ports
        if 30000 <= spec.data_path_port <= 32767:
            raise refuse("data_path_port", "services get their published ports from 30000 to 32767; choose another")
        if spec.encryption.enabled and spec.data_path_port in WIREGUARD_PORTS:
            raise refuse("data_path_port", f"encryption needs {spec.data_path_port}/udp; a swarm cannot have both")
    check_duration("heartbeat_period", spec.heartbeat_period, minimum=SMALLEST_HEARTBEAT, maximum=LARGEST_HEARTBEAT)
    check_range("task_history_limit", spec.task_history_limit, 0, MAX_HISTORY)
    check_duration("node_certificate_validity", spec.node_certificate_validity, minimum=SHORTEST_VALIDITY)
    check_duration("backup_read_back", spec.backup_read_back, minimum=SHORTEST_READ_BACK)


def check_cleanup_change(before: types_pb2.ClusterSpec, after: types_pb2.ClusterSpec) -> None:
    """Raises InvalidArgument if `CLEANUP_LABEL` gets a value that is no time."""
    value = after.labels.get(CLEANUP_LABEL)
    if value != before.labels.get(CLEANUP_LABEL) and math.isinf(cleanup_begins_at(types_pb2.Cluster(spec=after))):
        raise refuse(
            f"label {CLEANUP_LABEL}",
            f"{after.labels[CLEANUP_LABEL][:80]!r} is not an RFC 3339 time; write one like 2030-01-31T12:00:00Z",
        )


def _check_registry(registry: str) -> None:
    if registry.count(":") > 1 and "/" not in registry:
        raise refuse(
            "default_registry", f"nodes cannot pull from an IPv6 address like {registry!r}; give it a host name"
        )
    if not is_registry(registry):
        raise refuse("default_registry", f"{registry!r} is not a registry as HOST.DOMAIN or HOST:PORT")


def _check_pools(spec: types_pb2.ClusterSpec) -> None:
    check_count("address_pools", len(spec.address_pools), MAX_POOLS)
    pools = [parse_subnet("address_pools", pool) for pool in spec.address_pools]
    for number, pool in enumerate(pools):
        for other in pools[:number]:
            if pool.overlaps(other):
                raise refuse("address_pools", f"{pool} and {other} overlap")
        if spec.subnet_prefix_length and spec.subnet_prefix_length < pool.prefixlen:
            raise refuse("subnet_prefix_length", f"{spec.subnet_prefix_length} is larger than the pool {pool}")
    if spec.subnet_prefix_length:
        check_range("subnet_prefix_length", spec.subnet_prefix_length, 8, LONGEST_PREFIX)


def check_node_spec(spec: types_pb2.NodeSpec) -> None:
    """Raises InvalidArgument for the first invalid field."""
    if spec.name:
        check_name("name", spec.name, dots=True)
    check_labels("labels", spec.labels)
    if spec.desired_role not in (types_pb2.NODE_ROLE_WORKER, types_pb2.NODE_ROLE_MANAGER):
        raise refuse("desired_role", "say worker or manager")
    if spec.availability not in types_pb2.Availability.values():
        raise refuse("availability", "say active, pause or drain")
