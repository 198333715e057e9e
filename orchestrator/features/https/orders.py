"""Decides when to check a domain and when to order its certificate, and records the results. Pure.

An *order* asks the ACME authority for a certificate. A *check* is our own test that the domain leads to this swarm. A
domain's first order waits until a recent check has reached a proxy. A renewal that is due goes ahead despite a failed check,
because the check can be wrong. Checks do not use up the authority's rate limits, so a failed check is repeated within a
minute.

A failed order is retried with backoff. Each order is stored before it starts, so the rate limits include it even if the
leader dies. The next leader then simply orders again.
"""

import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from swarm.basics.clock import rfc3339, seconds_of, timestamp
from swarm.basics.errors import FailedPrecondition, NotFound, ResourceExhausted
from swarm.v1.acme_pb2 import AcmeResult
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteOrder, SiteProblem

from orchestrator.core.identity.authority import DAY
from orchestrator.core.queries.standby import ON_STANDBY, is_on_standby
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.features.https.issuers import INTERNAL, LETS_ENCRYPT, wildcard_of
from orchestrator.features.https.upkeep import RATE_LIMIT, install_certificate, reset_backoff

MINUTE, HOUR, WEEK = 60.0, 3600.0, 7 * DAY
# Hourly while users set a site up. Then daily, because Let's Encrypt pauses a name that keeps failing.
BACKOFF = (MINUTE, 10 * MINUTE, *[HOUR] * 48, DAY)
MAX_OUTAGE_DELAY = 10 * MINUTE
HISTORY = 4 * WEEK  # how long orders count against the limits
DNS_RECORD = "dns-record"
DEAD_ADDRESS = "dead-address"  # the kind of a check that reached a proxy, but not at each address
ORDER_FAILED = "order-failed"
UNREACHABLE = "authority-unreachable"  # the kind of a failure by an outage of the authority, or of the way there
CHECK_PERIOD = 12 * HOUR  # of a domain without problems
CHECK_LIFE = 10 * MINUTE  # an order that waited longer for its turn needs a new check


@dataclass(frozen=True)
class _RateLimit:
    """A rate limit of Let's Encrypt, as a token bucket that holds `orders` tokens and refills steadily within `period`.

    Each order for which `counts` is true takes a token. Certificates with the same `group` share one bucket."""

    orders: int
    period: float
    of: str  # completes "N … " in a message
    counts: Callable[[SiteOrder], bool]
    group: Callable[[SiteCertificate], str]
    delays_renewals: bool = True


# Other authorities state their limits when they refuse an order. An order with an unknown result is assumed to succeed.
_RATE_LIMITS = (
    _RateLimit(300, 3 * HOUR, "orders in 3 hours", lambda o: not o.renewal, lambda _: "", delays_renewals=False),
    _RateLimit(5, HOUR, "failed orders of a domain in an hour", lambda o: o.failed, lambda c: c.id),
    _RateLimit(5, WEEK, "certificates for a domain in a week", lambda o: not o.failed, lambda c: c.id),
    _RateLimit(
        50,
        WEEK,
        "new certificates in a week for a registered domain and all its subdomains",
        lambda o: not o.failed and not o.renewal,
        lambda c: c.registered_domain,
        delays_renewals=False,
    ),
)


@dataclass(frozen=True)
class DueDomains:
    """Domains to check and to order now, the most urgent first."""

    checks: list[str]
    orders: list[str]


def due_domains(snapshot: Snapshot, checked: Mapping[str, float], busy: Collection[str], now: float) -> DueDomains:
    """The domains that are due for a check or an order.

    `checked` says when this leader last began to check each domain. `busy` are the domains with a running order."""
    if is_on_standby(snapshot.cluster):
        return DueDomains([], [])  # orders would use up the rate limits of the original, and change its DNS records
    checks, orders = [], []
    for certificate in snapshot.table(kinds.SITE_CERTIFICATE):
        domain = certificate.spec.name
        if not certificate.in_use or certificate.wanted_issuer == INTERNAL or domain in busy:
            continue
        last, order_at = checked.get(domain, -math.inf), _next_order_time(certificate)
        if certificate.HasField("check"):
            period = min(MINUTE, max(1.0, (last - seconds_of(certificate.check.since)) / 4))
        elif certificate.HasField("failure") and certificate.unchecked_address:
            period = MINUTE
        else:
            period = CHECK_LIFE if order_at <= now else CHECK_PERIOD
        is_outdated = any(last < at <= now for at in (order_at, seconds_of(certificate.retry_at)))
        needs_check = is_outdated or last + period <= now
        may_order = (
            _may_order_despite_failed_check(certificate, now) if certificate.HasField("check") else not needs_check
        )
        if order_at <= now and may_order:
            orders.append((seconds_of(certificate.expires_at), domain))
        elif needs_check:
            checks.append((last, domain))
    return DueDomains([domain for _, domain in sorted(checks)], [domain for _, domain in sorted(orders)])


def _may_order_despite_failed_check(certificate: SiteCertificate, now: float) -> bool:
    """Whether to order anyway: the current ACME certificate is due for renewal, or some address has passed the check."""
    must_renew = certificate.issuer != INTERNAL and seconds_of(certificate.renew_at) <= now
    return must_renew or certificate.check.kind == DEAD_ADDRESS


def _next_order_time(certificate: SiteCertificate) -> float:
    renew_at = seconds_of(certificate.renew_at) if _is_signed_by_wanted_issuer(certificate) else 0.0
    return max(renew_at, seconds_of(certificate.retry_at))


def _is_signed_by_wanted_issuer(certificate: SiteCertificate) -> bool:
    return certificate.issuer == certificate.wanted_issuer


def record_check_result(certificate: SiteCertificate, result: AcmeResult, now: float) -> None:
    """Writes the result of a domain's check into the certificate, and renews earlier if the authority suggests that.

    If the previous check had found a problem that is now gone, the backoff after a failed order is reset."""
    certificate.registered_domain = result.registered_domain or certificate.registered_domain
    if result.HasField("problem"):
        _set_problem(certificate.check, result.problem, now)
    else:
        is_mended = certificate.HasField("check") or (certificate.unchecked_address and not result.unchecked_address)
        certificate.ClearField("check")
        certificate.unchecked_address = result.unchecked_address
        if is_mended and certificate.HasField("failure"):  # the same fault may have failed the last order
            reset_backoff(certificate, now)
    if _is_signed_by_wanted_issuer(certificate) and 0 < result.renew < seconds_of(certificate.renew_at):
        certificate.renew_at.CopyFrom(timestamp(result.renew))


def try_to_begin_order(snapshot: Snapshot, certificate: SiteCertificate, now: float) -> bool:
    """Records a new order in `certificate`. If that would exceed a rate limit, records the delay instead and returns
    False."""
    order = SiteOrder(at=timestamp(now), renewal=_is_signed_by_wanted_issuer(certificate))
    until, limit = _rate_limited_until(snapshot, certificate, order)
    if until > now:
        problem = f"Let's Encrypt allows only {limit}"
        _record_failure(certificate, SiteProblem(kind=RATE_LIMIT, problem=problem), until, now)
        return False
    recent = [each for each in certificate.orders if seconds_of(each.at) > now - HISTORY]
    certificate.ClearField("orders")
    certificate.orders.extend([*recent, order])
    certificate.retry_at.CopyFrom(timestamp(now))
    return True


def _rate_limited_until(snapshot: Snapshot, certificate: SiteCertificate, order: SiteOrder) -> tuple[float, str]:
    """Returns the earliest time at which the rate limits of Let's Encrypt allow the order.

    Also returns a description of the limit that sets this time. For other authorities, returns 0 and ""."""
    held = [(0.0, "")]
    if certificate.wanted_issuer != LETS_ENCRYPT:
        return held[0]
    for limit in _RATE_LIMITS:
        if order.renewal and not limit.delays_renewals:
            continue
        times = sorted(
            seconds_of(each.at)
            for other in snapshot.table(kinds.SITE_CERTIFICATE)
            if limit.group(other) == limit.group(certificate)
            for each in other.orders
            if limit.counts(each)
        )
        refill, full_at = limit.period / limit.orders, 0.0
        for at in times:
            full_at = max(full_at, at) + refill
        held.append((full_at - limit.period + refill, f"{limit.orders} {limit.of}"))
    return max(held)


def record_order_result(certificate: SiteCertificate, result: AcmeResult, now: float) -> None:
    """Writes the result of an order into `certificate`.

    After a failure, the current certificate chain and key stay, and the time of the next attempt is set."""
    if result.HasField("issued"):
        install_certificate(certificate, result.issued, certificate.wanted_issuer, now)
        certificate.ClearField("failure")
        certificate.failures = 0
        return
    if result.problem.kind == UNREACHABLE:
        lasted = now - seconds_of(certificate.failure.since) if certificate.HasField("failure") else 0.0
        delay = min(max(MINUTE, lasted), MAX_OUTAGE_DELAY)
        del certificate.orders[-1:]
    else:
        delay = BACKOFF[min(certificate.failures, len(BACKOFF) - 1)]
        if certificate.issuer != INTERNAL:  # retries are more frequent around the expiry
            delay = min(delay, max(HOUR, abs(seconds_of(certificate.expires_at) - now) / 2))
        if certificate.orders:
            certificate.orders[-1].failed = True
        certificate.failures += 1
    _record_failure(certificate, result.problem, now + max(delay, min(result.retry_after, WEEK)), now)


def _record_failure(certificate: SiteCertificate, problem: SiteProblem, retry_at: float, now: float) -> None:
    _set_problem(certificate.failure, problem, now)
    certificate.retry_at.CopyFrom(timestamp(retry_at))


def _set_problem(stored: SiteProblem, found: SiteProblem, now: float) -> None:
    stored.kind, stored.problem, stored.advice = found.kind, found.problem, found.advice
    if not stored.HasField("since"):
        stored.since.CopyFrom(timestamp(now))


def certificate_in_use(snapshot: Snapshot, domain: str) -> SiteCertificate | None:
    """Returns the swarm-managed certificate of the domain, or else of its wildcard. Ignores those that no route needs.

    Proxies present that certificate, unless a route of the domain names a secret with the user's own certificate."""
    found = map(snapshot.table(kinds.SITE_CERTIFICATE).by_name, (domain, wildcard_of(domain)))
    return next((each for each in found if each is not None and each.in_use), None)


def changes_to_renew_now(snapshot: Snapshot, domain: str, now: float) -> list[Change]:
    """Returns the changes that make the domain's certificate due for renewal now.

    Raises FailedPrecondition if the swarm was restored and is still on standby, NotFound if it manages no certificate for
    the domain, and ResourceExhausted while a rate limit delays the next order."""
    if is_on_standby(snapshot.cluster):
        raise FailedPrecondition(f"the certificate of {domain} cannot be renewed: {ON_STANDBY}")
    stored = certificate_in_use(snapshot, domain)
    if stored is None:
        raise NotFound(
            f"the swarm issues no certificate for {domain!r}; `swarmctl route ls` shows the issuers, "
            "and `swarmctl secret update` replaces a certificate of your own"
        )
    if stored.failure.kind == RATE_LIMIT and seconds_of(stored.retry_at) > now:
        until = rfc3339(stored.retry_at.seconds, 0)
        raise ResourceExhausted(
            f"a certificate for {domain} cannot be ordered before {until}: {stored.failure.problem}"
        )
    changed = copy_of(stored)
    changed.renew_at.CopyFrom(timestamp(now))
    reset_backoff(changed, now)
    return [Update(changed)]
