"""Decides whether a host can join with the addresses that it has. Pure."""

from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types
from swarm.v1.enrolment_pb2 import JoinRequest

from orchestrator.core.allocator.hosts import network_containing
from orchestrator.core.identity.membership import (
    check_join_address_is_reachable,
    require_cluster,
    split_advertised_address,
    subnet_overlap_advice,
)
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name


def check_host_may_join(snapshot: Snapshot, request: JoinRequest, role: types.NodeRole.ValueType) -> None:
    """Raises FailedPrecondition or InvalidArgument if an address of the joining host is unreachable or causes a conflict.

    Also refuses a host behind NAT if it would be a manager, or if the swarm is not encrypted."""
    address = request.address
    if request.behind_nat:
        _check_may_join_behind_nat(snapshot, request.hostname, split_advertised_address(address)[0], role)
        return
    check_join_address_is_reachable(snapshot, request.hostname, address)
    if request.local_address:
        _check_no_ready_node_has_address(snapshot, request.hostname, split_advertised_address(address)[0])
        _check_address_outside_overlay_subnets(snapshot, request.hostname, request.local_address)
    if request.data_path_address:
        check_data_path_address(snapshot, request.hostname, request.data_path_address)


def check_data_path_address(snapshot: Snapshot, hostname: str, address: str) -> None:
    """Raises FailedPrecondition or InvalidArgument if other nodes could not send overlay traffic to this address."""
    check_join_address_is_reachable(snapshot, hostname, address, flag="--data-path-addr")
    if ":" in address and not require_cluster(snapshot).spec.encryption.enabled:
        raise FailedPrecondition(
            "--data-path-addr: only encrypted tunnels can use IPv6; give an IPv4 address, or run `swarmctl swarm update "
            "--encrypted` on a manager"
        )


def _check_may_join_behind_nat(snapshot: Snapshot, hostname: str, address: str, role: types.NodeRole.ValueType) -> None:
    if role == types.NODE_ROLE_MANAGER:
        raise FailedPrecondition(
            f'host "{hostname}" cannot be a manager behind NAT, because all nodes must reach managers; join with the '
            "token of `swarmctl swarm join-token worker`"
        )
    if not require_cluster(snapshot).spec.encryption.enabled:
        raise FailedPrecondition(
            f'host "{hostname}" can join from behind NAT only if the swarm is encrypted; run `swarmctl swarm update '
            "--encrypted` on a manager and repeat"
        )
    _check_address_outside_overlay_subnets(snapshot, hostname, address)


def _check_no_ready_node_has_address(snapshot: Snapshot, hostname: str, address: str) -> None:
    """Raises FailedPrecondition if a host behind 1:1 NAT advertises the address of another ready node.

    The host cannot notice that mistake itself, because its public address is on none of its interfaces."""
    for node in snapshot.nodes:
        is_other = node.status.state == types.NODE_STATE_READY and node.description.hostname != hostname
        if is_other and node.description.address == address:
            raise FailedPrecondition(
                f'host "{hostname}" advertises {address}, which node "{node_name(node)}" has; give --advertise-addr the '
                "host's own public address"
            )


def _check_address_outside_overlay_subnets(snapshot: Snapshot, hostname: str, address: str) -> None:
    if (network := network_containing(address, snapshot.networks)) is not None:
        raise FailedPrecondition(
            f'host "{hostname}" has the address {address}, which is inside {network.subnet or network.spec.subnet}, the '
            f'subnet of network "{network.spec.name}", so after joining, the host could no longer reach its router; '
            f"give the host's local network another address range, or {subnet_overlap_advice(network)}"
        )
