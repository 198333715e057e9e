"""No packet for a task leaves a host outside the tunnels. The switch of every lab fails a test that lets one out."""

import contextlib
import http.client
import socket
from pathlib import Path

import pytest

from agent.network.layout import bridge_name, port_name
from orchestrator.lab import wiring
from tests.support import daemon_logs
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.network_lab import BACKEND, CLOSED, INGRESS, OTHER, Lab, laboratory, port, run
from tests.support.labs.wire import repeating
from tests.support.waiting import eventually


def send(lab: Lab, namespace: Path, address: str, number: int = 53) -> None:
    """Sends a datagram, and ignores errors. The switch fails the test if the datagram leaves the tunnels."""
    with lab.threads.inside(namespace), socket.socket(type=socket.SOCK_DGRAM) as sender, contextlib.suppress(OSError):
        sender.sendto(b"?", (address, number))


async def test_the_switch_reports_a_stray_packet() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        await lab.serve_udp(lab.outside, "outside")
        await lab.ask_udp(host.path, "192.0.2.200")  # the host now knows its router's MAC
        send(lab, host.path, "10.0.16.9")
        (found,) = eventually(daemon_logs.new_errors)
        assert found.startswith("1 stray packets from 192.0.2.1 to 10.0.16.9:53 ")


@pytest.mark.parametrize(
    "damage",
    [
        "ip link del sw1000; ip link del sw1001",
        "ip link set sw1000 down; ip link set sw1001 down",
        "ip address flush dev sw1000; ip address flush dev sw1001",
        "nft flush ruleset; ip link del sw1000; ip link del sw1001",
        "ip route del 10.255.0.0/20 dev sw1000; ip route del 10.0.16.0/20 dev sw1001",
    ],
)
async def test_the_host_keeps_packets_for_tasks_without_its_bridges(damage: str) -> None:
    async with laboratory(2) as lab:
        host, other = lab.hosts
        lab.service("web", "10.0.16.2", ports=(port(8080), port(5300, 53, udp=True)))
        web = lab.task(other, "web", 1, networks=(BACKEND, INGRESS))
        lab.task(host, "client", 1)
        stranger = lab.task(host, "stranger", 1, networks=(OTHER,))
        await lab.deploy()
        await lab.serve_tcp(lab.inside(web), "web", hold=True)
        with await lab.connect(lab.outside, host.address, 8080) as established:
            run("sh", "-ec", damage, namespace=host.namespace)
            established.send(b"?")
            for sender in (host.path, lab.outside):
                send(lab, sender, host.address, 5300)
            for sender in (host.path, lab.inside(stranger)):
                for address in (lab.address(web), lab.address(web, INGRESS), "10.0.16.2"):
                    send(lab, sender, address)
            assert await host.call("verify", repair=True)
        assert (await lab.ask(lab.outside, host.address, 8080))[0] == "web"


async def test_the_unreachable_routes_return_after_another_program_removed_them() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        await lab.apply()
        before = run("ip", "route", namespace=host.namespace)
        await host.call("drift.start")
        await host.call("drift.pause")
        run("ip", "route", "flush", "type", "unreachable", namespace=host.namespace)
        await host.call("drift.resume")
        assert f"the unreachable route to {INGRESS.subnet} is gone" in await host.call("drift.repaired")
        assert run("ip", "route", namespace=host.namespace) == before


async def test_a_container_keeps_the_packets_of_an_interface_that_it_has_lost() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        lab.service("db", "10.0.48.2", CLOSED)
        db, client = lab.task(host, "db", 1, networks=(CLOSED,)), lab.task(host, "app", 1, networks=(BACKEND, CLOSED))
        await lab.deploy()
        await lab.serve_udp(lab.outside, "outside")
        run("ip", "link", "del", port_name(client, CLOSED.id), namespace=host.namespace)
        for address in (lab.address(db, CLOSED), "10.0.48.2"):
            send(lab, lab.inside(client), address)
        assert (await lab.ask_udp(lab.inside(client), "192.0.2.200")).startswith(b"outside")


async def test_a_peer_reaches_no_address_of_a_network_that_has_left_the_host() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        client = lab.task(host, "client", 1)
        await lab.deploy()
        with wiring.socket_in(lab.outside.name, socket.AF_INET, socket.SOCK_DGRAM) as peer:
            peer.bind(("", 53))
            peer.settimeout(30)
            send(lab, lab.inside(client), "192.0.2.200")
            _, masqueraded = peer.recvfrom(1)
            await host.call("detach", client)
            lab.forget(client)
            await lab.apply()
            assert BACKEND.subnet not in run("ip", "route", namespace=host.namespace)
            peer.connect(masqueraded)
            peer.send(b"late")
            with pytest.raises(ConnectionRefusedError):  # the host has taken it for its own
                peer.recv(1)


async def test_a_real_network_with_the_addresses_of_an_overlay_stays_reachable() -> None:
    async with laboratory(1) as lab:
        (host,) = lab.hosts
        # These are behind a link of their own, because the switch would take their packets for strays.
        by_own_route, like_internal, like_backend = "10.0.17.9", "10.0.48.200", "10.0.16.200"
        link = f"ip link add office up type veth peer office netns {lab.outside.name}"
        routes = "ip route replace default via 203.0.113.2; ip route add 10.0.17.0/24 via 203.0.113.2"
        run("sh", "-ec", f"{link}; ip address add 203.0.113.1/30 dev office; {routes}", namespace=host.namespace)
        run("ip", "link", "set", "office", "up", namespace=lab.outside.name)
        for address in ("203.0.113.2/30", by_own_route, like_internal, like_backend):
            run("ip", "address", "add", address, "dev", "office", namespace=lab.outside.name)
        await lab.serve_tcp(lab.outside, "office")
        web, stranger = lab.task(host, "web", 1), lab.task(host, "stranger", 1, networks=(OTHER,))
        lab.task(host, "db", 1, networks=(OTHER, CLOSED))
        await lab.deploy()

        async def assert_reached(*addresses: str) -> None:
            for caller in (host.path, lab.inside(stranger)):
                assert [(await lab.ask(caller, address))[0] for address in addresses] == ["office"] * len(addresses)

        await assert_reached(by_own_route, like_internal)
        run("ip", "link", "del", bridge_name(BACKEND.vni), namespace=host.namespace)
        await assert_reached(by_own_route, like_internal)
        with pytest.raises(OSError, match="No route to host"):
            await lab.ask(host.path, like_backend)

        await host.call("detach", web)
        lab.forget(web)
        await lab.apply()
        await assert_reached(by_own_route, like_internal, like_backend)
        await host.call("clear")
        assert "unreachable" not in run("ip", "-4", "route", "show", "table", "all", namespace=host.namespace)


def is_served(lab: TestLab, host: str, timeout: float = 3.0) -> bool:
    """Whether the host answers for the domain and at the published port."""
    site, answers = Site("web.localhost", lab.host(host).address, timeout=timeout), []
    for ask in (lambda: site.request("/cgi-bin/whoami").status == 200, lambda: lab.get(host, 8080, timeout=timeout)):
        with contextlib.suppress(OSError, http.client.HTTPException):
            answers.append(bool(ask()))
    return answers == [True, True]


def test_a_lab_with_traffic_survives_what_happens_to_a_host(provide_web_image) -> None:
    with temporary_lab(1, 1) as lab:
        provide_web_image(lab)
        host = lab.host("w1")
        ways_in = "--publish=8080:80", "--domain=web.localhost,port=80"
        lab.swarmctl("swarm", "update", "--proxy-constraint-add=node.platform.os==linux")
        lab.swarmctl("service", "create", "--name=web", *ways_in, "--constraint=node.hostname==m1", "web")
        (bridge,) = (bridge_name(one["vni"]) for one in lab.json("network", "ls") if one["spec"]["ingress"])
        token = lab.swarmctl("swarm", "join-token", "-q", "worker").strip()

        def reboot() -> None:
            lab.kill("w1")
            lab.start("w1")

        def without_agent(command: str) -> None:
            with lab.paused("w1", manager=False):
                run("sh", "-ec", command, namespace=host.namespace)
                assert not is_served(lab, "w1", timeout=1)

        def restart_network() -> None:
            down = "; ".join(f"ip link set {link} down" for link in ("eth0", bridge))
            without_agent(f"{down}; ip link set eth0 up; ip route add default via {lab.layout.gateway}")

        def leave_and_join() -> None:
            lab.swarmctl("swarm", "leave", node="w1")
            assert "unreachable" not in run("ip", "-4", "route", "show", "table", "all", namespace=host.namespace)
            lab.swarmctl("swarm", "join", "--token", token, f"{lab.host('m1').address}:2377", node="w1")

        eventually(lambda: is_served(lab, "w1"), timeout=60)
        with repeating(lambda: is_served(lab, "w1", timeout=0.3), 0.05):
            for event in (
                reboot,
                restart_network,
                lambda: without_agent(f"ip link del {bridge}"),
                lambda: without_agent(f"nft flush ruleset; ip link del {bridge}"),
                leave_and_join,
            ):
                event()
                eventually(lambda: is_served(lab, "w1"), timeout=90)
                assert daemon_logs.new_errors() == []
