"""An office behind a host's router uses the same addresses as the overlays, and still reaches that host."""

import contextlib
import itertools
import socket
from collections.abc import Iterator
from ipaddress import IPv4Network

import pytest

from orchestrator.lab import wiring
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.network_lab import run
from tests.support.waiting import eventually

SSH, PUBLISHED = 2222, 8080
TIMEOUT = 3.0


class Office:
    """A namespace behind the default route of w1. It has no way out."""

    def __init__(self, lab: TestLab) -> None:
        self.lab, self.host = lab, lab.host("w1")
        self.namespace = f"{self.host.namespace}-office"
        self._numbers = itertools.count()

    def on_host(self, command: str) -> str:
        return run("sh", "-ec", command, namespace=self.host.namespace)

    def connect_router(self) -> None:
        """Each call replaces the link, so it is another interface."""
        link = f"office{next(self._numbers)}"
        run("sh", "-c", "ip link del eth0; ip link set lo up", namespace=self.namespace)
        self.on_host(
            f"ip link add {link} up type veth peer eth0 netns {self.namespace}; ip address add 203.0.113.1/32 dev {link};"
            f"ip route add default via 203.0.113.2 dev {link} onlink"
        )
        steps = "ip link set eth0 up; ip address add 203.0.113.2/30 dev eth0; ip route add default via 203.0.113.1"
        run("sh", "-ec", steps, namespace=self.namespace)

    def call(self, desk: str, port: int) -> socket.socket:
        run("ip", "address", "replace", f"{desk}/32", "dev", "lo", namespace=self.namespace)
        with wiring.socket_in(self.namespace, socket.AF_INET, socket.SOCK_STREAM) as connection:
            connection.settimeout(TIMEOUT)
            connection.bind((desk, 0))
            connection.connect((self.host.address, port))
            return connection.dup()

    def reaches(self, desk: str, port: int) -> bool:
        with self.call(desk, port) as connection:
            connection.sendall(b"GET /hostname HTTP/1.0\r\n\r\n")
            return port == SSH or b" 200 " in connection.recv(100)

    @contextlib.contextmanager
    def sshd(self) -> Iterator[socket.socket]:
        with wiring.socket_in(self.host.namespace, socket.AF_INET, socket.SOCK_STREAM) as listener:
            listener.bind(("", SSH))
            listener.listen(1000)
            listener.settimeout(TIMEOUT)
            yield listener


@pytest.fixture(params=["plain", "encrypted"])
def office(request: pytest.FixtureRequest) -> Iterator[Office]:
    with temporary_lab(1, 1, with_registry=False, encrypted=request.param == "encrypted") as lab:
        isolate(lab, "m1", "w1")
        office = Office(lab)
        run("ip", "netns", "add", office.namespace)
        try:
            run("sysctl", "-qw", "net.ipv4.conf.all.arp_announce=2", namespace=office.namespace)  # as a router would
            office.connect_router()
            yield office
        finally:
            run("ip", "netns", "del", office.namespace)


def test_overlays_cut_no_client_off_from_a_host(office: Office) -> None:
    lab, late_desk = office.lab, "10.77.0.222"
    ingress = IPv4Network(
        lab.swarmctl("network", "inspect", "--format={{(index .IPAM.Config 0).Subnet}}", "ingress").strip()
    )
    desks = str(ingress[222]), late_desk
    lab.import_busybox("box", "httpd")

    def serve(host: str, *flags: str) -> None:
        placed = f"--name={host}", f"--constraint=node.hostname=={host}"
        lab.swarmctl("service", "create", *placed, *flags, "box", "httpd", "-f", "-h", "/etc")

    def all_are_served() -> bool:
        return all(office.reaches(desk, port) for desk in desks for port in (SSH, PUBLISHED))

    with office.sshd() as sshd, office.call(late_desk, SSH) as client, sshd.accept()[0] as session:
        lab.swarmctl("network", "create", "--driver=overlay", "--subnet=10.77.0.0/24", "late")
        serve("m1", f"--publish={PUBLISHED}:80")
        serve("w1", "--network=late")
        client.settimeout(60)
        client.sendall(b"ls")
        session.sendall(session.recv(2))
        assert client.recv(2) == b"ls", "a connection that is older than the overlay continues"

        for mode in (0, 2, 1):
            office.on_host(f"sysctl -qw net.ipv4.conf.all.rp_filter={mode}")
            eventually(all_are_served)
        container = lab.task_pid(lab.running("w1")[0].id)[1]
        calling = f"exec 3<>/dev/tcp/{office.host.address}/{SSH}"
        run("nsenter", f"--target={container}", "--net", "timeout", "30", "bash", "-c", calling)

        office.connect_router()
        eventually(all_are_served)
        office.on_host("ip rule del priority 32765; nft flush ruleset")
        eventually(all_are_served)

    lab.swarmctl("swarm", "leave", node="w1")
    eventually(lambda: "5354" not in office.on_host("ip route show table all") + office.on_host("ip rule"))
    assert "fwmark" not in office.on_host("ip rule")
