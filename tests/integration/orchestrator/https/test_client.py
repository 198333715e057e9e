"""The keeper and its child process with the real Pebble, on loopback. A small server stands in for the proxy, for the API of a
DNS provider, and for the answers of an authority that Pebble cannot give."""

from __future__ import annotations

import errno
import json
import socket
import threading
import time
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from swarm.clock import rfc3339, seconds_of
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult
from swarm.v1.routes_pb2 import AcmeSpec

from orchestrator.https import internal_ca, orders
from orchestrator.https.client import authority, checks, dns_provider
from orchestrator.https.client.problems import Problem
from orchestrator.https.keeper import run_client
from tests.support.https.pebble import Pebble, running_pebble
from tests.support.waiting import until
from tests.unit.orchestrator.api.support import Api
from tests.unit.orchestrator.https.support import Sites, shake_hands

pytestmark = pytest.mark.slow
TOKEN = "the-providers-token"
RENEW = 2_000_000_000


class Stub(ThreadingHTTPServer):
    pebble: Pebble
    thumbprint = ""
    rrsets: tuple[Any, ...] = ()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class Handler(BaseHTTPRequestHandler):
    server: Stub

    def do_GET(self) -> None:
        stub = self.server
        if self.path.startswith("/.well-known/acme-challenge/"):
            is_ours = not self.headers["Host"].startswith("parked.")
            self.reply(200, f"{self.path.rpartition('/')[2]}.{stub.thumbprint}" if is_ours else "for sale")
        elif self.path.startswith("/api/v1/"):  # PowerDNS
            self.reply(200 if self.headers["X-API-Key"] == TOKEN else 401, {"kind": "Native", "rrsets": stub.rrsets})
        elif self.path.startswith("/renewalInfo/"):
            self.reply(200, {"suggestedWindow": {"start": rfc3339(RENEW, 0), "end": rfc3339(RENEW + 60, 0)}})
        elif self.path == "/directory":
            self.reply(200, {name: f"{stub.url}/{name}" for name in ("newNonce", "newAccount", "renewalInfo")})
        else:
            self.reply(200, "<html>")

    def do_HEAD(self) -> None:
        self.reply(200, "")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.reply(429, {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too\nmany"})

    def do_PATCH(self) -> None:
        [rrset] = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["rrsets"]
        for record in rrset.get("records", ()):
            self.server.pebble.dns("set-txt", rrset["name"], value=record["content"].strip('"'))
        self.server.rrsets = (rrset,) if rrset.get("records") else ()
        self.reply(200, {})

    def reply(self, status: int, body: Any) -> None:
        self.send_response(status)
        self.send_header("Replay-Nonce", "bm9uY2U")
        self.send_header("Retry-After", "7200")
        self.end_headers()
        self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def stub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stub]:
    with (
        Stub(("127.0.0.1", 0), Handler) as server,
        running_pebble(tmp_path_factory.mktemp("pebble"), http_port=server.server_port) as server.pebble,
    ):
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
async def sites(stub: Stub) -> Sites:
    made, pebble = Sites(await Api().start()), stub.pebble
    await made.api.transactions.update(lambda snapshot: internal_ca.missing_keys(snapshot, time.time()))
    await made.configure(directory=pebble.directory, ca_pem=pebble.ca_file.read_text(), resolver=pebble.resolver)
    stub.thumbprint = made.api.snapshot.cluster.site_keys.acme_thumbprint
    return made


@pytest.fixture
def job(sites: Sites, stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AcmeJob:
    """For calls in this process, which save the start of a child."""
    monkeypatch.setenv("TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS", "")
    monkeypatch.setenv("TLDEXTRACT_CACHE_PATH", str(tmp_path))
    cluster = sites.api.snapshot.cluster
    keys = cluster.site_keys
    return AcmeJob(
        spec=cluster.spec.acme,
        account_key_pem=keys.acme_key_pem,
        thumbprint=keys.acme_thumbprint,
        http_port=stub.server_port,
    )


def problem_of(function: Any, *arguments: Any) -> AcmeResult:
    with pytest.raises(Problem) as caught:
        function(*arguments)
    return caught.value.result


async def test_orders_by_http_and_dns(sites: Sites, stub: Stub, tmp_path: Path) -> None:
    async def client(job: AcmeJob) -> Mapping[str, AcmeResult]:
        job.http_port = stub.server_port
        return await run_client(job)

    pebble, before = stub.pebble, stub.pebble.orders()
    await sites.secret("dns", f"\ufeffprovider=powerdns\r\nauth-token = {TOKEN}\r\npdns_server={stub.url}\r\n".encode())
    await sites.configure(dns_secret="dns", email="admin@example.com")
    await sites.route("web", "shop.example.com", "*.apps.example.com", "one.apps.example.com")
    async with sites.leading(client):
        await until(lambda: sites.state("shop.example.com").kind == "dns-record")
        pebble.dns("add-a", "shop.example.com", addresses=["127.0.0.1"])
        await until(
            lambda: sites.state("shop.example.com").state == sites.state("one.apps.example.com").state == "valid"
        )

    for domain in ("shop.example.com", "one.apps.example.com"):
        shake_hands(orders.serving(sites.api.snapshot, domain), pebble.root.encode(), domain, tmp_path)
    stored = sites.stored("shop.example.com")
    assert stored.registered_domain == "example.com"
    assert time.time() < seconds_of(stored.renew_at) < seconds_of(stored.expires_at)
    assert pebble.orders() == before + 2
    assert stub.rrsets == ()


def test_checks_name_the_wrong_record(job: AcmeJob, stub: Stub) -> None:
    """The stub listens on 127.0.0.1 only."""
    for domain, addresses in {"good": ["127.0.0.1"], "parked": ["127.0.0.1"], "closed": ["127.0.0.2"]}.items():
        stub.pebble.dns("add-a", f"{domain}.example.com", addresses=addresses)
    stub.pebble.dns("add-a", "half.example.com", addresses=["127.0.0.1", "127.0.0.2"])
    checks.check_domain(job, "good.example.com")

    for domain, kind, text in (
        ("none", "dns-record", "no A or AAAA record"),
        ("parked", "dns-record", "A record leads to 127.0.0.1, where a server outside this swarm answers"),
        ("closed", "port-closed", "127.0.0.2, where port 80 does not answer (connection refused)"),
        ("half", "dns-record", "A record leads to 127.0.0.2"),
    ):
        found = problem_of(checks.check_domain, job, f"{domain}.example.com").problem
        assert found.kind == kind and text in found.problem


def test_a_leader_without_ipv6_does_not_judge_aaaa_records(
    job: AcmeJob, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = socket.create_connection

    def only_ipv4(address: tuple[str, int], *rest: Any) -> socket.socket:
        if ":" in address[0]:
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        return connect(address, *rest)

    stub.pebble.dns("add-a", "both.example.com", addresses=["127.0.0.1"])
    stub.pebble.dns("add-aaaa", "both.example.com", addresses=["::1"])
    monkeypatch.setattr(socket, "create_connection", only_ipv4)

    assert checks.check_domain(job, "both.example.com") == "::1"


def test_failed_orders_say_why(job: AcmeJob, stub: Stub) -> None:
    stub.pebble.dns("add-a", "parked.example.org", addresses=["127.0.0.1"])
    refused = problem_of(authority.order, job, "parked.example.org").problem
    assert refused.kind == "order-failed" and "for sale" in refused.problem and "port 80" in refused.advice

    job.spec.ca_pem = ""
    untrusted = problem_of(authority.order, job, "shop.example.com").problem
    assert untrusted.kind == orders.UNREACHABLE and "certificate verify failed" in untrusted.problem

    job.spec.directory = f"{stub.url}/page"
    assert "did not respond as an ACME server" in problem_of(authority.order, job, "shop.example.com").problem.problem

    job.spec.directory = f"{stub.url}/directory"
    limited = problem_of(authority.order, job, "shop.example.com")
    assert (limited.problem.kind, limited.problem.problem) == ("rate-limit", "127.0.0.1 says: too many")
    assert 3600 < limited.retry_after <= 7200


def test_the_authority_suggests_a_renewal(job: AcmeJob, sites: Sites, stub: Stub) -> None:
    issued = internal_ca.issue(sites.api.snapshot.cluster.site_keys, ["a.test"], time.time())
    job.chains["a.test"] = issued["a.test"].chain_pem
    for directory, earliest, latest in (("directory", RENEW, RENEW + 60), ("page", 0, 0)):
        job.spec.CopyFrom(AcmeSpec(directory=f"{stub.url}/{directory}"))
        assert earliest <= authority.suggested_renewals(job, ["a.test"]).get("a.test", 0) <= latest


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ("", "needs a DNS provider"),
        ("hunter2", "lines KEY=VALUE"),
        ("provider=hunter2", "is not known"),
        ("provider=powerdns\nauth_token=hunter2\npdns_server=URL", "did not create the TXT record: 401"),
        ("provider=powerdns\nauth_token=hunter2\0\u20ac\npdns_server=URL/hunter2", "did not create the TXT record"),
    ],
)
def test_problems_of_the_dns_provider_show_no_credentials(job: AcmeJob, stub: Stub, settings: str, text: str) -> None:
    job.dns_settings = settings.replace("URL", stub.url).encode()
    found = problem_of(dns_provider.published(job, "*.example.com", "proof").__enter__).problem

    assert found.kind == "dns-provider" and text in found.problem
    assert "hunter2" not in str(found)
