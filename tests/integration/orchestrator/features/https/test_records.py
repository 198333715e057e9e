"""The leader keeps the healthy proxies in the records of a real PowerDNS. Loopback addresses stand in for the nodes."""

import asyncio
import contextlib
import json
import sqlite3
import subprocess
import urllib.request
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import Mock

import dns.message
import dns.query
import pytest
from swarm.basics.clock import SystemClock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.specs.https.proxies import ADDRESS_LABEL, public_addresses
from swarm.v1 import types_pb2 as types
from swarm.v1.site_certificates_pb2 import SiteProblem

from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from orchestrator.features.findings import Observed
from orchestrator.features.findings.routes.proxies import dns_record_findings
from orchestrator.features.https.records import RESULTS_TO_DECIDE, DnsRecordKeeper
from tests.support.https.keeper import Sites
from tests.support.managers.api import Api
from tests.support.ports import free_port
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.slow
SCHEMA = Path("/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql")
SHOP, OTHER, TOKEN = "shop.example.com", "other.example.com", "sesame"
FIRST, SECOND, SIX, FOREIGN = "127.0.0.11", "127.0.0.12", "::1", "127.0.0.99"


@dataclass(frozen=True)
class PowerDns:
    port: int
    url: str

    def addresses(self, name: str = SHOP) -> set[str]:
        queries = (dns.message.make_query(name, type_) for type_ in ("A", "AAAA"))
        responses = (dns.query.tcp(query, "127.0.0.1", 30, self.port) for query in queries)
        return {record.to_text() for response in responses for each in response.answer for record in each}

    def create_zone(self, addresses: dict[str, list[str]]) -> bool:
        sets = [
            {"name": f"{name}.", "type": "A", "ttl": 60, "records": [{"content": each} for each in contents]}
            for name, contents in addresses.items()
        ]
        zone = {"name": "example.com.", "kind": "Native", "nameservers": ["ns.example.com."], "rrsets": sets}
        url = f"{self.url}/api/v1/servers/localhost/zones"
        request = urllib.request.Request(url, json.dumps(zone).encode(), {"X-API-Key": TOKEN})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30):
            return True


@pytest.fixture
def server(tmp_path: Path) -> Iterator[PowerDns]:
    with contextlib.closing(sqlite3.connect(tmp_path / "zones")) as database:
        database.executescript(SCHEMA.read_text())
    port, api_port = free_port(), free_port()
    options = (
        f"no-config launch=gsqlite3 gsqlite3-database={tmp_path}/zones socket-dir=. local-address=127.0.0.1 "
        f"local-port={port} api=yes api-key={TOKEN} webserver-port={api_port} security-poll-suffix= disable-syslog "
        "cache-ttl=0 query-cache-ttl=0 negquery-cache-ttl=0"
    )
    with subprocess.Popen(
        ["/usr/sbin/pdns_server", *(f"--{each}" for each in options.split())], cwd=tmp_path
    ) as process:
        try:
            made = PowerDns(port, f"http://127.0.0.1:{api_port}")
            eventually(lambda: made.create_zone({SHOP: [SECOND, FOREIGN], OTHER: [SECOND]}))
            yield made
        finally:
            process.kill()


@dataclass
class Leader:
    sites: Sites
    healthy: set[str] = field(default_factory=set)
    problems: dict[str, SiteProblem] = field(default_factory=dict)
    pauses: int = 0

    async def check(self, address: str) -> bool:
        return address in self.healthy

    async def pause(self, _: float) -> None:
        self.pauses += 1
        await asyncio.sleep(0.005)

    async def sees(self, *healthy: str) -> None:
        """Returns when the keeper has acted on it."""
        self.healthy, end = set(healthy), self.pauses + RESULTS_TO_DECIDE + 2
        await until(lambda: self.pauses > end)

    async def use(self, server: PowerDns, token: str) -> None:
        await self.sites.secret("dns", f"provider=powerdns\nauth_token={token}\npdns_server={server.url}".encode())

    def findings(self) -> list[str]:
        observed = Observed(Mock(), stale_records=self.problems)
        return [each.problem for each in dns_record_findings(self.sites.api.snapshot, observed)]


@pytest.fixture
async def leader(server: PowerDns) -> AsyncIterator[Leader]:
    made = Leader(Sites(api := await Api().start()))
    await made.use(server, TOKEN)
    cluster = copy_of(api.snapshot.cluster)
    cluster.spec.acme.dns_secret = "dns"
    cluster.spec.proxy.dns_names.append(SHOP)
    cluster.spec.proxy.constraints.append("node.labels.edge==true")
    nodes = [
        types.Node(id=id_, number=number, spec={"name": id_, "labels": {"edge": "true", ADDRESS_LABEL: addresses}})
        for number, (id_, addresses) in enumerate({"first": FIRST, "second": f"{SECOND}, {SIX}"}.items(), 10)
    ]
    await api.transactions.commit([Update(cluster), *map(Create, nodes)])
    keeper = DnsRecordKeeper(api.store, SystemClock(), made.problems, check=made.check, pause=made.pause)
    running = asyncio.create_task(keeper.run())
    yield made
    await cancel_and_wait(running)


async def test_the_records_follow_the_proxies_and_the_last_one_stays(server: PowerDns, leader: Leader) -> None:
    await leader.sees(FIRST, SECOND, SIX)
    assert server.addresses() == {FIRST, SECOND, SIX, FOREIGN}
    await leader.sees(FIRST)
    assert server.addresses() == {FIRST, SIX, FOREIGN}
    await leader.sees()
    assert server.addresses() == {FIRST, SIX, FOREIGN}
    await leader.sites.api.transactions.commit([Remove(kinds.NODE, "first")])
    await leader.sees(SECOND)
    assert server.addresses() == {SECOND, SIX, FOREIGN}
    assert server.addresses(OTHER) == {SECOND}
    assert not leader.findings()


async def test_a_refusal_is_reported_until_the_secret_is_corrected(server: PowerDns, leader: Leader) -> None:
    await leader.use(server, "hunter2")
    await leader.sees(FIRST)
    [problem] = leader.findings()
    assert problem.startswith(f"the DNS records of {SHOP} could not be updated") and "401" in problem
    await leader.use(server, TOKEN)
    await leader.sees(FIRST)
    assert (server.addresses(), leader.findings()) == ({FIRST, FOREIGN}, [])


async def test_a_swarm_on_standby_changes_nothing(server: PowerDns, leader: Leader) -> None:
    cluster = copy_of(leader.sites.api.snapshot.cluster)
    cluster.spec.labels[RESTORED_LABEL] = ""
    await leader.sites.api.transactions.commit([Update(cluster)])
    await leader.sees(FIRST)
    assert server.addresses() == {SECOND, FOREIGN}


@pytest.mark.parametrize(
    ("advertised", "label", "expected"),
    [
        ("203.0.113.7", None, ["203.0.113.7"]),
        ("10.0.0.7", None, []),
        ("10.0.0.7", "203.0.113.7, 2001:DB8::7", ["203.0.113.7", "2001:db8::7"]),
        ("203.0.113.7", "shop.example.com", []),
    ],
)
def test_a_private_address_gets_into_dns_only_by_the_label(advertised: str, label: str, expected: list[str]) -> None:
    node = types.Node(description={"address": advertised}, spec={"labels": {ADDRESS_LABEL: label} if label else {}})
    assert public_addresses(node) == expected
