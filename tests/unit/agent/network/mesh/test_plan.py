"""Which peers a WireGuard device has, and what a rotation waits for."""

import random

import pytest
from swarm.v1.dispatcher_pb2 import NodePeer
from swarm.v1.types_pb2 import Mesh, MeshPeer

from agent.network.mesh import path_mtu
from agent.network.mesh.plan import KEEPALIVE, Members, Planner, awaited_nodes, sightings
from agent.network.mesh.userspace import parse_device
from agent.network.mesh.wireguard import Device, WireGuardPeer
from agent.network.view import NetworkView

NOW = 1_000_000.0


def key(number: int, generation: int = 2) -> bytes:
    return f"{number}/{generation}".encode().ljust(32)


def node(number: int, *, behind_nat: bool = False, seen: dict[int, str] | None = None, **more) -> NodePeer:
    """It has keys of the generations 2 and 3."""
    mesh = MeshPeer(
        keys=[MeshPeer.Key(generation=each, public_key=key(number, each)) for each in (2, 3)],
        local_address=f"192.168.1.{number}" if behind_nat else "",
        sightings=[MeshPeer.Sighting(node_id=f"n{n}", generation=2, endpoint=at) for n, at in (seen or {}).items()],
    )
    fields = {"address": f"192.0.2.{number % 250}"} | more
    return NodePeer(node_id=f"n{number}", number=number, behind_nat=behind_nat, mesh=mesh, **fields)


def members(*peers: NodePeer, number: int = 5, behind_nat: bool = False) -> Members:
    """n1 is the relay."""
    by_id, mesh = {peer.node_id: peer for peer in peers}, Mesh(relay_id="n1")
    return Planner().members(NetworkView(1, f"n{number}", number, "", by_id, (), mesh=mesh, behind_nat=behind_nat))


def peers_of(swarm: Members, generation: int, **more) -> dict[bytes, WireGuardPeer]:
    return dict(sorted(Planner().peers_of(swarm, generation, **more).items()))


def addresses(*numbers: int) -> frozenset[str]:
    return frozenset(f"{first}.0.0.{number}" for number in numbers for first in (240, 241))


def device(handshakes: dict[bytes, float]) -> Device:
    return Device(b"", 0, {}, handshakes)


def test_reachable_nodes_are_idle_and_each_generation_has_its_port() -> None:
    swarm = members(
        node(1), node(2, address="2001:DB8::2"), node(3, data_path_address="10.9.0.3"), node(4, behind_nat=True)
    )
    assert list(peers_of(swarm, 2).values()) == [
        WireGuardPeer(key(1), addresses(1), "192.0.2.1:7947"),
        WireGuardPeer(key(2), addresses(2), "[2001:db8::2]:7947"),
        WireGuardPeer(key(3), addresses(3), "10.9.0.3:7947"),
        WireGuardPeer(key(4), addresses(4)),
    ]
    assert peers_of(swarm, 3)[key(1, 3)].endpoint == "192.0.2.1:7948"
    assert peers_of(swarm, 4) == {}


def test_a_join_changes_one_of_3000_peers() -> None:
    others = [node(number) for number in range(6, 3006)]
    before, after = peers_of(members(*others), 2), peers_of(members(*others, node(3006)), 2)
    assert [each for each in after if after[each] != before.get(each)] == [key(3006)]
    assert not any(peer.keepalive for peer in after.values())
    assert len(path_mtu.targets(members(*others))) == path_mtu.TARGETS


@pytest.mark.parametrize("seed", range(10))
def test_a_plan_does_not_depend_on_the_plans_before_it(seed: int) -> None:
    rng, planner, peers = random.Random(seed), Planner(), {}
    for step in range(60):
        number = rng.randrange(1, 12)
        peers[number] = node(
            number, behind_nat=number > 1 and rng.random() < 0.5, address=f"192.0.2.{rng.randrange(3)}"
        )
        peers.pop(rng.randrange(1, 24), None)
        swarm, generation = members(*peers.values(), number=20, behind_nat=seed % 2 == 0), rng.choice((2, 3, 3, 4))
        some = {name: {f"n{rng.randrange(12)}"} for name in ("direct", "awaited")} | {"overdue": step % 2 == 0}
        assert planner.peers_of(swarm, generation, **some) == peers_of(swarm, generation, **some)


def test_nodes_behind_nat_use_the_relay_until_the_direct_path_works() -> None:
    relay = node(1, seen={4: "198.51.100.4:61000", 5: "198.51.100.5:7947"}, data_path_address="10.9.0.1")
    swarm = members(relay, node(4, behind_nat=True), behind_nat=True)
    probes = frozenset({"242.0.0.4"})
    assert list(peers_of(swarm, 2).values()) == [
        WireGuardPeer(key(1), addresses(1, 4), "192.0.2.1:7947", KEEPALIVE),
        WireGuardPeer(key(4), probes, "198.51.100.4:61000", KEEPALIVE),
    ]
    assert [peer.allowed for peer in peers_of(swarm, 2, direct={"n4"}).values()] == [
        addresses(1),
        addresses(4) | probes,
    ]
    assert peers_of(swarm, 3)[key(4, 3)].endpoint == ""  # that port has another mapping in the router


def test_nodes_behind_one_router_use_their_local_addresses() -> None:
    relay = node(1, seen={4: "198.51.100.4:61000", 5: "198.51.100.4:7947"})
    swarm = members(relay, node(4, behind_nat=True), behind_nat=True)
    assert peers_of(swarm, 2)[key(4)].endpoint == "192.168.1.4:7947"


@pytest.mark.parametrize(
    "seen", ["", "x", ":1", "198.51.100.4:0", "198.51.100.4:99999", "[fe80::1%a\nb]:1", "a\nb=c:1"]
)
def test_what_is_no_endpoint_or_key_is_left_out(seen: str) -> None:
    broken = node(3)
    broken.mesh.keys[0].public_key = b"short"
    swarm = members(node(1, seen={4: seen}), broken, node(4, behind_nat=True), behind_nat=True)
    assert {each: peer.endpoint for each, peer in peers_of(swarm, 2).items()} == {key(1): "192.0.2.1:7947", key(4): ""}


def test_a_rotation_waits_for_new_sessions_with_the_nodes_in_use() -> None:
    down = node(9)
    del down.mesh.keys[1]
    swarm = members(node(1), node(6), node(7), node(8), down)
    old = device({key(1): NOW - 5, key(6): NOW - 170, key(7): NOW - 5, key(8): NOW - 190, key(9): NOW})
    awaited = awaited_nodes(swarm, 3, old, device({key(7, 3): NOW, key(6, 3): 0}), NOW)
    assert awaited == {"n1", "n6"}
    # The node with the lower number begins.
    assert [each for each, peer in peers_of(swarm, 3, awaited=awaited).items() if peer.keepalive] == [key(6, 3)]
    late = peers_of(swarm, 3, awaited=awaited, overdue=True)
    assert [each for each, peer in late.items() if peer.keepalive] == [key(1, 3), key(6, 3)]


def test_a_rotation_does_not_wait_for_a_direct_path() -> None:
    swarm = members(node(1), node(4, behind_nat=True), behind_nat=True)
    assert awaited_nodes(swarm, 3, device({key(1): NOW, key(4): NOW}), device({}), NOW) == {"n1"}


def test_the_relay_reports_only_nodes_behind_nat_that_it_has_seen() -> None:
    swarm = members(node(2), node(3, behind_nat=True), node(4, behind_nat=True), number=1)
    ends = {2: "192.0.2.2:7947", 3: "", 4: "198.51.100.4:61000"}
    read = Device(b"", 0, {key(n): WireGuardPeer(key(n), frozenset(), end) for n, end in ends.items()}, {})
    assert sightings(swarm, {2: read}) == [MeshPeer.Sighting(node_id="n4", generation=2, endpoint=ends[4])]


@pytest.mark.parametrize("seed", range(20))
def test_the_answer_of_wireguard_go_is_read_whole(seed: int) -> None:
    rng = random.Random(seed)
    peers = [
        WireGuardPeer(
            rng.randbytes(32),
            addresses(*rng.sample(range(99), rng.randrange(3))),
            rng.choice(("", "[::1]:9", "192.0.2.1:9")),
            rng.randrange(2),
        )
        for _ in range(rng.randrange(4))
    ]
    expected = Device(
        rng.randbytes(32),
        7947,
        {one.public_key: one for one in peers},
        {one.public_key: rng.randrange(9) for one in peers},
    )
    lines = [f"private_key={expected.private_key.hex()}", "listen_port=7947"]
    for peer in peers:
        settings = [f"allowed_ip={address}/32" for address in peer.allowed] + ["tx_bytes=7"]
        settings += [
            f"persistent_keepalive_interval={peer.keepalive}",
            f"last_handshake_time_sec={expected.handshakes[peer.public_key]}",
        ]
        settings += [f"endpoint={peer.endpoint}"] if peer.endpoint else []
        lines += [f"public_key={peer.public_key.hex()}", *rng.sample(settings, len(settings))]
    assert parse_device(lines) == expected
