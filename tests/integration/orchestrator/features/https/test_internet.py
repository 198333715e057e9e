"""Checks and orders with what stands between a swarm and its authority: balancers, caches, DNS providers and outages."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from lexicon._private.providers import namecheap, powerdns
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult
from swarm.v1.site_certificates_pb2 import SiteCertificate

from orchestrator.features.https import orders
from orchestrator.features.https.client import dns_provider
from orchestrator.features.https.client.jobs import run_acme_job
from orchestrator.features.https.issuers import LETS_ENCRYPT
from tests.support.https.balancer import FLEXIBLE, FULL, STRICT
from tests.support.https.name_servers import Zone, running_zone
from tests.support.https.pebble import running_pebble
from tests.support.https.proxy_node import balancer_before, running_node, service, snapshot
from tests.support.https.stub_server import TOKEN, Stub, problem_of

pytestmark = pytest.mark.slow
SHOP = "shop.example.com"


@pytest.fixture
def zone(job: AcmeJob) -> Iterator[Zone]:
    with running_zone() as made:
        job.spec.resolver, job.dns_port = made.resolver, made.port
        yield made


def run(job: AcmeJob, domain: str, *, order: bool = False) -> AcmeResult:
    job.order = order
    job.chains.clear()
    job.chains[domain] = b""
    return run_acme_job(job)[domain]


def issue(job: AcmeJob, domain: str) -> SiteCertificate:
    assert run(job, domain).problem.problem == ""
    result = run(job, domain, order=True)
    assert result.problem.problem == ""
    chain, key = result.issued.chain_pem, result.issued.private_key_pem
    return SiteCertificate(spec={"name": domain}, chain_pem=chain, private_key_pem=key)


def use_provider(job: AcmeJob, stub: Stub, *lines: str) -> None:
    settings = ("provider=powerdns", f"auth_token={TOKEN}", f"pdns_server={stub.url}", *lines)
    job.dns_settings, stub.created = "\n".join(settings).encode(), []


@pytest.mark.root
def test_orders_behind_cloudflare_and_a_redirecting_balancer(job: AcmeJob, tmp_path: Path) -> None:
    with (
        running_node(tmp_path / "proxy") as node,
        balancer_before(node, tmp_path) as balancer,
        running_pebble(tmp_path, http_port=balancer.ports[0]) as pebble,
    ):
        job.spec.directory, job.spec.resolver = pebble.directory, pebble.resolver
        job.spec.ca_pem, (job.http_port, job.https_port) = pebble.ca_file.read_text(), balancer.ports
        services = [service("a", SHOP, "www.example.com")]
        node.apply(snapshot(services, thumbprint=job.thumbprint))
        for domain in (SHOP, "www.example.com"):
            pebble.dns("add-a", domain, addresses=["127.0.0.1"])
        for balancer.mode, host in ((FLEXIBLE, SHOP), (FULL, "www.example.com")):
            balancer.always_use_https(host)
            issue(job, SHOP)

        for port, text in {job.http_port: "more than 10 redirects", node.host.closed_port: "does not follow"}.items():
            balancer.redirect = f"http://{SHOP}:{port}"
            assert text in run(job, SHOP).problem.problem

        balancer.mode, balancer.authority = STRICT, pebble.root
        balancer.always_use_https()
        found = run(job, SHOP).problem
        assert "526" in found.problem and "Always Use HTTPS" in found.advice
        balancer.redirect = ""
        node.apply(snapshot(services, thumbprint=job.thumbprint, certificates=[issue(job, SHOP)]))
        balancer.always_use_https()
        issue(job, SHOP)


def test_the_check_sees_a_new_or_corrected_record_despite_the_cache(job: AcmeJob, zone: Zone) -> None:
    zone.records["wrong.example.com.", "A"] = "127.0.0.2"
    for name, type_, value in (
        ("new", "A", "127.0.0.1"),
        ("wrong", "A", "127.0.0.1"),
        ("www", "CNAME", "new.example.com."),
    ):
        assert run(job, f"{name}.example.com").HasField("problem")
        zone.records[f"{name}.example.com.", type_] = value
        assert run(job, f"{name}.example.com").problem.problem == ""


def test_private_addresses_do_not_pass_for_lets_encrypt(job: AcmeJob, zone: Zone) -> None:
    """The check of a domain without a chain does not call the authority."""
    zone.records[f"{SHOP}.", "A"], job.spec.directory = "127.0.0.1", LETS_ENCRYPT
    found = run(job, SHOP).problem
    assert "private address" in found.problem and "--acme-dns-secret" in found.advice


def test_dns_01_serves_any_name_that_http_01_cannot(job: AcmeJob, stub: Stub) -> None:
    use_provider(job, stub)
    for name in ("open", "firewalled"):
        stub.pebble.dns("add-a", f"{name}.example.com", addresses=["127.0.0.1"])
    for name in ("open", "firewalled", "lan"):
        issue(job, f"{name}.example.com")
    assert [each.name for each in stub.created] == [
        f"_acme-challenge.{name}.example.com." for name in ("firewalled", "lan")
    ]

    found = run(job, "lan.foreign.org").problem
    assert found.kind == "dns-record" and "no A or AAAA record" in found.problem and "no such zone" in found.problem


def test_dns_01_follows_a_cname(job: AcmeJob, stub: Stub) -> None:
    use_provider(job, stub)
    stub.pebble.dns("set-cname", "_acme-challenge.foreign.org", target="proof.example.com.")
    issue(job, "*.foreign.org")
    assert [(each.zone, each.name) for each in stub.created] == [("example.com.", "proof.example.com.")]


def test_a_slow_provider_gets_time_and_a_wildcard_cname_is_no_delegation(
    job: AcmeJob, stub: Stub, zone: Zone, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, minutes = "_acme-challenge.apps.example.com.", 0

    def sleep(_: float) -> None:
        nonlocal minutes
        minutes += 1
        if minutes == 20:
            zone.records[name, "TXT"] = "proof"

    use_provider(job, stub)
    zone.records["*.apps.example.com.", "CNAME"] = "balancer.example.com."
    monkeypatch.setattr(dns_provider, "time", SimpleNamespace(sleep=sleep, monotonic=lambda: minutes * 60))
    with dns_provider.publish_txt_record(job, "*.apps.example.com", "proof"):
        assert (minutes, stub.created[0].name) == (20, name)


@pytest.mark.parametrize("delegated", ["apps.example.com", "Apps.example.com.", "apps"])
def test_ttl_is_a_number_and_delegated_applies_only_below_it(job: AcmeJob, stub: Stub, delegated: str) -> None:
    use_provider(job, stub, "ttl=300", f"delegated={delegated}")
    for domain in ("*.apps.example.com", "*.other.org", "*.webapps.example.com"):
        with dns_provider.publish_txt_record(job, domain, "proof"):
            pass
    assert [each.zone for each in stub.created] == ["apps.example.com.", "other.org.", "example.com."]
    assert stub.created[0].ttl == 300


def test_a_provider_that_reports_a_failure_fails_the_order(
    job: AcmeJob, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_provider(job, stub)
    monkeypatch.setattr(powerdns.Provider, "create_record", lambda *_: False)
    monkeypatch.setattr(dns_provider, "PROPAGATION_TIMEOUT", 0)
    assert (
        "did not create"
        in problem_of(dns_provider.publish_txt_record(job, "*.example.com", "x").__enter__).problem.problem
    )


def test_namecheap_gets_its_defaults_and_no_zone_with_mail(
    job: AcmeJob, zone: Zone, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []

    def post(url: str, params: dict[str, str]) -> None:
        calls.append(("sandbox" in url, params["ClientIP"]))
        raise OSError("no network")

    monkeypatch.setattr(namecheap, "requests", SimpleNamespace(post=post))
    job.dns_settings = b"provider=namecheap\nauth_username=ann\nauth_token=hunter2\nauth_sandbox=false"
    problem_of(dns_provider.publish_txt_record(job, "*.example.com", "proof").__enter__)
    zone.records["example.com.", "MX"] = "10 mail.example.com."
    found = problem_of(dns_provider.publish_txt_record(job, "*.example.com", "proof").__enter__).problem
    assert calls == [(False, "127.0.0.1")]
    assert "MX records" in found.problem and "CNAME" in found.advice


def test_a_refused_txt_record_is_not_blamed_on_port_80(
    job: AcmeJob, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_provider(job, stub)
    monkeypatch.setattr(powerdns.Provider, "create_record", lambda *_: True)
    monkeypatch.setattr(dns_provider, "PROPAGATION_TIMEOUT", 0)
    advice = run(job, "*.late.example.com", order=True).problem.advice
    assert "_acme-challenge" in advice and "port 80" not in advice


@pytest.mark.parametrize(("outage", "text"), [("maintenance", "maintenance"), ("gateway", "502"), ("drop", "closed")])
def test_an_outage_of_the_authority_is_no_failed_order(job: AcmeJob, stub: Stub, outage: str, text: str) -> None:
    job.spec.directory = f"{stub.url}/{outage}/directory"
    found = run(job, SHOP, order=True).problem
    assert found.kind == orders.UNREACHABLE and text in found.problem
