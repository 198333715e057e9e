"""Reports the TLS certificates of routes that cannot be ordered, or that expire."""

from collections.abc import Iterator

from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import CRITICAL, NOTE, WARNING, OpenKind, finding
from orchestrator.features.https.state import EXPIRED, EXPIRING, CertificateState, certificate_states

MAX_NAMED = 5  # domains with one kind of problem; one finding counts the others
GRACE_PERIOD = 30.0  # seconds for which a problem is only a note, because the first proxy may still be starting
CRITICAL_BEFORE_EXPIRY = 3 * 86400.0  # seconds before the expiry


def route_certificate_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    by_kind: dict[str, list[CertificateState]] = {}
    for state in sorted(certificate_states(snapshot, now), key=lambda state: state.expires_at or float("inf")):
        if state.kind:
            by_kind.setdefault(state.kind, []).append(state)
    for kind, states in by_kind.items():
        for state in states[:MAX_NAMED]:
            severity = _certificate_severity(state, now)
            yield finding(
                "certificate",
                state.name,
                OpenKind(kind),
                state.problem,
                state.advice,
                severity=severity,
                since=state.since,
            )
        if others := states[MAX_NAMED:]:
            problem = f"{len(others)} more certificates have a problem of the kind {kind}"
            yield finding(
                "certificate",
                "",
                OpenKind(kind),
                problem,
                swarmctl("route ls"),
                severity=_certificate_severity(others[0], now),
            )


def _certificate_severity(state: CertificateState, now: float) -> str:
    if state.state in (EXPIRING, EXPIRED):
        return CRITICAL if state.expires_at - now < CRITICAL_BEFORE_EXPIRY else WARNING
    return NOTE if now - state.since < GRACE_PERIOD else WARNING
