"""Checks the requests that turn encryption on or off, and keeps the UDP ports of WireGuard free."""

from collections.abc import Iterable

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import WIREGUARD_PORTS, some_of
from swarm.network.mesh import asks_for_encryption
from swarm.v1.types_pb2 import ClusterSpec, NetworkSpec, Node

from orchestrator.core.queries.tunnels import has_ipv6_tunnel
from orchestrator.core.services.checks import published_wireguard_port
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name


def check_encryption_change(snapshot: Snapshot, before: ClusterSpec, after: ClusterSpec) -> None:
    """Raises FailedPrecondition if the change would cut nodes off, or if WireGuard's ports are in use."""
    if after.encryption.enabled and not before.encryption.enabled:
        _check_wireguard_ports_free(snapshot, "the swarm")
    is_turned_off = before.encryption.enabled and not after.encryption.enabled
    if is_turned_off and (names := _summarize_node_names(node for node in snapshot.nodes if node.behind_nat)):
        raise FailedPrecondition(
            f"encryption cannot be turned off, because nodes behind NAT need it ({names}); remove these nodes first"
        )
    if (
        is_turned_off
        and len(snapshot.nodes) > 1
        and (names := _summarize_node_names(filter(has_ipv6_tunnel, snapshot.nodes)))
    ):
        raise FailedPrecondition(
            f"encryption cannot be turned off, because overlay networks need it on nodes with IPv6 addresses ({names}); "
            "leave it on, or join these nodes again with IPv4 addresses"
        )


def check_network_can_be_encrypted(snapshot: Snapshot, spec: NetworkSpec) -> None:
    """Raises FailedPrecondition if a new network asks for encryption and the swarm cannot provide it."""
    if asks_for_encryption(spec):
        _check_wireguard_ports_free(snapshot, f'network "{spec.name}"')


def _check_wireguard_ports_free(snapshot: Snapshot, what: str) -> None:
    data_path_port = snapshot.cluster.spec.data_path_port if snapshot.cluster is not None else 0
    if data_path_port in WIREGUARD_PORTS:
        raise FailedPrecondition(
            f"{what} cannot be encrypted: encryption needs port {data_path_port}/udp, which is this swarm's data path "
            "port; create a swarm with another --data-path-port"
        )
    for service in snapshot.services:
        if not service.removing and (port := published_wireguard_port(service.spec.ports)):
            raise FailedPrecondition(
                f'{what} cannot be encrypted: encryption needs port {port}/udp, which service "{service.spec.name}" '
                "publishes; first change that service to publish another port"
            )


def _summarize_node_names(nodes: Iterable[Node]) -> str:
    return some_of(sorted(map(node_name, nodes)))
