"""Hosts get other addresses, as from DHCP. They have no default route, so they reach nothing but the lab."""

import asyncio
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import pytest
from swarm.network.addresses import join_address

from orchestrator.lab import hosts, wiring
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

PORT = 8080
DATABASE = """
services:
  db:
    image: web
    volumes: ["rows:/rows"]
    deploy: {placement: {constraints: [node.role==manager]}, update_config: {monitor: 100ms}}
volumes:
  rows: {x-copies: {count: 1, every: 2s, failover: 30s}}
"""


class Site:
    """A lab with a task of the service `web` on each host."""

    def __init__(self, lab: TestLab) -> None:
        self.lab = lab
        self.addresses = {host.name: host.address for host in lab.layout.hosts}

    def ip(self, name: str, words: str) -> None:
        subprocess.run(["ip", "-n", self.lab.host(name).namespace, *words.split()], check=True, timeout=20)

    def isolate(self, name: str) -> None:
        self.ip(name, "-4 route flush exact 0.0.0.0/0")
        self.ip(name, "-6 route flush exact ::/0")

    def has_firewall(self, name: str) -> bool:
        command = ["ip", "netns", "exec", self.lab.host(name).namespace, "nft", "list", "tables"]
        return (
            "swarm_firewall" in subprocess.run(command, capture_output=True, text=True, check=True, timeout=20).stdout
        )

    def next_address(self, name: str) -> str:
        return str(ip_address(self.addresses[name]) + 50)

    def move(self, name: str, address: str = "") -> str:
        old = self.addresses[name]
        new = self.addresses[name] = address or self.next_address(name)
        length = 64 if ":" in old else 24
        self.ip(name, f"address del {old}/{length} dev eth0")
        self.ip(name, f"address add {new}/{length} dev eth0 valid_lft 3600 preferred_lft 3600")
        return new

    def boot_elsewhere(self, name: str) -> str:
        """Starts a host that was killed, with a new address."""
        host = self.lab.host(name)
        asyncio.run(wiring.wire_host(self.lab.layout, host))
        self.isolate(name)
        new, self.addresses[name] = self.next_address(name), host.address
        self.move(name, new)
        asyncio.run(hosts.start_daemon(host))
        return new

    def is_whole(self) -> bool:
        """Whether the swarm has all addresses, and each host reaches the tasks and the agents of all."""
        nodes = self.lab.nodes()
        for name, address in self.addresses.items():
            node = nodes[name]
            assert (node["description"]["address"], node["status"]["state"]) == (address, "ready")
            if node["role"] == "manager":
                assert node["manager"]["address"] == join_address(address, 2378)
                assert node["manager_status"] in ("Leader", "Reachable")
            url = f"http://{join_address(address, PORT)}/cgi-bin/whoami"
            assert len({self.lab.fetch(url, 1).split()[1] for _ in range(8 * len(nodes))}) == len(nodes)
        return all(self.lab.run("exec", task.id, "true").returncode == 0 for task in self.lab.running("web"))

    def says(self, *command: str, node: str = "") -> str:
        return " ".join(self.lab.run(*command, node=node).stdout.split())

    def follow_advice(self, begin: str, *, node: str = "") -> None:
        """Runs the command of `status` that begins with these words."""
        found = eventually(lambda: re.search(f"`swarmctl ({begin} [^`]+)`", self.says("status")), timeout=120)
        self.lab.swarmctl(*found[1].split(), node=node)


@contextmanager
def site_of(managers: int, workers: int, **options: bool) -> Iterator[Site]:
    with temporary_lab(managers, workers, with_registry=False, **options) as lab:
        site = Site(lab)
        try:
            for name in site.addresses:
                site.isolate(name)
            lab.build_web()
            lab.swarmctl("service", "create", "--name", "web", "--mode", "global", "-p", f"{PORT}:80", "web")
            yield site
        except BaseException:
            print(*(f"--- {name}\n{lines}" for name, lines in lab.log_tails(40).items()), sep="\n")
            raise


@pytest.mark.parametrize("ipv6", [False, True])
def test_a_worker_follows_its_address_while_it_runs_and_after_a_reboot(ipv6: bool) -> None:
    with site_of(1, 1, ipv6=ipv6) as site:
        lab, containers = site.lab, site.lab.containers()
        site.move("w1")
        eventually(site.is_whole)
        assert lab.containers() == containers
        lab.kill("w1")
        site.boot_elsewhere("w1")
        eventually(site.is_whole)


def test_each_manager_moves_in_turn_and_nothing_restarts(tmp_path: Path) -> None:
    """The first one listens only at its address, so its manager process restarts. The others would then be locked."""
    with site_of(3, 0, encrypted=True) as site:
        lab = site.lab
        (tmp_path / "compose.yaml").write_text(DATABASE)
        lab.swarmctl("stack", "deploy", "--quiet", "-c", str(tmp_path / "compose.yaml"), "shop", timeout=180)
        containers = lab.containers()
        site.move("m1")
        eventually(site.is_whole)
        lab.swarmctl("swarm", "update", "--autolock=true")
        for name, leader in (("m2", "m2"), ("m3", "m1")):
            lab.lead(leader)
            eventually((lab.host(name).state_directory / "certificates" / "manager.locked").exists)
            site.move(name)
            eventually(site.is_whole)
        assert lab.containers() == containers


def test_managers_that_all_moved_find_each_other_after_one_command() -> None:
    with site_of(3, 0) as site:
        lab, ids = site.lab, {node["id"] for node in site.lab.nodes().values()}
        for name in site.addresses:
            lab.kill(name)
        addresses = [site.boot_elsewhere(name) for name in ("m1", "m2")]
        eventually(lambda: f"swarmctl swarm rejoin {addresses[1]} ADDRESS" in site.says("status", node="m2"))
        lab.swarmctl("swarm", "rejoin", *addresses, site.next_address("m3"), node="m2")
        eventually(lambda: lab.run("node", "ls", node="m1").returncode == 0)
        site.boot_elsewhere("m3")  # after the election
        eventually(site.is_whole)
        assert {node["id"] for node in lab.nodes().values()} == ids


def test_status_says_how_a_worker_finds_the_only_manager() -> None:
    with site_of(1, 1) as site:
        site.lab.use_default_heartbeat()  # the worker still answers probes, so it gets five times the timeout
        site.move("m1")
        site.follow_advice("swarm rejoin", node="w1")
        eventually(site.is_whole)


def test_status_says_what_the_firewall_must_allow() -> None:
    with site_of(1, 1) as site:
        site.lab.swarmctl("swarm", "update", "--firewall")
        for name in site.addresses:
            eventually(partial(site.has_firewall, name))
        # Until w1 has updated its rules, it sends from its old address. Replies to that would let it in without help.
        site.ip("m1", f"neighbour replace {site.addresses['w1']} lladdr 02:00:00:00:00:01 dev eth0")
        new = site.move("w1")
        eventually(lambda: f"--allow-from {new}" in site.says("info", node="w1"))
        site.follow_advice("swarm update --allow-from")
        eventually(site.is_whole)
        site.move("w1")
        eventually(site.is_whole)


def test_a_fixed_address_stays_and_is_named_instead_of_firewalls() -> None:
    with site_of(1, 2) as site:
        lab, host = site.lab, site.lab.host("w1")
        lab.kill_daemon("w1")
        asyncio.run(hosts.start_daemon(host, "--advertise-addr", host.address))
        new = site.move("w1")
        eventually(lambda: "is unfit" in site.says("status"), timeout=120)
        for said in (site.says("status"), site.says("doctor"), site.says("info", node="w1")):
            assert f"--advertise-addr {new}" in said and "firewall" not in said and "open UDP" not in said
        lab.kill_daemon("w1")
        lab.start_daemon("w1")
        eventually(site.is_whole, timeout=120)


def test_a_data_path_follows_its_interface() -> None:
    with site_of(1, 1) as site:
        lab = site.lab
        join = lab.swarmctl("swarm", "join-token", "--quiet", "worker").strip(), site.addresses["m1"]
        lab.swarmctl("swarm", "leave", node="w1")
        lab.swarmctl("node", "rm", "--force", "w1")
        site.ip("w1", f"link add eth1 up type veth peer name eth1 netns {lab.host('m1').namespace}")
        site.ip("m1", "link set eth1 up")
        site.ip("m1", "address add 192.168.77.1/24 dev eth1")
        site.ip("w1", "address add 192.168.77.2/24 dev eth1")
        lab.swarmctl("swarm", "join", "--data-path-addr", "eth1", "--token", *join, node="w1")
        eventually(site.is_whole)
        site.ip("w1", "address flush dev eth1")
        eventually(lambda: "no longer has its data path address 192.168.77.2" in site.says("status"))
        site.ip("w1", "address add 192.168.77.3/24 dev eth1")
        eventually(lambda: lab.nodes()["w1"]["description"]["data_path_address"] == "192.168.77.3")
        eventually(site.is_whole)
