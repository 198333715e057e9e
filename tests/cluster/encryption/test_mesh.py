"""Nothing between two hosts can be read or forged, whatever happens to the hosts.

The tests tell one story in one lab, which begins as a plain swarm.
"""

import asyncio
import contextlib
import select
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.basics.names import AGENT_PORT, WIREGUARD_PORTS
from swarm.network.mesh import HOSTS, MeshPhase, address_in, held_generations, port_of

from agent.network.layout import bridge_name
from orchestrator.lab import hosts, wiring
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.hosts import drop_incoming, on
from tests.support.labs.wire import (
    SECRET,
    Pair,
    capture,
    forged_packet_arrives,
    host_namespace,
    repeating,
    socket_in,
    unread,
)
from tests.support.waiting import eventually

PORT = 8080


@pytest.fixture(scope="module")
def swarm(provide_web_image) -> Iterator[TestLab]:
    with temporary_lab(1, 2) as lab:
        provide_web_image(lab)
        lab.swarmctl("network", "create", "open")
        lab.swarmctl(
            "service", "create", "--name=open", "--mode=global", "--network=open", f"--publish={PORT}:80", "web"
        )
        yield lab


@pytest.fixture
def pair(swarm: TestLab) -> Pair:
    """Two tasks in the swarm, which is encrypted by now."""
    swarm.swarmctl("swarm", "update", "--encrypted")
    swarm.wait_running("open", 3)
    found = Pair(swarm, "open", "w1", "w2")
    found.wait_connected()
    return found


def keys(lab: TestLab) -> dict[str, list[str]]:
    reported = {name: node["description"]["mesh"]["peer"] or {} for name, node in lab.nodes().items()}
    return {name: [key["public_key"] for key in peer.get("keys", [])] for name, peer in reported.items()}


def mtu(lab: TestLab, service: str) -> set[int]:
    return {int(lab.inside(task.id, "ip", "-o", "link", "show", "eth0").split()[4]) for task in lab.running(service)}


def wireguard_processes(lab: TestLab, host: str) -> list[int]:
    found = []
    for pid in hosts.processes(lab.host(host)).all:
        with contextlib.suppress(OSError):
            found += [pid] if Path(f"/proc/{pid}/comm").read_text() == "wireguard-go\n" else []
    return found


def test_the_option_protects_one_network_and_leaves_the_others_plain(swarm: TestLab) -> None:
    swarm.swarmctl("network", "create", "--opt", "encrypted", "closed")
    swarm.swarmctl("service", "create", "--name=closed", "--mode=global", "--network=closed", "web")
    for name, is_plain in (("open", True), ("closed", False)):
        pair = Pair(swarm, name, "w1", "w2")
        with capture(swarm) as seen, pair.connection() as exchange:
            exchange()
        assert bool(seen.plain) == is_plain
        assert forged_packet_arrives(swarm, pair, name, sender="m1", target="w2") == is_plain
    assert "did you mean encrypted" in swarm.refused("network", "create", "--opt", "encrypt", "typo")[1]
    assert (mtu(swarm, "open"), mtu(swarm, "closed")) == ({1450}, {1370})

    swarm.swarmctl("service", "rm", "closed")
    eventually(lambda: swarm.swarmctl("network", "rm", "closed"))
    eventually(lambda: not any(keys(swarm).values()) and not wireguard_processes(swarm, "w1"))
    assert not (swarm.host("w1").run_directory / "mesh").exists()


def test_a_running_swarm_turns_it_on_and_keeps_its_tasks_and_connections(swarm: TestLab) -> None:
    tasks = swarm.running("open")
    pair = Pair(swarm, "open", "w1", "w2")
    with pair.connection() as exchange:
        with repeating(exchange, 0.05):
            swarm.swarmctl("swarm", "update", "--encrypted")
        exchange()
        with capture(swarm) as seen:
            exchange()
            # The published port spreads these over the tasks of all hosts.
            eventually(lambda: len({swarm.who("w1", PORT) for _ in range(3)}) == 3)
    assert (seen.plain, seen.vxlan, len(seen.ports)) == (0, 0, 1)
    assert {task.id for task in swarm.running("open")} == {task.id for task in tasks}
    assert mtu(swarm, "open") == {1370}
    assert "wireguard-go" in swarm.swarmctl("status")


def test_keys_rotate_under_load_without_a_lost_packet(swarm: TestLab, pair: Pair) -> None:
    before = keys(swarm)
    with capture(swarm) as seen, pair.lossless(), pair.connection() as exchange, repeating(exchange, 0.01):
        swarm.swarmctl("swarm", "rotate-keys")
        swarm.swarmctl("swarm", "rotate-keys")
        eventually(lambda: all(len(held) == 1 and held != before[name] for name, held in keys(swarm).items()))
    assert (seen.plain, seen.vxlan, seen.ports) == (0, 0, set(WIREGUARD_PORTS))
    assert len(list((swarm.host("w1").run_directory / "wireguard").glob("*.key"))) == 1


def test_a_closed_second_port_stops_the_rotation_and_not_the_traffic(swarm: TestLab, pair: Pair) -> None:
    (generation,) = (int(key["generation"]) for key in swarm.nodes()["w2"]["description"]["mesh"]["peer"]["keys"])
    next_port = f"udp dport {WIREGUARD_PORTS[(generation + 1) % 2]}"
    drop_incoming(swarm, "w2", next_port)
    assert "which the next keys need" in " ".join(swarm.run("doctor").stdout.split())
    drop_incoming(swarm, "w2", next_port)
    with pair.lossless():
        swarm.swarmctl("swarm", "rotate-keys", "--detach")
        eventually(lambda: int(on(swarm, "w2", "nft", "list table inet cloud").split("packets ")[1].split()[0]) > 4)
        assert all(len(held) == 2 for held in keys(swarm).values())
        on(swarm, "w2", "nft", "delete table inet cloud")
        eventually(lambda: all(len(held) == 1 for held in keys(swarm).values()), timeout=60)


def test_a_rotation_ends_if_two_nodes_begin_to_talk_during_it(swarm: TestLab) -> None:
    def step_of(host: str) -> int:
        return int(swarm.nodes()[host]["description"]["mesh"]["step"])

    # A new mesh, in which m1 and w2 have no session.
    swarm.swarmctl("swarm", "update", "--encrypted=false")
    eventually(lambda: not any(keys(swarm).values()))
    from_m1 = f"ip saddr {swarm.host('m1').address} udp dport {{ 7947, 7948 }}"
    drop_incoming(swarm, "w2", from_m1)
    swarm.swarmctl("swarm", "update", "--encrypted")
    Pair(swarm, "open", "w1", "w2").wait_connected()

    # m1 finishes the step with the handshakes, while w2 still waits for w1.
    learn = step_of("m1") + MeshPhase.LEARN
    next_port = f"udp dport {port_of(held_generations(learn)[1])}"
    drop_incoming(swarm, "w2", from_m1, next_port)
    swarm.swarmctl("swarm", "rotate-keys", "--detach")
    eventually(lambda: step_of("m1") == learn)
    drop_incoming(swarm, "w2", next_port)
    Pair(swarm, "open", "m1", "w2").wait_connected()
    on(swarm, "w2", "nft", "delete table inet cloud")
    eventually(lambda: all(len(held) == 1 for held in keys(swarm).values()), timeout=60)


def test_doctor_finds_a_node_without_handshakes(swarm: TestLab, pair: Pair) -> None:
    drop_incoming(swarm, "w2", "udp dport { 7947, 7948 }")
    said = swarm.run("doctor").stdout
    on(swarm, "w2", "nft", "delete table inet cloud")
    assert "w2" in said and "7947" in said and "7948" in said and "4789" not in said


def test_traffic_continues_without_daemons_and_firewall(swarm: TestLab, pair: Pair) -> None:
    before = keys(swarm)
    with capture(swarm) as seen, pair.lossless(), pair.connection() as exchange:
        for host in ("w1", "w2"):
            swarm.kill_daemon(host)
            on(swarm, host, "nft", "flush ruleset")
        exchange()
        assert not forged_packet_arrives(swarm, pair, "open", sender="m1", target="w2")
        for host in ("w1", "w2"):
            swarm.start_daemon(host)
        eventually(lambda: all(swarm.who(host, PORT) for host in ("w1", "w2")))
        exchange()
    assert not seen.plain
    assert keys(swarm) == before


def test_nothing_is_sent_plain_while_parts_of_a_host_are_broken(swarm: TestLab, pair: Pair) -> None:
    with capture(swarm) as seen, pair.datagrams() as (sender, _), repeating(lambda: sender.send(SECRET), 0.01):
        hosts.kill(wireguard_processes(swarm, "w1"))
        pair.wait_connected()
        on(swarm, "w1", "ip", "link", "delete", "swmesh")
        eventually(lambda: "240." in on(swarm, "w1", "ip", "route"))
        swarm.kill("w2")
        swarm.start("w2")
        swarm.wait_ready()
        eventually(lambda: Pair(swarm, "open", "w1", "w2")).wait_connected()
    assert (seen.plain, seen.vxlan) == (0, 0)


def test_packets_of_published_ports_do_not_leave_plain_without_their_bridge(swarm: TestLab, pair: Pair) -> None:
    (ingress,) = (one for one in swarm.json("network", "ls") if one["spec"]["ingress"])
    with socket_in(host_namespace(swarm, "w1"), socket.AF_INET, socket.SOCK_DGRAM) as proxy:
        with swarm.paused("w1", manager=False):
            on(swarm, "w1", "ip", "link", "delete", bridge_name(ingress["vni"]))
            # The lab's switch stands in for the router of the default route.
            on(swarm, "w1", "ip", "route", "add", ingress["subnet"], "via", swarm.layout.registry_address)
            with pytest.raises(PermissionError):
                proxy.sendto(SECRET, (ingress["gateway"][:-1] + "2", 80))
            on(swarm, "w1", "ip", "route", "delete", ingress["subnet"])
        eventually(lambda: swarm.who("w1", PORT))


def test_other_nodes_reach_only_the_agent_of_a_host_through_the_mesh(swarm: TestLab, pair: Pair) -> None:
    address = address_in(HOSTS, swarm.nodes()["w2"]["number"])
    near, far = host_namespace(swarm, "w1"), host_namespace(swarm, "w2")
    with socket_in(far) as ssh, socket_in(near) as allowed, socket_in(near) as refused:
        ssh.bind(("0.0.0.0", 22))
        ssh.listen()
        allowed.connect((address, AGENT_PORT))
        refused.settimeout(1)
        with pytest.raises(TimeoutError):
            refused.connect((address, 22))


def test_the_mtu_follows_the_smallest_path_or_the_setting(swarm: TestLab, pair: Pair) -> None:
    switch = ("ip", "netns", "exec", swarm.layout.switch_namespace)
    with pair.connection() as exchange:
        on(swarm, "w2", "ip", "link", "set", "eth0", "mtu", "1400")
        subprocess.run([*switch, "ip", "link", "set", "w2", "mtu", "1400"], check=True)
        eventually(lambda: mtu(swarm, "open") == {1270})
        exchange()
        swarm.swarmctl("swarm", "update", "--path-mtu", "1300")
        eventually(lambda: mtu(swarm, "open") == {1170})
        exchange()

        # A link that drops large packets without a word.
        on(swarm, "w2", "ip", "link", "set", "eth0", "mtu", "1500")
        swarm.swarmctl("swarm", "update", "--path-mtu", "1500")
        eventually(lambda: mtu(swarm, "open") == {1370})
        assert "--path-mtu" in swarm.run("doctor").stdout
        swarm.swarmctl("swarm", "update", "--path-mtu", "1400")
        eventually(lambda: mtu(swarm, "open") == {1270})
        exchange()
        assert "No problems" in swarm.run("doctor").stdout


def test_a_node_that_cannot_encrypt_gets_no_task(swarm: TestLab, pair: Pair) -> None:
    with contextlib.ExitStack() as taken:
        swarm.kill("w1")
        # The scheduler still knows the node's last key. So the agent rejects this task, and then gets no other.
        swarm.swarmctl("service", "create", "--detach", "--name=late", "--constraint=node.hostname==w1", "web")
        asyncio.run(wiring.wire_host(swarm.layout, swarm.host("w1")))
        for port in WIREGUARD_PORTS:
            other = taken.enter_context(socket_in(host_namespace(swarm, "w1"), socket.AF_INET, socket.SOCK_DGRAM))
            other.bind(("0.0.0.0", port))
        swarm.start("w1")

        def says_why() -> bool:
            said = " ".join(swarm.swarmctl("service", "ps", "--no-trunc", "late").split())
            assert "Pending" in said and "cannot encrypt (w1: " in said and "which WireGuard needs" in said
            return True

        eventually(says_why)
        assert not swarm.running("late")
    swarm.wait_running("late", 1, timeout=60)


def test_requests_avoid_the_tasks_of_a_node_that_loses_its_key(swarm: TestLab, pair: Pair) -> None:
    def answering(host: str) -> set[str]:
        return {swarm.who(host, PORT) for _ in range(6)}

    eventually(lambda: len(answering("w2")) == 3)
    everywhere = answering("w2")
    with contextlib.ExitStack() as taken:
        with swarm.paused("w1", manager=False):
            hosts.kill(wireguard_processes(swarm, "w1"))
            for port in WIREGUARD_PORTS:
                other = taken.enter_context(socket_in(host_namespace(swarm, "w1"), socket.AF_INET, socket.SOCK_DGRAM))
                eventually(lambda other=other, port=port: other.bind(("0.0.0.0", port)) is None)
        eventually(lambda: len(answering("w2")) == 2)
        eventually(lambda: answering("w1") == everywhere - answering("w2"))
    eventually(lambda: answering("w1") == answering("w2") == everywhere, timeout=60)


def test_a_removed_node_loses_access_and_one_that_leaves_keeps_nothing(swarm: TestLab, pair: Pair) -> None:
    with pair.datagrams() as (sender, receiver):
        swarm.kill_daemon("w1")  # so it keeps its key, its peers and its task
        swarm.swarmctl("node", "rm", "--force", "w1")

        def is_cut_off() -> bool:
            unread(receiver)
            sender.send(SECRET)
            return not select.select([receiver], [], [], 1)[0]

        eventually(is_cut_off)
    swarm.swarmctl("swarm", "leave", node="w2")
    assert "swmesh" not in on(swarm, "w2", "ip", "link")
    assert not {"mesh", "wireguard"} & {path.name for path in swarm.host("w2").run_directory.iterdir()}
    eventually(lambda: not wireguard_processes(swarm, "w2"))
