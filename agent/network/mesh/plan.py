"""Decides which peers a WireGuard device has. Pure.

A node has one device for each generation of keys that it holds. All devices have the same peers, with other keys.

Nodes behind NAT begin every session and keep it open. Two of them have each other's addresses on the relay's entry, until
`direct` finds that their own entries work. Those carry only probes before.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

from swarm.addresses import join_address
from swarm.mesh import HOSTS, TUNNELS, address_in, port_of, slot_of
from swarm.v1.dispatcher_pb2 import NodePeer
from swarm.v1.types_pb2 import MeshPeer

from agent.network.mesh.wireguard import KEY_BYTES, Device, Peer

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
    peers: tuple[NodePeer, ...]

    def with_keys(self, generation: int) -> Iterator[tuple[NodePeer, bytes]]:
        """The other nodes that have a key of this generation, each with the key."""
        for peer in self.peers:
            for key in peer.mesh.keys:
                if key.generation == generation and len(key.public_key) == KEY_BYTES and peer.number:
                    yield peer, key.public_key

    def needs_relay(self, peer: NodePeer) -> bool:
        return self.behind_nat and peer.behind_nat

    def calls(self, peer: NodePeer) -> bool:
        """Whether this node begins a planned handshake with the peer. If both began at once, both would fail."""
        return not peer.behind_nat and (self.behind_nat or self.number < peer.number)

    def reachable_address(self, peer: NodePeer) -> str:
        """Of a peer that is not behind NAT. A data path is a private network, which a node behind NAT cannot reach."""
        return peer.address if self.behind_nat else peer.data_path_address or peer.address


def probe_address(generation: int, node_number: int) -> str:
    return address_in(PROBES[slot_of(generation)], node_number)


def peers_of(
    members: Members,
    generation: int,
    *,
    direct: Collection[str] = (),
    awaited: Collection[str] = (),
    overdue: bool = False,
) -> dict[bytes, Peer]:
    """The peers of a generation's device, by key.

    `direct`: the nodes behind NAT that this one reaches without the relay. `awaited`: see `awaited_nodes`.
    `overdue`: this node begins the awaited handshakes, even if that is the peer's turn.
    """
    port = port_of(generation)
    outer = _outer_endpoints(members, generation)
    found: dict[bytes, Peer] = {}
    relayed: set[str] = set()
    relay_key = None
    for peer, key in members.with_keys(generation):
        allowed = _addresses(peer.number)
        if members.needs_relay(peer):
            if peer.node_id not in direct:
                relayed, allowed = relayed | allowed, frozenset()
            allowed |= {probe_address(generation, peer.number)}
            endpoint = _endpoint_behind_nat(peer, outer.get(peer.node_id, ""), outer.get(members.node_id, ""), port)
        else:
            endpoint = "" if peer.behind_nat else _endpoint(members.reachable_address(peer), port)
        # WireGuard begins a handshake when it gets a keepalive interval, and repeats it until it succeeds.
        keeps_alive = members.behind_nat or (peer.node_id in awaited and (overdue or members.calls(peer)))
        found[key] = Peer(key, allowed, endpoint, KEEPALIVE if keeps_alive else 0)
        relay_key = key if peer.node_id == members.relay_id else relay_key
    if relay_key is not None:
        found[relay_key] = replace(found[relay_key], allowed=found[relay_key].allowed | relayed)
    return found


def awaited_nodes(members: Members, generation: int, old: Device, new: Device, now: float) -> frozenset[str]:
    """The nodes with which this one has a session on the `old` device, and none yet on that of `generation`.

    A rotation waits for them. So the new keys cause no delay, and a closed port stops the rotation instead of the traffic.
    """
    in_use = {
        peer.node_id
        for peer, key in members.with_keys(generation - 1)
        if now - old.handshakes.get(key, 0) < SESSION_SECONDS and not members.needs_relay(peer)
    }
    return frozenset(
        peer.node_id
        for peer, key in members.with_keys(generation)
        if peer.node_id in in_use and not new.handshakes.get(key)
    )


def sightings(members: Members, devices: Mapping[int, Device]) -> list[MeshPeer.Sighting]:
    """The outer endpoints of the nodes behind NAT. `devices`: those of the relay, by generation."""
    return [
        MeshPeer.Sighting(node_id=peer.node_id, generation=generation, endpoint=device.peers[key].endpoint)
        for generation, device in sorted(devices.items())
        for peer, key in members.with_keys(generation)
        if peer.behind_nat and key in device.peers and device.peers[key].endpoint
    ][:MAX_SIGHTINGS]


def _outer_endpoints(members: Members, generation: int) -> dict[str, str]:
    relay = next((peer for peer in members.peers if peer.node_id == members.relay_id), NodePeer())
    return {one.node_id: one.endpoint for one in relay.mesh.sightings if one.generation == generation}


def _endpoint_behind_nat(peer: NodePeer, outer: str, own_outer: str, port: int) -> str:
    """Few routers pass packets from inside to their own outer address. So nodes behind the same one use their local ones."""
    host, _, outer_port = outer.rpartition(":")
    if host and host == own_outer.rpartition(":")[0]:
        return _endpoint(peer.mesh.local_address, port)
    return _endpoint(host.strip("[]"), int(outer_port)) if outer_port.isdecimal() else ""


@lru_cache(maxsize=8192)  # each change of a node needs those of all nodes
def _endpoint(host: str, port: int) -> str:
    """Empty if this is no endpoint. What one node reports must not break the devices of the others."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return ""
    if "%" in host or not 0 < port < 1 << 16:
        return ""
    return join_address(str(address), port)


@lru_cache(maxsize=4096)
def _addresses(node_number: int) -> frozenset[str]:
    return frozenset(address_in(subnet, node_number) for subnet in (HOSTS, TUNNELS))
