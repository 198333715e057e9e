"""Decides which certificates must exist, and which of them the proxies get. Pure.

Each domain starts with a certificate of the swarm's internal CA, so it works at once. If the domain needs an ACME
authority, the module `orders` later replaces that certificate. A certificate that no route needs stays until it expires,
because authorities limit new orders.
"""

import hashlib
from collections.abc import Callable, Iterable, Mapping

from swarm.basics.clock import is_ahead, seconds_of, timestamp
from swarm.basics.ids import IdSource
from swarm.specs.https.proxies import THROWAWAY_ENDING
from swarm.v1.acme_pb2 import Issued
from swarm.v1.routes_pb2 import ROUTE_ISSUER_INTERNAL, AcmeSpec, Route
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteCertificateSpec
from swarm.v1.types_pb2 import Secret

from orchestrator.core.identity.authority import DAY
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Change, Create, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.features.https.internal_ca import VALIDITY
from orchestrator.features.https.issuers import INTERNAL, default_issuer, wildcard_of

SHORT_LIFE = 10 * DAY  # such a certificate is renewed with half of its life left, others with a third
RATE_LIMIT = "rate-limit"  # the kind of a failure whose delay nothing shortens

type Sign = Callable[[Iterable[str]], Mapping[str, Issued]]  # with the internal CA, by domain


def reconcile_certificates(
    snapshot: Snapshot, directory: str, now: float, *, sign: Sign, ids: IdSource
) -> list[Change]:
    """Returns the changes that create, renew and remove certificates, as far as that needs no call to an ACME authority.

    `directory` is the URL of the swarm's ACME authority, or empty."""
    table, wanted = snapshot.table(kinds.SITE_CERTIFICATE), wanted_issuers(snapshot, directory, now)
    issued = sign(
        [name for name, issuer in wanted.items() if _needs_signing_by_internal_ca(table.by_name(name), issuer, now)]
    )
    settings = _acme_settings_digest(snapshot)
    changes: list[Change] = []
    for domain, issuer in wanted.items():
        stored = table.by_name(domain)
        changed = copy_of(stored) if stored else SiteCertificate(id=ids(), spec=SiteCertificateSpec(name=domain))
        if domain in issued:
            install_certificate(changed, issued[domain], INTERNAL, now)
        _mark_in_use_and_set_issuer(changed, issuer, settings, now)
        if changed != stored:
            changes.append(Update(changed) if stored else Create(changed))
    for stored in table:
        if stored.spec.name not in wanted:
            changes += _changes_for_unneeded_certificate(stored, now)
    return changes


def _mark_in_use_and_set_issuer(certificate: SiteCertificate, issuer: str, settings_digest: str, now: float) -> None:
    """Records that a route needs the certificate, and that `issuer` should sign it.

    If the issuer has changed, the recorded problems and orders are cleared. If the ACME settings have changed, the backoff
    is reset."""
    if certificate.wanted_issuer != issuer:
        for field in ("check", "failure", "retry_at", "orders"):
            certificate.ClearField(field)
    if issuer != INTERNAL and (certificate.wanted_issuer, certificate.settings_digest) != (issuer, settings_digest):
        certificate.settings_digest = settings_digest
        reset_backoff(certificate, now)
    certificate.wanted_issuer, certificate.in_use = issuer, True


def _changes_for_unneeded_certificate(stored: SiteCertificate, now: float) -> list[Change]:
    """Marks a certificate that no route needs as unused. Removes it once it has expired, or at once for a `.invalid`
    domain, which is only for tests."""
    if seconds_of(stored.expires_at) <= now or stored.spec.name.endswith(THROWAWAY_ENDING):
        return [Remove(kinds.SITE_CERTIFICATE, stored.id)]
    if not stored.in_use:
        return []
    changed = copy_of(stored)
    changed.in_use = False
    return [Update(changed)]


def wanted_issuers(snapshot: Snapshot, directory: str, now: float) -> dict[str, str]:
    """Maps each domain that needs a certificate to its issuer.

    If the swarm has a DNS provider, domains that match a wildcard certificate of the ACME authority share it, and only the
    wildcard is listed. They keep sharing it after the wildcard's own route is removed, because separate orders could exceed
    the authority's rate limits."""
    routed = {
        domain: INTERNAL if route.issuer == ROUTE_ISSUER_INTERNAL else default_issuer(domain, directory)
        for domain, route in certificate_route_by_domain(snapshot).items()
        if not route.certificate.name
    }
    if dns_secret(snapshot) is None:
        return routed
    table = snapshot.table(kinds.SITE_CERTIFICATE)

    def is_issued(domain: str) -> bool:
        stored = table.by_name(domain)
        return stored is not None and stored.issuer == directory and seconds_of(stored.expires_at) > now

    wanted = {}
    for domain, issuer in routed.items():
        wildcard = wildcard_of(domain)
        if is_issued(wildcard):
            is_covered = routed.get(wildcard, directory) == directory
        else:  # a domain keeps its own certificate until the wildcard's arrives
            is_covered = routed.get(wildcard) == directory and not is_issued(domain)
        wanted[wildcard if is_covered and issuer == directory else domain] = issuer
    return wanted


def certificate_route_by_domain(snapshot: Snapshot) -> dict[str, Route]:
    """Maps each domain to the one of its routes whose certificate settings apply.

    A route that names a certificate or an issuer wins over the others."""
    routes = (route for service in services_with_routes(snapshot) for route in service.spec.routes)
    return {
        route.domain: route for route in sorted(routes, key=lambda route: bool(route.certificate.name or route.issuer))
    }


def install_certificate(certificate: SiteCertificate, issued: Issued, issuer: str, now: float) -> None:
    """Puts the issued chain and key into `certificate`, and sets its issuer, expiry and renewal time."""
    life = issued.expires - now
    certificate.chain_pem, certificate.private_key_pem = issued.chain_pem, issued.private_key_pem
    certificate.issuer = issuer
    certificate.expires_at.CopyFrom(timestamp(issued.expires))
    certificate.renew_at.CopyFrom(timestamp(issued.expires - life / (2 if life < SHORT_LIFE else 3)))


def reset_backoff(certificate: SiteCertificate, now: float) -> None:
    """Resets the backoff of failed orders, so that the certificate may be ordered as soon as its domain is checked again.

    A delay that a rate limit imposes is not shortened."""
    certificate.failures = 0
    if certificate.failure.kind != RATE_LIMIT or seconds_of(certificate.retry_at) < now:
        certificate.retry_at.CopyFrom(timestamp(now))


def acme_spec(snapshot: Snapshot) -> AcmeSpec:
    return require_cluster(snapshot).spec.acme


def dns_secret(snapshot: Snapshot) -> Secret | None:
    """Returns the secret with the DNS provider's name and credentials (`--acme-dns-secret`), or None."""
    return snapshot.table(kinds.SECRET).by_name(acme_spec(snapshot).dns_secret)


def _needs_signing_by_internal_ca(stored: SiteCertificate | None, issuer: str, now: float) -> bool:
    if stored is None:
        return True
    if stored.issuer != INTERNAL:
        return issuer == INTERNAL
    signed_at = seconds_of(stored.expires_at) - VALIDITY
    return seconds_of(stored.renew_at) <= now or is_ahead(signed_at, now)


def _acme_settings_digest(snapshot: Snapshot) -> str:
    secret = dns_secret(snapshot)
    settings = acme_spec(snapshot).SerializeToString(deterministic=True) + (secret.id.encode() if secret else b"")
    return hashlib.sha256(settings).hexdigest()[:16]
