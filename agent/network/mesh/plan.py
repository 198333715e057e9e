"""Decides which peers a WireGuard device has. Pure.

A node has one device for each generation of keys that it holds. All devices have the same peers, with other keys.

Nodes behind NAT begin every session and keep it open. Two of them have each other's addresses on the relay's entry, until
`direct` finds that their own entries work. Those carry only probes before.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass, replace

from swarm.basics.names import WIREGUARD_PORTS
from swarm.network.addresses import join_address
from swarm.network.mesh import HOSTS, TUNNELS, address_in, port_of, slot_of
from swarm.v1.dispatcher_pb2 import NodePeer
from swarm.v1.types_pb2 import MeshPeer

from agent.network.incremental import Incremental
from agent.network.mesh.wireguard import KEY_BYTES, Device, WireGuardPeer
from agent.network.view import NetworkView

PROBES = ("242.0.0.0/8", "243.0.0.0/8")  # by slot; these addresses are never relayed
KEEPALIVE = 25  # seconds; routers forget a UDP flow after 30
SESSION_SECONDS = 180  # WireGuard uses a handshake for this long
MAX_SIGHTINGS = 400  # a node's description may have 64 KiB; further nodes behind NAT stay with the relay


@dataclass(frozen=True)
class Members:
    """The nodes of the mesh, as one of them sees it."""

    node_id: str
    number: int
    behind_nat: bool
    relay_id: str
    peers: Mapping[str, NodePeer]  # by id
    hidden: Mapping[str, NodePeer]  # those of them that are behind NAT

    def among(self, node_ids: Iterable[str]) -> Iterator[NodePeer]:
        return filter(None, map(self.peers.get, node_ids))

    def needs_relay(self, peer: NodePeer) -> bool:
        return self.behind_nat and peer.behind_nat

    def calls(self, peer: NodePeer) -> bool:
        """Whether this node begins a planned handshake with the peer. If both began at once, both would fail."""
        return not peer.behind_nat and (self.behind_nat or self.number < peer.number)


def with_keys(peers: Iterable[NodePeer], generation: int) -> Iterator[tuple[NodePeer, bytes]]:
    """The nodes that have a key of this generation, each with the key."""
    for peer in peers:
        for key in peer.mesh.keys:
            if key.generation == generation and len(key.public_key) == KEY_BYTES and peer.number:
                yield peer, key.public_key


def reachable_address(peer: NodePeer, *, from_behind_nat: bool) -> str:
    """The address at which this node reaches a peer that is not behind NAT.

    A data path is a private network, which a node behind NAT cannot reach."""
    return peer.address if from_behind_nat else peer.data_path_address or peer.address


def probe_address(generation: int, node_number: int) -> str:
    return address_in(PROBES[slot_of(generation)], node_number)


class Planner:
    """Plans the peers of the mesh's devices.

    Keep it for the next view: it plans again only the nodes that changed, and those behind NAT if this node is, too."""

    def __init__(self) -> None:
        self._behind_nat = Incremental(_if_behind_nat)
        self._usual = [Incremental(_usual_peer) for _ in WIREGUARD_PORTS]  # by slot

    def members(self, view: NetworkView) -> Members:
        relay_id = view.mesh.relay_id if view.mesh else ""
        hidden = self._behind_nat(view.peers)
        return Members(view.node_id, view.node_number, view.behind_nat, relay_id, view.peers, hidden)

    def peers_of(
        self,
        members: Members,
        generation: int,
        *,
        direct: Collection[str] = (),
        awaited: Collection[str] = (),
        overdue: bool = False,
    ) -> Mapping[bytes, WireGuardPeer]:
        """The peers of a generation's device, by key.

        `direct`: the nodes behind NAT that this one reaches without the relay. `awaited`: see `awaited_nodes`.
        `overdue`: this node begins the awaited handshakes, even if that is the peer's turn.
        """
        found = self._usual[slot_of(generation)](members.peers, generation, members.behind_nat)
        for peer, key in with_keys(members.among(awaited), generation):
            if overdue or members.calls(peer):
                # WireGuard begins a handshake when it gets a keepalive interval, and repeats it until it succeeds.
                found[key] = replace(found[key], keepalive=KEEPALIVE)
        if members.behind_nat:
            _relay(found, members, generation, direct)
        return found


def _if_behind_nat(peer: NodePeer) -> dict[str, NodePeer]:
    return {peer.node_id: peer} if peer.behind_nat else {}


def _usual_peer(peer: NodePeer, generation: int, from_behind_nat: bool) -> dict[bytes, WireGuardPeer]:
    address = reachable_address(peer, from_behind_nat=from_behind_nat)
    endpoint = "" if peer.behind_nat else _endpoint(address, port_of(generation))
    keepalive = KEEPALIVE if from_behind_nat else 0
    return {
        key: WireGuardPeer(key, _addresses(peer.number), endpoint, keepalive)
        for _, key in with_keys([peer], generation)
    }


def _relay(
    found: MutableMapping[bytes, WireGuardPeer], members: Members, generation: int, direct: Collection[str]
) -> None:
    """Gives the other nodes behind NAT their probe addresses, and moves their own to the relay unless they are `direct`."""
    outer = _outer_endpoints(members, generation)
    own_outer = outer.get(members.node_id, "")
    relayed: set[str] = set()
    for peer, key in with_keys(members.hidden.values(), generation):
        allowed = {probe_address(generation, peer.number)}
        (allowed if peer.node_id in direct else relayed).update(_addresses(peer.number))
        endpoint = _endpoint_behind_nat(peer, outer.get(peer.node_id, ""), own_outer, port_of(generation))
        found[key] = WireGuardPeer(key, frozenset(allowed), endpoint, KEEPALIVE)
    for _, key in with_keys(members.among([members.relay_id]), generation):
        found[key] = replace(found[key], allowed=found[key].allowed | relayed)


def awaited_nodes(members: Members, generation: int, old: Device, new: Device, now: float) -> frozenset[str]:
    """The nodes with which this one has a session on the `old` device, and none yet on that of `generation`.

    A rotation waits for them. So the new keys cause no delay, and a closed port stops the rotation instead of the traffic.
    """
    in_use = {
        peer.node_id
        for peer, key in with_keys(members.peers.values(), generation - 1)
        if now - old.handshakes.get(key, 0) < SESSION_SECONDS and not members.needs_relay(peer)
    }
    return frozenset(
        peer.node_id for peer, key in with_keys(members.among(in_use), generation) if not new.handshakes.get(key)
    )


def sightings(members: Members, devices: Mapping[int, Device]) -> list[MeshPeer.Sighting]:
    """The outer endpoints of the nodes behind NAT. `devices`: those of the relay, by generation."""
    return [
        MeshPeer.Sighting(node_id=peer.node_id, generation=generation, endpoint=device.peers[key].endpoint)
        for generation, device in sorted(devices.items())
        for peer, key in with_keys(members.among(sorted(members.hidden)), generation)
        if key in device.peers and device.peers[key].endpoint
    ][:MAX_SIGHTINGS]


def _outer_endpoints(members: Members, generation: int) -> dict[str, str]:
    relay = members.peers.get(members.relay_id, NodePeer())
    return {one.node_id: one.endpoint for one in relay.mesh.sightings if one.generation == generation}


def _endpoint_behind_nat(peer: NodePeer, outer: str, own_outer: str, port: int) -> str:
    """The endpoint at which to reach a peer behind NAT.

    Few routers pass packets from inside to their own outer address. So nodes behind the same one use their local ones."""
    host, _, outer_port = outer.rpartition(":")
    if host and host == own_outer.rpartition(":")[0]:
        return _endpoint(peer.mesh.local_address, port)
    return _endpoint(host.strip("[]"), int(outer_port)) if outer_port.isdecimal() else ""


def _endpoint(host: str, port: int) -> str:
    """HOST:PORT, or "" if this is no valid endpoint. What one node reports must not break the devices of the others."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return ""
    if "%" in host or not 0 < port < 1 << 16:
        return ""
    return join_address(str(address), port)


def _addresses(node_number: int) -> frozenset[str]:
    return frozenset(address_in(subnet, node_number) for subnet in (HOSTS, TUNNELS))
