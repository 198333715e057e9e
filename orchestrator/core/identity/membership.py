"""Creates and changes nodes for joins and role changes, and builds the first transaction of a cluster. Pure.

Node numbers come from `next_node_number` in the cluster object. The same transaction increments it and writes the node,
so no two nodes get the same number.
"""

import ipaddress
import random
from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.ids import IdSource
from swarm.basics.names import (
    AGENT_PORT,
    CLUSTER_PORT,
    DEFAULT_CLUSTER_NAME,
    DEFAULT_NETWORK,
    INGRESS_NETWORK,
)
from swarm.identity.tokens import new_secret
from swarm.network.addresses import join_address, split_address, with_default_port
from swarm.network.mesh import HOSTS, address_in, is_mesh_address
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2

from orchestrator.core.allocator import Rotation, step
from orchestrator.core.allocator.hosts import network_containing
from orchestrator.core.identity import unlock_key
from orchestrator.core.identity.authority import NODE_VALIDITY, RootAuthority
from orchestrator.core.identity.named_proxies import add_to_named_proxies, resolve_proxy_host_names
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.validation.clusters import check_cluster_spec

OVERLAY_DRIVER = "overlay"


def join_changes(
    snapshot: Snapshot,
    *,
    node_id: str,
    role: types_pb2.NodeRole.ValueType,
    hostname: str,
    address: str,
    availability: types_pb2.Availability.ValueType,
    data_path_address: str = "",
    behind_nat: bool = False,
) -> list[Change]:
    """The changes that add a new node. `address` is HOST or HOST:PORT, where PORT is a manager's cluster port."""
    cluster = copy_of(require_cluster(snapshot))
    number = cluster.next_node_number
    cluster.next_node_number = number + 1
    node = new_node(
        node_id=node_id, number=number, role=role, hostname=hostname, address=address, availability=availability
    )
    node.behind_nat, node.description.data_path_address = behind_nat, data_path_address
    use_mesh_address_if_behind_nat(node)
    add_to_named_proxies(cluster, snapshot, node)
    return [Update(cluster), Create(node)]


def use_mesh_address_if_behind_nat(node: types_pb2.Node) -> None:
    """Replaces the reported address of a node behind NAT with its address in the WireGuard mesh.

    So all calls to that node go through the mesh."""
    if node.behind_nat:
        node.description.address = address_in(HOSTS, node.number)
        node.description.ClearField("data_path_address")


def check_join_address_is_reachable(
    snapshot: Snapshot, hostname: str, address: str, *, flag: str = "--advertise-addr"
) -> None:
    """Checks that other hosts can reach a host that joins at `address` (HOST or HOST:PORT).

    Raises InvalidArgument for an address of the WireGuard mesh, and for a loopback address unless all managers use one.
    Raises FailedPrecondition if the address is in an overlay's subnet, because every host would route it to a local bridge.
    """
    host, _ = split_advertised_address(address)
    is_alone = all(_is_loopback(split_advertised_address(one)[0]) for one in manager_addresses(snapshot))
    if is_mesh_address(host) or (_is_loopback(host) and not is_alone):
        raise InvalidArgument(
            f'address: host "{hostname}" advertises {host}, at which no other host reaches it; name the address of one of its '
            f"interfaces with {flag}"
        )
    network = network_containing(host, snapshot.networks)
    if network is not None:
        subnet, name = network.subnet or network.spec.subnet, network.spec.name
        raise FailedPrecondition(
            f'host "{hostname}" has the address {host}, which is inside {subnet}, the subnet of network "{name}": it could not '
            f"be reached; join with an address of another network ({flag}), or {subnet_overlap_advice(network)}"
        )


def subnet_overlap_advice(network: types_pb2.Network) -> str:
    """The end of an error message, which says how to resolve an overlap of this network's subnet with a host's address."""
    if network.spec.ingress or network.spec.name in (INGRESS_NETWORK, DEFAULT_NETWORK):
        return "initialize the swarm with a --default-addr-pool that the hosts' addresses are not in"
    return f'remove network "{network.spec.name}" first'


def check_node_may_change_address(snapshot: Snapshot, node_id: str, address: str, source: str) -> None:
    """Checks that a node may change its address to `address`. `source` is the IP address from which it calls.

    A node may take an address that no other node has, or the one from which it calls. Otherwise it could claim another
    node's address and receive its traffic. Raises FailedPrecondition, and the errors of `check_join_address_is_reachable`.
    """
    node = snapshot.nodes.get(node_id)
    if node is None or node.behind_nat or address in ("", node.description.address):
        return
    check_join_address_is_reachable(snapshot, node.description.hostname, address)
    owner = next(
        (other for other in snapshot.nodes if other.description.address == address and other is not node), None
    )
    if owner is not None and address != source:
        raise FailedPrecondition(
            f'node {node_id} cannot move to {address}: node "{owner.description.hostname}" ({owner.id}) has that address, and '
            f"this call comes from {source}; correct --advertise-addr, or remove the other node if it is gone"
        )


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def new_node(
    *,
    node_id: str,
    number: int,
    role: types_pb2.NodeRole.ValueType,
    hostname: str,
    address: str,
    availability: types_pb2.Availability.ValueType,
) -> types_pb2.Node:
    """A node that has not connected yet. Its hostname is its name until a user changes it."""
    host, port = split_advertised_address(address)
    node = types_pb2.Node(
        id=node_id,
        number=number,
        role=role,
        spec=types_pb2.NodeSpec(desired_role=role, availability=availability or types_pb2.AVAILABILITY_ACTIVE),
        description=types_pb2.NodeDescription(hostname=hostname, address=host, agent_port=AGENT_PORT),
        status=types_pb2.NodeStatus(state=types_pb2.NODE_STATE_UNKNOWN, message="has not connected yet"),
    )
    if role == types_pb2.NODE_ROLE_MANAGER:
        node.manager.address = join_address(host, port)
    return node


def with_role(node: types_pb2.Node, role: types_pb2.NodeRole.ValueType) -> types_pb2.Node:
    """A copy of the node with this role. A manager gets a cluster address, and a worker loses its `manager` field."""
    changed = copy_of(node)
    changed.role = role
    if role != types_pb2.NODE_ROLE_MANAGER:
        changed.ClearField("manager")
    elif not changed.manager.address:
        changed.manager.address = join_address(node.description.address, CLUSTER_PORT)
    return changed


def manager_addresses(snapshot: Snapshot) -> list[str]:
    """HOST:PORT of every manager's cluster port, in the order in which they joined."""
    managers = sorted(
        (node for node in snapshot.nodes.managers() if node.manager.address), key=lambda node: node.number
    )
    return [node.manager.address for node in managers]


def validity_of_node_certificates(cluster: types_pb2.Cluster) -> float:
    """The validity of nodes' certificates in seconds."""
    if cluster.spec.HasField("node_certificate_validity"):
        return float(cluster.spec.node_certificate_validity.ToSeconds())
    return NODE_VALIDITY


def require_cluster(snapshot: Snapshot) -> types_pb2.Cluster:
    """The cluster object. Raises FailedPrecondition if the cluster's first transaction is not committed yet."""
    if snapshot.cluster is None:
        raise FailedPrecondition("the cluster is just being set up; repeat in a moment")
    return snapshot.cluster


def bootstrap_changes(
    spec: types_pb2.ClusterSpec,
    *,
    cluster_id: str,
    authority: RootAuthority,
    node_id: str,
    hostname: str,
    address: str,
    availability: types_pb2.Availability.ValueType,
    ids: IdSource,
    data_path_address: str = "",
    host_networks: Sequence[str] = (),
    rng: random.Random | None = None,
) -> list[Change]:
    """The first transaction: the cluster, its first manager (number 1), and the networks `ingress` and `default`.

    `address` is the node's advertised address: HOST or HOST:PORT (cluster port). Tests pass `rng` to get reproducible
    secrets. Raises InvalidArgument if `spec` is invalid or leaves no room for these networks.
    """
    check_cluster_spec(spec)
    cluster = types_pb2.Cluster(
        id=cluster_id,
        spec=spec,
        ca=authority.state(),
        join_secrets=types_pb2.JoinSecrets(worker=new_secret(rng), manager=new_secret(rng)),
        epoch=1,
        feature_level=SUPPORTED,
        next_node_number=2,
        lists_all_certificates=True,
    )
    unlock_key.update_unlock_key(cluster)
    if not cluster.spec.name:
        cluster.spec.name = DEFAULT_CLUSTER_NAME
    node = new_node(
        node_id=node_id,
        number=1,
        role=types_pb2.NODE_ROLE_MANAGER,
        hostname=hostname,
        address=address,
        availability=availability,
    )
    node.description.data_path_address = data_path_address
    node.description.host_networks.extend(host_networks)
    resolve_proxy_host_names(cluster, [node])
    ingress = types_pb2.NetworkSpec(name=INGRESS_NETWORK, driver=OVERLAY_DRIVER, ingress=True)
    default = types_pb2.NetworkSpec(name=DEFAULT_NETWORK, driver=OVERLAY_DRIVER, attachable=True)
    changes: list[Change] = [
        Create(cluster),
        Create(node),
        Create(types_pb2.Network(id=ids(), spec=ingress, encrypted=spec.encryption.enabled)),
        Create(types_pb2.Network(id=ids(), spec=default, encrypted=spec.encryption.enabled)),
    ]
    _check_default_networks_get_subnets(changes, node.description.address)
    return changes


def _check_default_networks_get_subnets(changes: list[Change], address: str) -> None:
    """Runs the allocator on the first transaction. Raises InvalidArgument if it finds no subnets for the networks."""
    begun = Snapshot().with_changes(changes)
    allocated = begun.with_changes(step(begun, (), 0.0, Rotation()).changes)
    if not all(network.subnet for network in allocated.networks):
        raise InvalidArgument(
            f'address_pools: there is no room for the subnets of the networks "{INGRESS_NETWORK}" and "{DEFAULT_NETWORK}" '
            f"beside this host's own address {address} and its networks; give a larger --default-addr-pool, one that the "
            "hosts' addresses are not in, or a longer --default-addr-pool-mask-length"
        )


def split_advertised_address(address: str) -> tuple[str, int]:
    """Converts HOST, HOST:PORT or [V6]:PORT to (HOST, cluster port). Raises InvalidArgument if it is empty or malformed."""
    if not address:
        raise InvalidArgument("address: the node advertises no address; give one with --advertise-addr")
    return split_address(with_default_port(address, CLUSTER_PORT))
