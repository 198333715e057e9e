"""The internal CA, and what callers see of it."""

import ssl
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.specs.https.proxies import STAGING_DIRECTORY
from swarm.v1 import control_pb2 as control
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult
from swarm.v1.routes_pb2 import AcmeSpec, Route, RouteSecret
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.core.identity.authority import DAY
from orchestrator.core.store import Create, kinds
from orchestrator.features.findings.routes.sites import route_certificate_findings
from orchestrator.features.https import internal_ca, staging
from orchestrator.features.https.issuers import INTERNAL, LETS_ENCRYPT, acme_directory_url, default_issuer
from orchestrator.prometheus.counters import TaskCounters
from orchestrator.prometheus.metrics import manager_page
from tests.support.https.keeper import Sites, shake_hands
from tests.support.managers.api import CONTEXT, Api
from tests.support.waiting import until

LONG = f"{'a' * 63}.{'b' * 63}.test"


async def authority(api: Api) -> bytes:
    return (await api.service.GetSiteAuthority(control.GetSiteAuthorityRequest(), CONTEXT)).certificate_pem


async def test_a_lab_signs_every_domain_with_a_ca_of_its_own(tmp_path: Path) -> None:
    sites = Sites(api := await Api().start())
    ca_pem = await authority(api)
    async with sites.leading():
        await sites.route("web", "shop.example.com", "web.localhost", "*.app.test", LONG)
        await sites.route("many", *(f"site{number}.test" for number in range(500)))
        await until(lambda: len(api.snapshot.table(kinds.SITE_CERTIFICATE)) == 504)

    assert await authority(api) == ca_pem
    for domain in ("shop.example.com", "web.localhost", "*.app.test", LONG):
        shake_hands(sites.stored(domain), ca_pem, domain.replace("*", "any"), tmp_path)
        assert (sites.state(domain).issuer, sites.state(domain).state) == (INTERNAL, "valid")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(sites.stored(LONG), api.authority.certificate_pem, LONG, tmp_path)


async def test_renewal_on_request_shows_no_key() -> None:
    sites = Sites(api := await Api().start())
    async with sites.leading():
        await sites.route("web", "web.test")
        await until(lambda: sites.stored("web.test").in_use)
        first = sites.stored("web.test")
        response = await api.service.RenewSiteCertificate(
            control.RenewSiteCertificateRequest(domain="web.test"), CONTEXT
        )
        await until(lambda: sites.stored("web.test").private_key_pem != first.private_key_pem)
    cluster = await api.service.GetCluster(control.GetClusterRequest(), CONTEXT)

    seen = [response.SerializeToString(), cluster.SerializeToString(), *api.store.history.serialized_after(0)]
    assert not any(b"PRIVATE KEY" in data for data in seen)
    with pytest.raises(InvalidArgument, match="has no plain calls"):
        await api.service.RemoveObject(control.RemoveRequest(kind="site_certificate", reference="web.test"), CONTEXT)
    with pytest.raises(NotFound, match="route ls"):
        await api.service.RenewSiteCertificate(control.RenewSiteCertificateRequest(domain="other.test"), CONTEXT)


async def test_a_restored_swarm_keeps_its_keys_and_certificates() -> None:
    sites, restored = Sites(await Api().start()), Sites(Api())
    async with sites.leading():
        await sites.route("web", "web.test")
        await until(lambda: sites.stored("web.test").in_use)
    restored.api.store.restore(0, sites.api.store.capture()())
    async with restored.leading():
        await restored.route("next", "next.test")
        await until(lambda: restored.stored("next.test").in_use)

    assert restored.stored("web.test") == sites.stored("web.test")
    assert restored.api.snapshot.cluster.site_keys == sites.api.snapshot.cluster.site_keys


async def test_the_expiry_of_an_own_certificate_is_a_finding_and_a_metric() -> None:
    sites = Sites(api := await Api().start())
    await authority(api)
    own = internal_ca.issue_certificates(api.snapshot.cluster.site_keys, ["own.test"], api.clock.wall())["own.test"]
    secret = await sites.secret("own", b"\xef\xbb\xbf" + (own.private_key_pem + own.chain_pem).replace(b"\n", b"\r\n"))
    route = Route(domain="own.test", certificate=RouteSecret(id=secret.id, name="own"))
    await api.transactions.commit([Create(Service(id="web", spec=ServiceSpec(name="web", routes=[route])))])

    assert list(route_certificate_findings(api.snapshot, own.expires - 15 * DAY)) == []
    [found] = route_certificate_findings(api.snapshot, own.expires - 10 * DAY)
    assert (found.problem, found.advice) == (
        "from the secret own expires in 10 days",
        "swarmctl secret update own FILE",
    )
    page = manager_page(api.snapshot, api.log, 0, TaskCounters(since=0.0))
    assert b'swarm_route_certificate_expiry_timestamp_seconds{domain="own.test",issuer="secret own"}' in page


@pytest.mark.parametrize(
    "domain", ["web", "a.localhost", "*.a.test", "nas.home.arpa", "a.b.internal", "printer.local", "router.lan"]
)
def test_no_public_authority_is_asked_for_a_private_name(domain: str) -> None:
    assert default_issuer(domain, LETS_ENCRYPT) == INTERNAL


@pytest.mark.parametrize(
    ("given", "real", "lab"),
    [
        ("", LETS_ENCRYPT, False),
        ("off", "", False),
        ("https://acme.example.org/test", "https://acme.example.org/test", False),
        ("https://1.2.3.4/dir", "https://1.2.3.4/dir", False),
        ("https://10.0.0.1:14000/dir", "https://10.0.0.1:14000/dir", True),
        ("https://localhost:14000/dir", "https://localhost:14000/dir", True),
    ],
)
def test_a_lab_uses_only_private_authorities(given: str, real: str, lab: bool) -> None:
    assert acme_directory_url(AcmeSpec(directory=given), in_lab=False) == real
    assert acme_directory_url(AcmeSpec(directory=given), in_lab=True) == (real if lab else "")


async def test_a_test_order_spares_the_limits_of_lets_encrypt() -> None:
    api, jobs = await Api().start(), []

    async def client(job: AcmeJob) -> dict[str, AcmeResult]:
        jobs.append((job.spec.directory, job.order))
        return {"shop.example.com": AcmeResult(problem={"problem": "refused"} if job.order else None)}

    assert (
        await staging.order_test_certificate(api.snapshot, "shop.example.com", LETS_ENCRYPT, client)
    ).problem == "refused"
    with pytest.raises(FailedPrecondition, match="no ACME authority"):
        await staging.order_test_certificate(api.snapshot, "shop.test", LETS_ENCRYPT, client)
    assert jobs == [(STAGING_DIRECTORY, False), (STAGING_DIRECTORY, True)]


async def test_only_the_certificate_of_a_throwaway_domain_goes_with_its_route() -> None:
    sites = Sites(api := await Api().start())
    async with sites.leading():
        await sites.route("web", "web.test", "doctor-1.invalid")
        await until(lambda: len(api.snapshot.table(kinds.SITE_CERTIFICATE)) == 2)
        await sites.remove("web")
        await until(lambda: not sites.stored("web.test").in_use)
    assert [each.spec.name for each in api.snapshot.table(kinds.SITE_CERTIFICATE)] == ["web.test"]
