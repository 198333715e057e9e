"""Plans the bridges, tunnel devices, forwarding entries and neighbour entries of a host.

Pure: `desired` computes the state for a view, `changes` compares two states. A host sets up a network if the view lists
it (the node has a task on it) or if a container is still attached. The view always lists the ingress network, if there
is one. Devices learn no addresses from traffic. Instead, each remote endpoint has a forwarding entry (MAC to tunnel end) and a
neighbour entry (IP address to MAC).

A network with large services is different, because the host must answer endpoints that it does not know. Every address
that is not on this host has a neighbour entry, since MACs follow from addresses. The tunnel device learns the tunnel
ends from arriving packets. If an endpoint leaves the view, its entry stays as a learned one, so open connections continue.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache

from swarm import names
from swarm.mesh import TUNNELS, address_in
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.network.layout import bridge_name, mesh_mtu, tunnel_mtu
from agent.network.view import NetworkView, OverlayView

LEARNED = "learned"  # in place of a tunnel end: the MAC is behind the tunnel device, which learns where


@dataclass(frozen=True)
class Overlay:
    """The devices of one network."""

    network_id: str
    name: str
    vni: int
    subnet: str
    gateway: str  # CIDR of the bridge; empty if the network has no way out
    mac: str  # of the bridge
    mtu: int
    local: str  # source address of the tunnels; empty: the kernel chooses
    ingress: bool
    internal: bool
    port: int = names.VXLAN_PORT  # of the tunnels; the same for all networks of a swarm
    encrypted: bool = False  # its tunnels run through the mesh

    @property
    def bridge(self) -> str:
        return bridge_name(self.vni)


@dataclass(frozen=True)
class HostState:
    """The overlay devices of a host and their entries."""

    overlays: Mapping[int, Overlay] = field(default_factory=dict)  # by VNI
    forwards: Mapping[tuple[int, str], str] = field(default_factory=dict)  # (VNI, MAC) → tunnel end
    neighbours: Mapping[tuple[int, str], str] = field(default_factory=dict)  # (VNI, address) → MAC
    learning: frozenset[int] = frozenset()  # VNIs


@dataclass(frozen=True)
class HostChanges:
    removed_overlays: tuple[int, ...] = ()
    added_overlays: tuple[Overlay, ...] = ()
    changed_overlays: tuple[Overlay, ...] = ()
    removed_forwards: tuple[tuple[int, str], ...] = ()
    added_forwards: tuple[tuple[int, str, str], ...] = ()
    removed_neighbours: tuple[tuple[int, str], ...] = ()
    added_neighbours: tuple[tuple[int, str, str], ...] = ()
    released_forwards: tuple[tuple[int, str, str], ...] = ()  # become learned entries with their last tunnel end
    learning: tuple[tuple[int, bool], ...] = ()  # tunnel devices that begin or cease to learn

    def __bool__(self) -> bool:
        return self != HostChanges()


def overlay_of(view: NetworkView, overlay: OverlayView, underlay_mtu: int, *, local: bool) -> Overlay:
    """The devices of one network of the view. `local`: whether `view.tunnel_address` belongs to this host."""
    network = overlay.network
    prefix_length = _prefix_length(network.subnet)
    reaches_outside = bool(network.gateway) and not network.spec.internal
    source = view.tunnel_address if local and _is_ipv4(view.tunnel_address) else ""
    if network.encrypted:
        source, underlay_mtu = address_in(TUNNELS, view.node_number), mesh_mtu(view.mesh.path_mtu if view.mesh else 0)
    fitting = tunnel_mtu(underlay_mtu)
    return Overlay(
        network_id=network.id,
        name=network.spec.name,
        vni=network.vni,
        subnet=network.subnet,
        gateway=f"{network.gateway}/{prefix_length}" if reaches_outside else "",
        mac=names.bridge_mac(view.node_number),
        mtu=min(network.spec.mtu, fitting) if network.spec.mtu else fitting,
        local=source,
        ingress=network.spec.ingress,
        internal=network.spec.internal,
        port=network.tunnel_port or names.VXLAN_PORT,
        encrypted=network.encrypted,
    )


@lru_cache(maxsize=4096)  # called for every network at every change
def _prefix_length(subnet: str) -> int:
    return ipaddress.IPv4Network(subnet).prefixlen


@dataclass(frozen=True)
class Ends:
    """The remote addresses of the tunnels to the other nodes."""

    nodes: Mapping[str, str]  # by node id
    bridges: Mapping[str, str]  # by the MAC of the node's bridges

    @classmethod
    def of(cls, ends: Collection[tuple[dispatcher.NodePeer, str]]) -> Ends:
        bridges = {names.bridge_mac(peer.number): end for peer, end in ends if peer.number}
        return cls({peer.node_id: end for peer, end in ends}, bridges)


@dataclass(frozen=True)
class Tunnels:
    """What follows from the nodes of a view. There may be thousands, and most views have the same as the one before."""

    source: tuple[int, tuple[dispatcher.NodePeer, ...]] | None = None
    others: tuple[dispatcher.NodePeer, ...] = ()

    @classmethod
    def of(cls, view: NetworkView) -> Tunnels:
        return cls((view.node_number, view.peers), tuple(peer for peer in view.peers if peer.node_id != view.node_id))

    @cached_property
    def plain(self) -> Ends:
        ends = ((peer, peer.data_path_address or peer.address) for peer in self.others)
        return Ends.of([(peer, end) for peer, end in ends if _is_ipv4(end)])

    @cached_property
    def encrypted(self) -> Ends:
        return Ends.of([(peer, address_in(TUNNELS, peer.number)) for peer in self.others if peer.number])

    @cached_property
    def addresses(self) -> frozenset[str]:
        """All IPv4 addresses of the other nodes."""
        return frozenset(
            filter(_is_ipv4, (one for peer in self.others for one in (peer.address, peer.data_path_address)))
        )

    def fit(self, view: NetworkView) -> bool:
        return self.source == (view.node_number, view.peers)


def desired(view: NetworkView, overlays: Mapping[str, Overlay], tunnels: Tunnels | None = None) -> HostState:
    """Returns the state that the view requires. `overlays`: the networks that this host sets up, by id."""
    tunnels = tunnels or Tunnels.of(view)
    forwards: dict[tuple[int, str], str] = {}
    neighbours: dict[tuple[int, str], str] = {}
    learning = set()
    for seen in view.overlays:
        overlay = overlays.get(seen.network.id)
        if overlay is None:
            continue
        ends = tunnels.encrypted if overlay.encrypted else tunnels.plain
        if seen.large:
            learning.add(overlay.vni)
            all_forwards, all_neighbours = _whole_subnet(overlay.vni, overlay.subnet)
            forwards.update(all_forwards)
            neighbours.update(all_neighbours)
            for address in (
                seen.network.gateway,
                *(one.address for one in seen.endpoints if one.node_id == view.node_id),
            ):
                forwards.pop((overlay.vni, neighbours.pop((overlay.vni, address), "")), None)
        for endpoint in seen.endpoints:
            end = ends.nodes.get(endpoint.node_id)
            if end is None or not endpoint.address:
                continue
            mac = (endpoint.mac or names.endpoint_mac(endpoint.address)).lower()
            forwards[overlay.vni, mac] = end
            neighbours[overlay.vni, endpoint.address] = mac
        if overlay.ingress:
            # Replies from published ports go to the bridge of the node that the client connected to.
            forwards.update({(overlay.vni, mac): end for mac, end in ends.bridges.items()})
    return HostState({overlay.vni: overlay for overlay in overlays.values()}, forwards, neighbours, frozenset(learning))


@lru_cache(maxsize=32)
def _whole_subnet(vni: int, subnet: str) -> tuple[Mapping[tuple[int, str], str], Mapping[tuple[int, str], str]]:
    """The forwarding entries and neighbour entries of all addresses."""
    addresses = map(str, ipaddress.IPv4Network(subnet).hosts())
    neighbours = {(vni, address): names.endpoint_mac(address) for address in addresses}
    return {(vni, mac): LEARNED for mac in neighbours.values()}, neighbours


@lru_cache(maxsize=4096)
def _is_ipv4(address: str) -> bool:
    """Whether a tunnel can end at the address. A node with another kind of address must not break the others."""
    try:
        ipaddress.IPv4Address(address)
    except ValueError:
        return False
    return True


def changes(old: HostState, new: HostState) -> HostChanges:
    """Returns the steps from `old` to `new`.

    Removing a device also removes its entries. A changed tunnel device is replaced, so all its entries are added
    again.
    """
    if old == new:
        return HostChanges()
    removed = tuple(vni for vni in old.overlays if vni not in new.overlays)
    added = tuple(overlay for vni, overlay in new.overlays.items() if vni not in old.overlays)
    changed = tuple(
        overlay for vni, overlay in new.overlays.items() if vni in old.overlays and old.overlays[vni] != overlay
    )
    fresh = {overlay.vni for overlay in (*added, *changed)}
    gone = {*removed, *fresh}
    forwards = {key: end for key, end in new.forwards.items() if key[0] in fresh or old.forwards.get(key) != end}
    return HostChanges(
        removed_overlays=removed,
        added_overlays=added,
        changed_overlays=changed,
        removed_forwards=tuple(key for key in old.forwards if key not in new.forwards and key[0] not in gone),
        added_forwards=tuple((*key, end) for key, end in forwards.items()),
        released_forwards=tuple(
            (*key, old.forwards[key])
            for key, end in forwards.items()
            if end == LEARNED and _is_ipv4(old.forwards.get(key, ""))
        ),
        learning=tuple((vni, vni in new.learning) for vni in sorted((old.learning - gone) ^ new.learning)),
        removed_neighbours=tuple(key for key in old.neighbours if key not in new.neighbours and key[0] not in gone),
        added_neighbours=tuple(
            (*key, mac) for key, mac in new.neighbours.items() if key[0] in fresh or old.neighbours.get(key) != mac
        ),
    )
