"""Months in the life of certificates, on a virtual clock. The authority counts as Let's Encrypt does."""

import itertools
import random
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from swarm.basics.clock import seconds_of
from swarm.basics.errors import ResourceExhausted
from swarm.basics.ids import id_source
from swarm.specs.https.routes import parse_route
from swarm.v1 import types_pb2 as types
from swarm.v1.acme_pb2 import AcmeResult, Issued
from swarm.v1.overview_pb2 import Finding
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteProblem

from orchestrator.core.store import Change, Create, Remove, Store, Update, copy_of, kinds
from orchestrator.features.findings.routes.sites import route_certificate_findings
from orchestrator.features.https import orders
from orchestrator.features.https.issuers import INTERNAL, LETS_ENCRYPT, acme_directory_url
from orchestrator.features.https.orders import DAY, HOUR, MINUTE, WEEK
from orchestrator.features.https.upkeep import reconcile_certificates

SHOP = "shop.example.com"
OTHER = "https://ca.example.org/directory"


class World:
    def __init__(self, seed: int = 0, life: float = 90 * DAY) -> None:
        self.rng, self.life, self.now = random.Random(seed), life, 1_800_000_000.0
        self.ids = id_source(self.rng)
        self.snapshot = Store().snapshot().with_changes([Create(types.Cluster(id="cluster"))])
        self.checked: dict[str, float] = {}
        self.wrong_records: set[str] = set()
        self.check_kind = "dns-record"
        self.check_takes = 0.0  # seconds
        self.refusal: AcmeResult | None = None
        self.crashes = 0.0  # the share of orders after which the leader dies
        self.suggested = 0.0
        self.unchecked = ""
        self.attempts: list[tuple[float, str]] = []
        self.issued: list[tuple[float, str]] = []

    def apply(self, *changes: Change) -> None:
        self.snapshot = self.snapshot.with_changes(changes)

    def route(self, name: str, *routes: str) -> None:
        spec = types.ServiceSpec(name=name, routes=[parse_route(text, "route") for text in routes])
        self.apply(Create(types.Service(id=name, spec=spec)))

    def configure(self, **settings: str) -> None:
        cluster = copy_of(self.snapshot.cluster)
        for field, value in settings.items():
            setattr(cluster.spec.acme, field, value)
        if name := settings.get("dns_secret"):
            self.apply(Create(types.Secret(id=name, number=1, spec=types.FileSpec(name=name))))
        self.apply(Update(cluster))

    def serving(self, domain: str = SHOP) -> SiteCertificate:
        found = orders.certificate_in_use(self.snapshot, domain)
        assert found is not None
        return found

    def findings(self) -> list[Finding]:
        return list(route_certificate_findings(self.snapshot, self.now))

    def run(self, seconds: float, step: float = 0.0) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += step or seconds
            directory = acme_directory_url(self.snapshot.cluster.spec.acme, in_lab=False)
            self.apply(*reconcile_certificates(self.snapshot, directory, self.now, sign=self._sign, ids=self.ids))
            for domain in orders.due_domains(self.snapshot, self.checked, (), self.now).checks:
                problem = SiteProblem(kind=self.check_kind, problem="wrong") if domain in self.wrong_records else None
                result = AcmeResult(problem=problem, renew=self.suggested, registered_domain="example.com")
                result.unchecked_address = self.unchecked
                self._change(domain, orders.record_check_result, result)
                self.checked[domain] = self.now
                self.now += self.check_takes
            for domain in orders.due_domains(self.snapshot, self.checked, (), self.now).orders:
                self._order(domain)

    def _sign(self, domains: Iterable[str], life: float = 90 * DAY) -> dict[str, Issued]:
        return {domain: Issued(chain_pem=self.ids().encode(), expires=self.now + life) for domain in domains}

    def _change(self, domain: str, change: Callable[..., Any], result: AcmeResult) -> None:
        changed = copy_of(stored := self.serving(domain))
        change(changed, result, self.now)
        if changed != stored:
            self.apply(Update(changed))

    def _order(self, domain: str) -> None:
        changed = copy_of(self.serving(domain))
        is_allowed = orders.try_to_begin_order(self.snapshot, changed, self.now)
        self.apply(Update(changed))
        if not is_allowed:
            return
        self.attempts.append((self.now, domain))
        if self.refusal is None:
            self.issued.append((self.now, domain))
        if self.rng.random() < self.crashes:
            self.checked.clear()
        else:
            self._change(
                domain,
                orders.record_order_result,
                self.refusal or AcmeResult(issued=self._sign([domain], self.life)[domain]),
            )


def refusal(kind: str = "order-failed", retry_after: float = 0.0) -> AcmeResult:
    return AcmeResult(problem=SiteProblem(kind=kind, problem="no"), retry_after=retry_after)


def fits_bucket(times: list[float], size: int, period: float) -> bool:
    """Whether a token bucket that refills within `period` allows all these times."""
    pairs = itertools.combinations(enumerate(sorted(times)), 2)
    return all(last - first + 1 <= size + (end - start + 1) * size / period for (first, start), (last, end) in pairs)


def gaps(world: World) -> list[float]:
    times = [at for at, _ in world.attempts]
    return [later - earlier for earlier, later in itertools.pairwise(times)]


@pytest.mark.parametrize("seed", range(2))
def test_no_certificate_expires_and_no_limit_is_exceeded(seed: int) -> None:
    world = World(seed, life=45 * DAY)
    domains = [f"site{number}.example.com" for number in range(60)]
    world.route("web", *domains, "web.test")
    world.crashes = 0.1
    for day in range(90):
        world.refusal = (
            refusal(world.rng.choice(["order-failed", orders.UNREACHABLE])) if world.rng.random() < 0.2 else None
        )
        world.run(DAY, step=8 * HOUR)
        for certificate in map(world.serving, [*domains, "web.test"]):
            assert seconds_of(certificate.expires_at) > world.now + 5 * DAY
            assert day < 21 or certificate.issuer == certificate.wanted_issuer

    first = {domain: at for at, domain in reversed(world.issued)}
    assert fits_bucket(list(first.values()), 50, WEEK)
    assert len(world.issued) < 5 * len(domains)


def test_a_leader_that_always_dies_stays_below_the_limit_of_duplicates() -> None:
    world = World()
    world.route("web", SHOP)
    world.crashes = 1.0
    world.run(3 * WEEK, step=HOUR)

    assert fits_bucket([at for at, _ in world.issued], 5, WEEK)
    assert "5 certificates for a domain in a week" in world.findings()[0].problem


@pytest.mark.parametrize(("life", "after"), [(90 * DAY, 60 * DAY), (160 * HOUR, 80 * HOUR)])
def test_renewal_leaves_a_third_or_half_of_a_short_life(life: float, after: float) -> None:
    world = World(life=life)
    world.route("web", SHOP)
    world.run(2.5 * after, step=4 * HOUR)

    assert gaps(world) == [after, after]


def test_the_authority_can_ask_for_an_early_renewal() -> None:
    world = World()
    world.route("web", SHOP)
    world.run(1)
    world.suggested = world.now + DAY
    world.run(DAY, step=HOUR)

    assert gaps(world) == [DAY]


def test_failed_orders_back_off_across_leaders_until_the_user_retries() -> None:
    world = World()
    world.route("web", SHOP)
    world.refusal = refusal()
    for _ in range(3):
        world.run(HOUR, step=MINUTE)
        world.checked.clear()
    assert gaps(world) == [MINUTE, 10 * MINUTE, HOUR, HOUR]
    world.run(WEEK, step=HOUR)
    assert gaps(world)[40] == HOUR and gaps(world)[-1] == DAY
    assert f"route renew {SHOP}" in world.findings()[0].advice

    world.refusal = None
    world.apply(*orders.changes_to_renew_now(world.snapshot, SHOP, world.now))
    world.run(1)
    assert (world.serving().issuer, world.findings()) == (LETS_ENCRYPT, [])


def test_the_51st_name_waits_only_for_one_refill() -> None:
    world = World()
    world.route("web", *(f"site{number}.example.com" for number in range(51)))
    world.run(4 * HOUR, step=10 * MINUTE)

    assert gaps(world) == [0] * 49 + [210 * MINUTE]


def test_an_outage_of_the_authority_does_not_add_to_the_backoff() -> None:
    world = World()
    world.route("web", SHOP)
    world.refusal = refusal(orders.UNREACHABLE)
    world.run(2 * HOUR, step=MINUTE)
    assert max(gaps(world)) == 10 * MINUTE
    world.refusal, world.attempts = refusal(), []
    world.run(12 * MINUTE, step=MINUTE)
    assert gaps(world)[:1] == [MINUTE]


@pytest.mark.parametrize("kind", ["dns-record", "port-closed", "dns-provider", "order-failed"])
@pytest.mark.parametrize("directory", ["", OTHER])
def test_no_failed_check_lets_a_certificate_expire(kind: str, directory: str) -> None:
    world = World()
    world.route("web", SHOP)
    world.run(1)
    world.configure(directory=directory)
    world.wrong_records, world.check_kind, world.check_takes = {SHOP}, kind, 11 * MINUTE
    for _ in range(40):
        world.run(5 * DAY)
        assert seconds_of(world.serving().expires_at) > world.now + 20 * DAY
    assert "may not be renewed: wrong" in world.findings()[0].problem


def test_a_dead_address_is_reported_and_holds_no_order_back() -> None:
    world = World()
    world.route("web", SHOP)
    world.wrong_records, world.check_kind, world.check_takes = {SHOP}, "dead-address", 5.0
    world.run(1)

    assert world.serving().issuer == LETS_ENCRYPT
    assert [each.kind for each in world.findings()] == ["dns-record"]


def test_nothing_shortens_a_rate_limit() -> None:
    world = World()
    world.route("web", SHOP)
    world.refusal = refusal("rate-limit", retry_after=5 * HOUR)
    world.run(1)
    world.configure(email="admin@example.com")
    with pytest.raises(ResourceExhausted, match="cannot be ordered before"):
        orders.changes_to_renew_now(world.snapshot, SHOP, world.now)
    world.run(6 * HOUR, step=HOUR)

    assert gaps(world) == [5 * HOUR]


def test_a_mended_record_ends_the_wait_within_a_minute() -> None:
    world = World()
    domains = [f"site{number}.example.com" for number in range(8)]
    world.route("web", *domains)
    world.wrong_records = set(domains)
    world.run(1)
    assert all(each.note for each in world.findings())
    world.run(WEEK, step=HOUR)
    assert [(each.name, each.severity) for each in world.findings()] == [
        (name, "warning") for name in (*domains[:5], "")
    ]

    assert world.attempts == []
    world.wrong_records.clear()
    world.run(MINUTE)
    assert (len(world.issued), world.findings()) == (8, [])


def test_a_record_that_the_leader_cannot_check_is_suspected_and_its_removal_ends_the_backoff() -> None:
    world = World()
    world.route("web", SHOP)
    world.unchecked, world.refusal = "2001:db8::1", refusal()
    world.run(6 * HOUR, step=HOUR)
    assert "AAAA record unless 2001:db8::1" in world.findings()[0].advice

    world.unchecked, world.refusal = "", None
    world.run(MINUTE)
    assert world.serving().issuer == LETS_ENCRYPT


def test_a_failed_renewal_keeps_the_certificate_and_grows_urgent() -> None:
    world = World()
    world.route("web", SHOP)
    world.run(1)
    first, world.refusal = world.serving().chain_pem, refusal()
    for days, severity, start in (
        (70, "warning", "expires in 20 days"),
        (18, "critical", "expires in 2 days"),
        (5, "critical", "has"),
    ):
        world.run(days * DAY, step=DAY)
        [found] = world.findings()
        assert found.severity == severity and found.problem.startswith(start)

    assert world.serving().chain_pem == first


def test_a_certificate_outlives_its_service_until_it_expires() -> None:
    world = World()
    world.route("web", SHOP)
    world.run(1)
    world.apply(Remove(kinds.SERVICE, "web"))
    world.run(30 * DAY)
    assert orders.certificate_in_use(world.snapshot, SHOP) is None
    world.route("web", SHOP)
    world.run(1)
    assert (world.serving().issuer, len(world.issued)) == (LETS_ENCRYPT, 1)

    world.apply(Remove(kinds.SERVICE, "web"))
    world.run(61 * DAY, step=DAY)
    assert (len(world.snapshot.table(kinds.SITE_CERTIFICATE)), len(world.issued)) == (0, 1)


def test_another_directory_reissues_and_the_old_chain_serves_until_then() -> None:
    world = World()
    world.route("web", SHOP)
    world.run(1)
    world.configure(directory=OTHER)
    world.refusal = refusal()
    world.run(1)
    assert world.serving().issuer == LETS_ENCRYPT
    world.refusal = None
    world.run(MINUTE)
    assert world.serving().issuer == OTHER

    world.configure(directory="off")
    world.run(1)
    assert world.serving().issuer == INTERNAL


def test_one_route_chooses_for_its_whole_domain() -> None:
    world = World()
    world.route("a", f"{SHOP}/a", "own.example.com/a,certificate=own")
    world.route("b", f"{SHOP}/b,issuer=internal", f"{SHOP}/c", "own.example.com/b")
    world.run(1)

    assert (world.serving().issuer, world.attempts) == (INTERNAL, [])
    assert orders.certificate_in_use(world.snapshot, "own.example.com") is None


def test_an_internal_certificate_that_a_wrong_clock_dated_ahead_is_replaced() -> None:
    world = World()
    world.route("a", f"{SHOP},issuer=internal")
    world.run(1)
    premature = world.serving().chain_pem
    world.now -= 2 * DAY
    world.run(1)

    assert world.serving().chain_pem != premature


def test_a_wildcard_replaces_the_orders_of_the_domains_that_it_covers() -> None:
    world = World()
    world.route("old", SHOP)
    world.run(1)
    world.configure(dns_secret="dns")
    world.route("any", "*.example.com")
    world.route("many", *(f"site{number}.example.com" for number in range(100)))
    world.refusal = refusal()
    world.run(1)
    assert world.serving().spec.name == SHOP
    world.refusal = None
    world.run(2 * MINUTE, step=MINUTE)
    world.apply(Remove(kinds.SERVICE, "any"))
    world.run(100 * DAY, step=10 * DAY)

    assert [domain for _, domain in world.issued] == [SHOP, "*.example.com", "*.example.com"]
    assert world.serving().spec.name == world.serving("site7.example.com").spec.name == "*.example.com"
