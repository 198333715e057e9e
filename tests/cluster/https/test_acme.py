"""Certificates from the real Pebble, through the real proxies."""

import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.specs.https.proxies import CHALLENGE_PATH

from agent.proxy.process import ACTIVE
from orchestrator.lab import hosts
from tests.support.https.lab import HttpsLab
from tests.support.https.load import keep_alive, load
from tests.support.https.pebble import Pebble, running_pebble
from tests.support.https.site import Site
from tests.support.lab import TestLab
from tests.support.waiting import eventually

DOMAIN = "shop.example.com"
NOWHERE = "fd00:dead::1"


@pytest.fixture
def pebble(lab: TestLab, tmp_path: Path) -> Iterator[Pebble]:
    """The swarm's authority. Meanwhile the managers reach nothing outside the lab."""

    def route(action: str) -> None:
        for host in lab.layout.managers:
            for target in ("0.0.0.0/1", "128.0.0.0/1", NOWHERE):
                command = ["nsenter", f"--net={host.namespace_path}", "ip", "route", action, "unreachable", target]
                subprocess.run(command, check=True, timeout=60)

    with running_pebble(tmp_path, lab.layout.gateway) as running:
        route("add")
        try:
            settings = {"directory": running.directory, "ca": running.ca_file, "resolver": running.resolver}
            lab.swarmctl("swarm", "update", *(f"--acme-{name}={value}" for name, value in settings.items()))
            yield running
        finally:
            route("del")
            lab.swarmctl("swarm", "update", "--acme-directory=", "--acme-ca=", "--acme-resolver=")


def test_order_across_leaders_and_renewal_under_load(https: HttpsLab, pebble: Pebble) -> None:
    lab = https.lab
    addresses = [host.address for host in lab.layout.managers]
    pebble.dns("add-aaaa", DOMAIN, addresses=[NOWHERE])
    https.deploy("shop", f"--domain={DOMAIN},port=80", "--domain=mail.test,port=80")
    https.site("mail.test", path=f"{CHALLENGE_PATH}/token")  # the swarm orders nothing for it, so the task answers
    https.sites(DOMAIN)  # the internal CA bridges the wait
    eventually(lambda: f"its AAAA record leads to {NOWHERE}" in lab.run("status").stdout, timeout=120, period=0.5)
    assert pebble.orders() == 0

    leader = lab.leader()
    pebble.dns("clear-aaaa", DOMAIN)
    pebble.dns("add-a", DOMAIN, addresses=addresses)
    eventually(pebble.orders, timeout=120, period=0.01)
    hosts.kill([pebble.pid], signal.SIGSTOP)
    lab.kill_manager(leader)
    hosts.kill([pebble.pid], signal.SIGCONT)
    sites = [Site(DOMAIN, address, pebble.root) for address in addresses]
    first = eventually(lambda: {site.certificate() for site in sites}, timeout=120)
    eventually(lab.managers_reachable, timeout=60)

    def proxies() -> list[list[Path]]:
        return [list(host.run_directory.glob(f"proxy/*{ACTIVE}")) for host in lab.layout.managers]

    before = lab.containers(), proxies()
    with load(*sites, clients=[keep_alive], pause=0.05) as requests:
        lab.swarmctl("route", "renew", DOMAIN)
        eventually(lambda: all(site.certificate() not in first for site in sites), timeout=120)
        requests.wait(5)
    assert requests.lost == []
    assert all(before[1]) and (lab.containers(), proxies()) == before
    assert DOMAIN not in lab.run("status").stdout
