"""Plans the bridges, tunnel devices, forwarding entries and neighbour entries of a host.

Pure: `desired` computes the state for a view, `changes` compares two states. A host sets up a network if the view lists
it (the node has a task on it) or if a container is still attached. The view always lists the ingress network, if there
is one. Devices learn no addresses from traffic. Instead, each remote endpoint has a forwarding entry (MAC to tunnel end) and a
neighbour entry (IP address to MAC).

A network with large services is different, because the host must answer endpoints that it does not know. Every address
that is not on this host has a neighbour entry, since MACs follow from addresses. The tunnel device learns the tunnel
ends from arriving packets. If an endpoint leaves the view, its entry stays as a learned one, so open connections continue.

One gateway address per network. The bridge on every host has the same address. So a container needs only one interface per
network, and no extra one for the outside.
"""

import ipaddress
from collections import ChainMap
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from swarm.basics import names
from swarm.network.mesh import TUNNELS, address_in
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.network.incremental import Incremental, changed_keys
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
    # The forwarding entries of the other nodes' ingress bridges. A state that was read has them in `forwards`.
    bridges: Mapping[tuple[int, str], str] = field(default_factory=dict)

    @property
    def all_forwards(self) -> Mapping[tuple[int, str], str]:
        return ChainMap(self.bridges, self.forwards)  # type: ignore[arg-type]  # it is only read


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


class Tunnels:
    """What follows from the nodes of a view. Keep it for the next view, which has almost the same nodes."""

    def __init__(self) -> None:
        self.addresses = Incremental(_ipv4_addresses)  # as the elements of an nftables set
        self.bridges = Incremental(_bridge_forward)
        self._ends = {encrypted: Incremental(_tunnel_end) for encrypted in (False, True)}

    def ends(self, view: NetworkView, *, encrypted: bool) -> Mapping[str, str]:
        """The remote addresses of the tunnels, by node id."""
        return self._ends[encrypted](view.peers, encrypted)


def _ipv4_addresses(peer: dispatcher.NodePeer) -> dict[str, str]:
    return dict.fromkeys(filter(_is_ipv4, (peer.address, peer.data_path_address)), "")


def _tunnel_end(peer: dispatcher.NodePeer, encrypted: bool) -> dict[str, str]:
    if encrypted:
        return {peer.node_id: address_in(TUNNELS, peer.number)} if peer.number else {}
    end = peer.data_path_address or peer.address
    return {peer.node_id: end} if _is_ipv4(end) else {}


def _bridge_forward(peer: dispatcher.NodePeer, ingress: Overlay) -> dict[tuple[int, str], str]:
    ends = _tunnel_end(peer, ingress.encrypted).values()
    return {(ingress.vni, names.bridge_mac(peer.number)): end for end in ends if peer.number}


def desired(view: NetworkView, overlays: Mapping[str, Overlay], tunnels: Tunnels | None = None) -> HostState:
    """Returns the state that the view requires. `overlays`: the networks that this host sets up, by id."""
    tunnels = tunnels or Tunnels()
    forwards: dict[tuple[int, str], str] = {}
    neighbours: dict[tuple[int, str], str] = {}
    bridges: Mapping[tuple[int, str], str] = {}
    learning = set()
    for seen in view.overlays:
        overlay = overlays.get(seen.network.id)
        if overlay is None:
            continue
        ends = tunnels.ends(view, encrypted=overlay.encrypted)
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
            end = ends.get(endpoint.node_id)
            if end is None or not endpoint.address:
                continue
            mac = (endpoint.mac or names.endpoint_mac(endpoint.address)).lower()
            forwards[overlay.vni, mac] = end
            neighbours[overlay.vni, endpoint.address] = mac
        if overlay.ingress:
            # Replies from published ports go to the bridge of the node that the client connected to.
            bridges = tunnels.bridges(view.peers, overlay)
    by_vni = {overlay.vni: overlay for overlay in overlays.values()}
    return HostState(by_vni, forwards, neighbours, frozenset(learning), bridges)


@lru_cache(maxsize=32)
def _whole_subnet(vni: int, subnet: str) -> tuple[Mapping[tuple[int, str], str], Mapping[tuple[int, str], str]]:
    """The forwarding entries and neighbour entries of all addresses."""
    addresses = map(str, ipaddress.IPv4Network(subnet).hosts())
    neighbours = {(vni, address): names.endpoint_mac(address) for address in addresses}
    return {(vni, mac): LEARNED for mac in neighbours.values()}, neighbours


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
    before, after = old.all_forwards, new.all_forwards
    keys = [*changed_keys(old.forwards, new.forwards), *changed_keys(old.bridges, new.bridges)]
    keys += [key for key in after if key[0] in fresh] if fresh else ()
    forwards = {key: after[key] for key in keys if key in after and (key[0] in fresh or before.get(key) != after[key])}
    return HostChanges(
        removed_overlays=removed,
        added_overlays=added,
        changed_overlays=changed,
        removed_forwards=tuple(key for key in keys if key not in after and key[0] not in gone),
        added_forwards=tuple((*key, end) for key, end in forwards.items()),
        released_forwards=tuple(
            (*key, before[key])
            for key, end in forwards.items()
            if end == LEARNED and key in before and _is_ipv4(before[key])
        ),
        learning=tuple((vni, vni in new.learning) for vni in sorted((old.learning - gone) ^ new.learning)),
        removed_neighbours=tuple(key for key in old.neighbours if key not in new.neighbours and key[0] not in gone),
        added_neighbours=tuple(
            (*key, mac) for key, mac in new.neighbours.items() if key[0] in fresh or old.neighbours.get(key) != mac
        ),
    )
