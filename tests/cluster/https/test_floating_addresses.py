"""Floating addresses on three proxy nodes, whose firewalls drop all that the swarm does not open."""

import shlex
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from agent.host.processes import command_line
from agent.proxy.floating.configuration import ANNOUNCEMENT_PERIOD
from orchestrator.lab import hosts
from tests.support.https.site import Site
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.echo_calls import connect, on
from tests.support.labs.teams import member_of
from tests.support.waiting import eventually

NAMES = ("m1", "m2", "m3")
ADDRESS6 = "fd00:62::100"
SERVE = "base /bin/busybox sh -c 'echo served > /index.html; exec /bin/busybox httpd -f -p 80 -h /'"
CLOSED = (
    "table inet operator { chain input { type filter hook input priority 0; policy drop; "
    "ct state established,related accept; iifname lo accept; meta l4proto ipv6-icmp accept; }; }"
)


@dataclass(frozen=True)
class Swarm:
    lab: TestLab
    address: str

    def holders(self, address: str = "") -> list[str]:
        alive = (host for host in self.lab.layout.hosts if host.namespace_path.exists())
        return [host.name for host in alive if on(host, f"ip -o address show to {address or self.address}")]

    def holder(self, other_than: str = "") -> str:
        """Waits until one node holds both addresses, and serves the route and the published port there."""

        def check() -> str:
            names = self.holders(ADDRESS6)
            assert len(names) == 1
            assert self.holders() == names != [other_than]
            assert Site("shop.test", self.address, timeout=2).request().body == b"served\n"
            assert self.lab.fetch(f"http://{self.address}:8301") == "served"
            return names[0]

        return eventually(check, timeout=90)

    def pids(self, name: str, text: str) -> list[int]:
        """The processes of a host with this text in their command line."""
        found = hosts.processes(self.lab.host(name)).all
        return [pid for pid in found if text in " ".join(command_line(pid))]

    def status(self) -> str:
        return self.lab.run("status").stdout


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    with temporary_lab(3, 0, with_registry=False) as lab:
        isolate(lab, *NAMES)
        address = str(lab.layout.subnet[222])
        lab.import_busybox("base", "busybox")
        flags = (f"--proxy-address={address}", f"--proxy-address={ADDRESS6}", "--proxy-access-log", "--firewall")
        lab.swarmctl("swarm", "update", *flags)
        assert "proxies run only while the swarm has a route" in lab.run("status").stdout
        ann = member_of(lab, "shop", tmp_path_factory.mktemp("members"))
        lab.swarmctl("team", "update", "--port-add", "8301", "shop")
        for number, name in enumerate(NAMES, 1):
            on(lab.host(name), f"ip address add fd00:62::{number}/64 dev eth0 nodad; nft '{CLOSED}'")
        options = "--quiet --update-monitor 100ms --stop-signal KILL --mode global --publish 8301:80"
        ann.run(f"service create {options} --name shop-web --domain shop.test,port=80 {SERVE}")
        yield Swarm(lab, address)


def test_one_node_serves_both_addresses_also_to_the_tasks_of_teams(swarm: Swarm) -> None:
    lab, holder = swarm.lab, swarm.holder()
    task = next(task for task in lab.running("shop-web") if task.node != holder)
    connect(lab.host(task.node), ADDRESS6, 443).close()
    assert lab.fetch_inside(task.id, f"http://{swarm.address}:8301").strip() == "served"
    assert lab.fetch_inside(task.id, f"http://{swarm.address}/.well-known/swarm/health").strip() == "ok"
    eventually(lambda: swarm.address not in swarm.status())
    assert "HTTP/1.0" not in lab.swarmctl("route", "logs")  # the health checks
    assert "belongs to node m2" in lab.refused("swarm", "update", f"--proxy-address={lab.host('m2').address}")[1]


def test_containers_send_vrrp_to_a_node_only_without_floating_addresses(swarm: Swarm) -> None:
    lab, host = swarm.lab, swarm.lab.host("m1")
    # Only our packets have this length: a header and two bytes. They are counted on their own host, because it cannot
    # masquerade them while conntrack remembers the adverts of its keepalived.
    rule = "priority -5; ip protocol 112 ip length 22 counter"
    watch = " ".join(f"chain {hook} {{ type filter hook {hook} {rule}; }};" for hook in ("input", "forward"))
    lab.swarmctl("service", "create", "--name=own", "--mode=global", "--stop-signal=KILL", *shlex.split(SERVE))
    [pid] = [lab.task_pid(task.id)[1] for task in lab.running("own") if task.node == host.name]

    def passed() -> int:
        on(host, f"nft 'table ip watch {{ {watch} }}'")
        for target in (host, lab.host("m2")):
            send = f"import socket; socket.socket(2, 3, 112).sendto(b'hi', ('{target.address}', 0))"
            on(host, f'nsenter --target={pid} --net python3 -c "{send}"')
        return on(host, "nft list table ip watch; nft delete table ip watch").count("packets 1 ")

    assert passed() == 0
    lab.swarmctl("swarm", "update", f"--proxy-address-rm={swarm.address}", f"--proxy-address-rm={ADDRESS6}")
    eventually(lambda: not any(swarm.pids(name, "keepalived.conf") for name in NAMES))
    on(host, "conntrack -D -p 112 || true")  # from now on, the container's flow would catch the adverts of m1 and m2
    eventually(lambda: passed() == 2)
    lab.swarmctl("swarm", "update", f"--proxy-address={swarm.address}", f"--proxy-address={ADDRESS6}")
    eventually(lambda: passed() == 0)
    lab.swarmctl("service", "rm", "own")
    swarm.holder()
    hosts.kill(swarm.pids("m3", "keepalived.conf"), signal.SIGKILL)
    swarm.holder(other_than="m3")


def test_the_holder_runs_the_command_with_its_secret(swarm: Swarm, tmp_path: Path) -> None:
    lab, holder, claims = swarm.lab, swarm.holder(), tmp_path / "claims"
    command = (
        f'echo "$SWARM_ADDRESS $(cat "$SWARM_SECRET_FILE") $(ip -o address)" | xargs >>{claims}; test -e {claims}.ok'
    )
    assert lab.run("secret", "create", "cloud", "-", stdin="sesame").returncode == 0
    lab.swarmctl("swarm", "update", f"--proxy-address-command={command}", "--proxy-address-secret=cloud")

    def claimed_by(name: str) -> bool:
        lines = claims.read_text().splitlines() if claims.exists() else []
        return any(
            line.startswith(f"{swarm.address} sesame ") and f" {lab.host(name).address}/" in line for line in lines
        )

    eventually(lambda: "--proxy-address-command failed with exit code 1" in swarm.status(), timeout=60)
    assert [name for name in NAMES if claimed_by(name)] == [holder] == swarm.holders()
    claims.with_suffix(".ok").touch()
    eventually(lambda: "--proxy-address-command" not in swarm.status(), timeout=60)
    assert "is used for the floating address" in lab.refused("secret", "rm", "cloud")[1]

    # Neither the health check, nor the election, nor the command needs swarmd.
    for name in NAMES:
        lab.kill_daemon(name)
    hosts.kill(swarm.pids(holder, "haproxy.cfg"), signal.SIGKILL)
    successor = swarm.holder(other_than=holder)
    eventually(lambda: claimed_by(successor))
    adopted = swarm.pids(successor, "keepalived.conf")
    for name in NAMES:
        lab.start_daemon(name)
    lab.wait_ready()
    lab.swarmctl("swarm", "update", "--proxy-address-command=", "--proxy-address-secret=")
    eventually(lambda: not swarm.pids(successor, "claim.sh") + swarm.pids(successor, "sleep 30"))
    assert swarm.holder() == successor
    assert set(swarm.pids(successor, "keepalived.conf")) & set(adopted)


def test_the_only_remaining_proxy_waits_until_the_holder_has_finished_its_requests(swarm: Swarm) -> None:
    lab, first = swarm.lab, swarm.holder()
    second = next(name for name in NAMES if name != first)
    eventually(lambda: swarm.address not in swarm.status())  # the holder knows that it is one
    seen: list[list[str]] = []
    lab.swarmctl("swarm", "update", f"--proxy-constraint-add=node.hostname=={second}")
    eventually(lambda: seen.append(swarm.holders()) or seen[-1] == [second], period=0.2)
    lab.swarmctl("swarm", "update", f"--proxy-constraint-rm=node.hostname=={second}")
    assert sum(len(holders) > 1 for holders in seen) <= 1, seen  # one look may span the move
    eventually(lambda: all(swarm.pids(name, "keepalived.conf") for name in NAMES))
    assert swarm.holder() == second


def test_two_holders_are_reported_and_a_killed_keepalived_leaves_no_address(swarm: Swarm) -> None:
    holder = swarm.holder()
    frozen = swarm.pids(holder, "keepalived.conf")
    hosts.kill(frozen, signal.SIGSTOP)
    eventually(lambda: f"several nodes hold {swarm.address}, {ADDRESS6}" in swarm.status(), timeout=60)
    hosts.kill(frozen, signal.SIGKILL)
    swarm.holder(other_than=holder)
    eventually(lambda: swarm.pids(holder, "keepalived.conf"))
    eventually(lambda: swarm.address not in swarm.status())


@pytest.mark.parametrize("fault", ["incoming", "outgoing"])
def test_a_proxy_whose_packets_pass_one_way_leaves_the_clients_to_another(swarm: Swarm, fault: str) -> None:
    lab, site = swarm.lab, Site("shop.test", swarm.address, timeout=2)
    sick = swarm.holder() if fault == "outgoing" else "m1"  # a deaf one becomes active, and m1 has the top priority
    lab.swarmctl("lab", "break", fault, sick)
    eventually(lambda: sick in swarm.holders() and len(swarm.holders()) == 2, timeout=90)

    def is_served_through_two_announcements() -> bool:
        for _ in range(2 * ANNOUNCEMENT_PERIOD):
            assert site.request().body == b"served\n"
            time.sleep(1)
        return True

    eventually(is_served_through_two_announcements, timeout=120)
    lab.heal(sick)
    lab.wait_ready()
    swarm.holder()


def test_the_addresses_outlive_their_holder_and_end_with_the_last_proxy(swarm: Swarm) -> None:
    lab, first = swarm.lab, swarm.holder()
    lab.kill(first)
    second = swarm.holder(other_than=first)
    lab.swarmctl("swarm", "leave", "--force", node=second, timeout=180)  # the last node then has no quorum
    assert not swarm.pids(second, "keepalived.conf")
    [last] = set(NAMES) - {first, second}
    eventually(lambda: swarm.holders() == [last])
    lab.swarmctl("swarm", "leave", "--force", node=last, timeout=180)
    assert swarm.holders() == swarm.holders(ADDRESS6) == swarm.holders("127.0.0.83") == []
