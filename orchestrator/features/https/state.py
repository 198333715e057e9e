"""Describes the certificate of a route, for `route ls`, `status` and metrics. Pure."""

from dataclasses import dataclass, replace

from swarm.basics.clock import rfc3339, seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.identity.keys import expiry
from swarm.specs.https.secrets import pem_of
from swarm.text.advice import swarmctl
from swarm.text.expiry import describe_expiry
from swarm.v1.routes_pb2 import Route, RouteSecret
from swarm.v1.site_certificates_pb2 import SiteCertificate

from orchestrator.core.identity.authority import DAY
from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.https.issuers import INTERNAL, issuer_host
from orchestrator.features.https.orders import DEAD_ADDRESS, DNS_RECORD, ORDER_FAILED, certificate_in_use
from orchestrator.features.https.upkeep import RATE_LIMIT, certificate_route_by_domain

VALID, PENDING, FAILING, EXPIRING, EXPIRED = "valid", "pending", "failing", "expiring", "expired"
EXPIRES_SOON = 14 * DAY


@dataclass(frozen=True)
class CertificateState:
    issuer: str  # "internal", "secret NAME", or the host of the ACME authority
    state: str
    name: str = ""  # the domain, or the wildcard that covers it
    expires_at: float = 0.0  # 0 until the issuer has signed one
    kind: str = ""  # of the finding
    problem: str = ""  # completes a sentence that begins with "certificate NAME"
    advice: str = ""
    since: float = 0.0


def certificate_state(snapshot: Snapshot, route: Route, now: float) -> CertificateState:
    """Returns the state of a domain's certificate. If the domain has several routes, `route` must be the one whose
    certificate settings apply."""
    if route.certificate.name:
        return _state_from_secret(snapshot, route.domain, route.certificate, now)
    certificate = certificate_in_use(snapshot, route.domain)
    return _state_of_swarm_certificate(certificate, now) if certificate else CertificateState("", PENDING, route.domain)


def certificate_states(snapshot: Snapshot, now: float) -> list[CertificateState]:
    """Returns the state of each certificate that a route uses, sorted by name."""
    routes = certificate_route_by_domain(snapshot)
    states = {state.name: state for state in (certificate_state(snapshot, route, now) for route in routes.values())}
    return [states[name] for name in sorted(states)]


def _state_from_secret(snapshot: Snapshot, domain: str, reference: RouteSecret, now: float) -> CertificateState:
    issuer, secret = f"secret {reference.name}", snapshot.table(kinds.SECRET).get(reference.id)
    try:
        expires_at = expiry(pem_of(secret.spec.data if secret else b""))
    except InvalidArgument, ValueError:  # the API refuses such a secret, and proxies report it
        return CertificateState(issuer, FAILING, domain)
    if expires_at - now > EXPIRES_SOON:
        return CertificateState(issuer, VALID, domain, expires_at)
    state = EXPIRING if expires_at > now else EXPIRED
    problem = f"from the secret {reference.name} {describe_expiry(expires_at - now)}"
    advice = swarmctl("secret update {} FILE", reference.name)
    return CertificateState(issuer, state, domain, expires_at, "site-expiring", problem, advice)


def _state_of_swarm_certificate(certificate: SiteCertificate, now: float) -> CertificateState:
    """Returns the state of a certificate that the swarm signs or orders itself, with its problem and advice if it has
    any."""
    name, expires_at = certificate.spec.name, seconds_of(certificate.expires_at)
    is_issued, left = certificate.issuer == certificate.wanted_issuer, expires_at - now
    found = CertificateState(
        issuer_host(certificate.wanted_issuer), VALID if is_issued else PENDING, name, expires_at if is_issued else 0.0
    )
    # A dead address can explain a failed validation, but not an outage or a rate limit.
    is_unrelated = certificate.check.kind == DEAD_ADDRESS and certificate.failure.kind not in ("", ORDER_FAILED)
    blames_check = certificate.HasField("check") and not is_unrelated
    problem = certificate.check if blames_check else certificate.failure
    is_late = left < min(EXPIRES_SOON, (expires_at - seconds_of(certificate.renew_at)) / 2)
    if certificate.issuer != INTERNAL and (is_late or left <= 0):
        found = replace(
            found, state=EXPIRING if left > 0 else EXPIRED, kind="site-expiring", problem=describe_expiry(left)
        )
    if not problem.kind:
        return replace(found, advice=swarmctl("route renew {}", name)) if found.kind else found
    verb = "cannot" if certificate.HasField("failure") else "may not"
    lead = "cannot be ordered" if certificate.issuer == INTERNAL else f"{describe_expiry(left)} and {verb} be renewed"
    advice = problem.advice
    if not blames_check:
        if certificate.unchecked_address and problem.kind == ORDER_FAILED:
            advice = f"remove the domain's AAAA record unless {certificate.unchecked_address} leads to a proxy node"
        sooner = "" if problem.kind == RATE_LIMIT else ", or now with: " + swarmctl("route renew {}", name)
        retry = f"the swarm tries again at {rfc3339(certificate.retry_at.seconds, 0)}{sooner}"
        advice = f"{advice}; {retry}" if advice else retry
    return replace(
        found,
        state=found.state if found.kind else FAILING,
        kind=DNS_RECORD if problem.kind == DEAD_ADDRESS else problem.kind,
        problem=f"{lead}: {problem.problem}",
        advice=advice,
        since=seconds_of(problem.since),
    )
