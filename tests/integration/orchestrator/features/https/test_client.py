"""The keeper and its child process with the real Pebble, on loopback."""

import errno
import socket
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.clock import seconds_of
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult
from swarm.v1.routes_pb2 import AcmeSpec

from orchestrator.features.https import internal_ca, orders
from orchestrator.features.https.client import authority, checks, dns_provider
from orchestrator.features.https.keeper import run_acme_client
from tests.support.https.keeper import Sites, shake_hands
from tests.support.https.stub_server import RENEW, TOKEN, Stub, problem_of
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_orders_by_http_and_dns(sites: Sites, stub: Stub, tmp_path: Path) -> None:
    async def client(job: AcmeJob) -> Mapping[str, AcmeResult]:
        job.http_port = stub.server_port
        return await run_acme_client(job)

    pebble, before = stub.pebble, stub.pebble.orders()
    await sites.secret("dns", f"\ufeffprovider=powerdns\r\nauth-token = {TOKEN}\r\npdns_server={stub.url}\r\n".encode())
    await sites.configure(dns_secret="dns", email="admin@example.com")
    pebble.dns("add-a", "shop.example.com", addresses=["127.0.0.1"])
    await sites.route("web", "shop.example.com", "*.apps.example.com", "one.apps.example.com")
    async with sites.leading(client):
        await until(
            lambda: sites.state("shop.example.com").state == sites.state("one.apps.example.com").state == "valid"
        )

    for domain in ("shop.example.com", "one.apps.example.com"):
        shake_hands(orders.certificate_in_use(sites.api.snapshot, domain), pebble.root.encode(), domain, tmp_path)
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
        ("half", "dead-address", "A record leads to 127.0.0.2"),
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
    refused = problem_of(authority.order_certificate, job, "parked.example.org").problem
    assert refused.kind == "order-failed" and "for sale" in refused.problem and "port 80" in refused.advice

    job.spec.ca_pem = ""
    untrusted = problem_of(authority.order_certificate, job, "shop.example.com").problem
    assert untrusted.kind == orders.UNREACHABLE and "certificate verify failed" in untrusted.problem

    job.spec.directory = f"{stub.url}/page"
    assert (
        "did not respond as an ACME server"
        in problem_of(authority.order_certificate, job, "shop.example.com").problem.problem
    )

    job.spec.directory = f"{stub.url}/directory"
    limited = problem_of(authority.order_certificate, job, "shop.example.com")
    assert (limited.problem.kind, limited.problem.problem) == ("rate-limit", "127.0.0.1 says: too many")
    assert 3600 < limited.retry_after <= 7200


def test_the_authority_suggests_a_renewal(job: AcmeJob, sites: Sites, stub: Stub) -> None:
    issued = internal_ca.issue_certificates(sites.api.snapshot.cluster.site_keys, ["a.test"], time.time())
    job.chains["a.test"] = issued["a.test"].chain_pem
    for directory, earliest, latest in (("directory", RENEW, RENEW + 60), ("page", 0, 0)):
        job.spec.CopyFrom(AcmeSpec(directory=f"{stub.url}/{directory}"))
        assert earliest <= authority.suggested_renewal_times(job, ["a.test"]).get("a.test", 0) <= latest


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ("", "needs a DNS provider"),
        ("hunter2", "lines KEY=VALUE"),
        ("provider=hunter2", "is not known"),
        ("provider=powerdns\nauth_token=hunter2\npdns_server=URL", "did not create the TXT record: 401"),
        ("provider=powerdns\nauth_token=hunter2\npdns_server=URL", "*** has expired"),
        ("provider=powerdns\nttl=hunter2", "ttl"),
        ("provider=powerdns\nauth_token=hunter2\u20ac\npdns_server=URL/hunter2", "did not create the TXT record"),
    ],
)
def test_problems_of_the_dns_provider_show_no_credentials(job: AcmeJob, stub: Stub, settings: str, text: str) -> None:
    job.dns_settings = settings.replace("URL", stub.url).encode()
    found = problem_of(dns_provider.publish_txt_record(job, "*.example.com", "proof").__enter__).problem

    assert found.kind == "dns-provider" and text in found.problem
    assert "hunter2" not in str(found) and "2retnuh" not in str(found)
