"""Chooses the VNIs and subnets of networks, and addresses in these subnets.

A subnet is the first free one in the cluster's address pools. It never overlaps with another network, the address
of a node, or a network of a host. If possible, it also avoids the whole /16 around each such address and host network
(`site_of`). As a last resort, it may lie inside a very wide route of a host, such as a VPN's route to 10.0.0.0/8
(`is_summary`). The gateway is the first address of the subnet unless the user chose another one.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator

from swarm.basics.names import endpoint_mac
from swarm.network.mesh import asks_for_encryption
from swarm.network.subnets import DEFAULT_POOL, SPARE_POOL, Ranges, is_summary, site_of
from swarm.specs.networking.networks import RESERVED
from swarm.v1.types_pb2 import Cluster, Network, NetworkAttachment, NetworkSpec

from orchestrator.core.allocator.hosts import host_addresses_of, host_networks_of, parse_ipv4
from orchestrator.core.allocator.rotation import Rotation
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.tables import bare_address

DEFAULT_POOLS = (DEFAULT_POOL,)
DEFAULT_PREFIX_LENGTH = 20
FIRST_VNI, LAST_VNI = 4096, (1 << 24) - 1  # lower numbers are left for the users' own tunnels


def is_encrypted(cluster: Cluster | None, spec: NetworkSpec) -> bool:
    """Whether a network must be encrypted, by its own option or by the swarm's setting."""
    if cluster is None:
        return False
    return cluster.spec.encryption.enabled or asks_for_encryption(spec)


def needs_allocation(snapshot: Snapshot, network: Network) -> bool:
    """Whether the network lacks its VNI, subnet or gateway, or its encryption must be switched on or off."""
    is_complete = network.vni and network.subnet and network.gateway
    return not is_complete or network.encrypted != is_encrypted(snapshot.cluster, network.spec)


class NetworkAllocator:
    """Gives VNIs and subnets to networks during one run of the allocator, avoiding those that `networks` use already."""

    def __init__(self, snapshot: Snapshot, networks: Collection[Network], rotation: Rotation) -> None:
        self._snapshot, self._rotation = snapshot, rotation
        self._vnis = {each.vni for each in networks}
        self._used = Ranges(ipaddress.IPv4Network(each.subnet) for each in networks if each.subnet)
        self._free = self._free_subnets()

    def allocate(self, network: Network) -> Network | None:
        """A copy of `network` with VNI, subnet and gateway. None if the address pools are exhausted."""
        cluster, made = self._snapshot.cluster, copy_of(network)
        made.vni = (
            network.vni or self._rotation.advance_to_next_free("vni", FIRST_VNI, LAST_VNI, self._vnis.__contains__) or 0
        )
        made.tunnel_port = cluster.spec.data_path_port if cluster is not None else 0
        made.encrypted = is_encrypted(cluster, network.spec)
        if not network.subnet:
            asked = network.spec.subnet
            subnet = ipaddress.IPv4Network(asked, strict=False) if asked else next(self._free, None)
            if subnet is None:
                return None
            made.subnet = str(subnet)
            self._used.add(subnet)
        made.gateway = network.spec.gateway or str(ipaddress.IPv4Network(made.subnet).network_address + 1)
        self._vnis.add(made.vni)
        return made

    def _free_subnets(self) -> Iterator[ipaddress.IPv4Network]:
        """Yields subnets that no network uses at that moment, in the order of preference that the module's docstring gives."""
        nodes = self._snapshot.nodes
        hosts = [*map(ipaddress.IPv4Network, host_addresses_of(nodes)), *host_networks_of(nodes)]
        for avoided in map(Ranges, (map(site_of, hosts), hosts, (one for one in hosts if not is_summary(one)))):
            yield from (
                one
                for one in _candidate_subnets(self._snapshot)
                if not (self._used.overlap(one) or avoided.overlap(one))
            )


def _candidate_subnets(snapshot: Snapshot) -> Iterator[ipaddress.IPv4Network]:
    spec = snapshot.cluster.spec if snapshot.cluster is not None else None
    pools = (spec.address_pools if spec is not None else None) or (*DEFAULT_POOLS, SPARE_POOL)
    length = (spec.subnet_prefix_length if spec is not None else 0) or DEFAULT_PREFIX_LENGTH
    for text in pools:
        pool = ipaddress.IPv4Network(text, strict=False)
        yield from pool.subnets(new_prefix=max(length, pool.prefixlen))


class AddressPool:
    """Gives out the free addresses of one network during one run of the allocator."""

    def __init__(self, snapshot: Snapshot, network: Network, rotation: Rotation) -> None:
        self.network = network
        self._held = snapshot.tasks.addresses(network.id)
        self._rotation = rotation
        self._subnet = ipaddress.IPv4Network(network.subnet)
        self._range = ipaddress.IPv4Network(network.spec.ip_range or network.subnet)
        auxiliary = network.spec.aux_addresses.items()
        self._reserved = {address for name, address in auxiliary if name.startswith(RESERVED)}
        self._taken = {network.gateway, *(address for name, address in auxiliary if not name.startswith(RESERVED))}
        self._services = snapshot.services
        for node in snapshot.nodes.with_standalone_overlay_containers():
            given = (result.attachment for result in node.attachments)
            self._taken.update(bare_address(one.address) for one in given if one.network_id == network.id)
        self._full = False
        rotation.begin_after_newest_address(snapshot, network.id)

    def take_next_address(self) -> str | None:
        """Takes the next free address of the network's range, without prefix length. None if the range is full."""
        first = max(int(self._range.network_address), int(self._subnet.network_address) + 1)
        last = min(int(self._range.broadcast_address), int(self._subnet.broadcast_address) - 1)
        if self._full or len(self._held) >= last - first + 1:
            return None
        number = self._rotation.advance_to_next_free(self.network.id, first, last, self._is_taken)
        if number is None:
            self._full = True  # avoids searching the whole subnet again in this step
            return None
        address = _format_ipv4(number)
        self._taken.add(address)
        return address

    def take_requested_address(self, text: str) -> bool:
        """Takes a requested address. Returns whether it was free and is a usable address of the subnet."""
        number = int(parse_ipv4(text) or 0)
        first, last = int(self._subnet.network_address) + 1, int(self._subnet.broadcast_address) - 1
        if not first <= number <= last or self._is_taken(number):
            return False
        self._taken.add(_format_ipv4(number))
        return True

    def take_virtual_ip(self, text: str) -> bool:
        """Takes the address that a service requests as its virtual IP, even a reserved one. Returns whether it was free."""
        self._reserved.discard(text)
        is_free = self.take_requested_address(text)
        self._reserved.add(text)
        return is_free

    def release(self, address: str) -> None:
        """Frees an address that this run of the allocator took, or that a standalone container no longer requests."""
        self._taken.discard(address)
        self._full = False

    def _is_taken(self, number: int) -> bool:
        address = _format_ipv4(number)
        is_known = address in self._taken or address in self._held or address in self._reserved
        return is_known or self._services.is_virtual_ip(self.network.id, address)

    def build_attachment(self, address: str, aliases: Iterable[str]) -> NetworkAttachment:
        with_prefix = f"{address}/{self._subnet.prefixlen}"
        return NetworkAttachment(
            network_id=self.network.id, address=with_prefix, mac=endpoint_mac(address), aliases=aliases
        )


def _format_ipv4(number: int) -> str:
    """The same as `str(IPv4Address(number))`, but several times faster. Searching a crowded subnet needs many calls."""
    return f"{number >> 24}.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"


def needs_wireguard_mesh(snapshot: Snapshot) -> bool:
    """Whether the nodes need WireGuard tunnels, because the swarm or one of its networks is encrypted."""
    cluster = snapshot.cluster
    if cluster is not None and cluster.spec.encryption.enabled:
        return True
    return any(is_encrypted(cluster, network.spec) for network in snapshot.networks)
