"""Reports alerts that fire, and PromQL expressions that have no effect.

A *reading* is Prometheus's last result for one expression; `prometheus.expression_watch` collects them. Its *trouble*
says why the expression has no effect. All these findings have the flag `Finding.from_metrics`, because they are about a
service's own behaviour and not about the swarm.
"""

from collections.abc import Iterator, Mapping

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.specs.scheduling.modes import is_autoscaled
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Alert, Service

from orchestrator.core.queries.expressions import alerts_to_evaluate, has_monitoring
from orchestrator.core.queries.scraping import PORT_LABEL
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import (
    NOTE,
    WARNING,
    ExpressionProblem,
    ExpressionResult,
    OpenKind,
    ReadingKey,
    finding,
)

SLOW, AUTOSCALING = "slow-responses", "autoscaling"  # with the kinds of a service's alerts, they name its readings
GRACE_PERIOD = 90.0  # seconds for which a trouble must last; a new task has no rate for a minute
_TEXTS_BY_TROUBLE = {
    ExpressionProblem.REFUSED: (
        "Prometheus refuses the expression",
        "correct it; a common cause is an operator that finds several series with the same labels on one side",
    ),
    ExpressionProblem.TOO_COSTLY: ("the expression takes too long", "let it read fewer series, or a shorter range"),
    ExpressionProblem.SEVERAL_SERIES: ("the expression yields several series", "wrap it in sum(…) or max(…)"),
    ExpressionProblem.NO_VALUE: (
        "the expression yields no number",
        "check its labels; if no series means 0, append `or vector(0)`",
    ),
    ExpressionProblem.NO_METRIC: (
        "no service of its stack exports {}",
        f"check the name, and that the exporter has the label {PORT_LABEL}",
    ),
}


def finding_kind_of_alert(alert: Alert) -> OpenKind:
    return OpenKind(f"alert-{alert.name}")


def expression_keys_of(snapshot: Snapshot, service: Service) -> list[ReadingKey]:
    """The keys of the PromQL expressions to evaluate for the service: its alerts, its latency and its autoscaling."""
    kinds: list[str] = [finding_kind_of_alert(alert) for alert in alerts_to_evaluate(snapshot, service)]
    if not (service.removing or service.stopped):
        kinds += [SLOW] if service.spec.routes else []
        kinds += [AUTOSCALING] if service.spec.autoscale.expr and is_autoscaled(service.spec) else []
    return [(service.id, kind) for kind in kinds]


def last_expression_result(
    snapshot: Snapshot, readings: Mapping[ReadingKey, ExpressionResult], service: Service, kind: str
) -> ExpressionResult:
    """Prometheus's last result for one expression of the service.

    If this manager has no result yet, an alert is taken to be firing if a notification has reported it. So a new leader
    does not report it as resolved."""
    if (reading := readings.get((service.id, kind))) is not None:
        return reading
    cluster, team = snapshot.cluster, snapshot.teams.owner_of(service.spec.name)
    notices = (*(cluster.notifications.notices if cluster else ()), *(team.notifications.notices if team else ()))
    told = (each for each in notices if (each.type, each.name, each.kind) == ("service", service.spec.name, kind))
    return ExpressionResult(next((seconds_of(each.at) for each in told), None))


def alert_and_expression_findings(
    snapshot: Snapshot, readings: Mapping[ReadingKey, ExpressionResult]
) -> Iterator[Finding]:
    is_monitored = has_monitoring(snapshot)
    for service in snapshot.services:
        for found in (
            _expression_result_findings(snapshot, readings, service)
            if is_monitored
            else _monitoring_off_findings(snapshot, service)
        ):
            found.from_metrics = True
            yield found


def _monitoring_off_findings(snapshot: Snapshot, service: Service) -> Iterator[Finding]:
    kinds = {kind for _, kind in expression_keys_of(snapshot, service)} - {SLOW}
    unused = ["alerts"] * bool(kinds - {AUTOSCALING}) + ["an autoscaling expression"] * (AUTOSCALING in kinds)
    if unused:
        problem = f"has {' and '.join(unused)} without effect, because monitoring is off"
        advice = "an administrator turns it on: " + swarmctl("monitoring enable")
        yield finding("service", service.spec.name, "no-monitoring", problem, advice, severity=NOTE)


def _expression_result_findings(
    snapshot: Snapshot, readings: Mapping[ReadingKey, ExpressionResult], service: Service
) -> Iterator[Finding]:
    name = service.spec.name
    own = {
        kind: last_expression_result(snapshot, readings, service, kind)
        for _, kind in expression_keys_of(snapshot, service)
    }
    for alert in alerts_to_evaluate(snapshot, service):
        reading = own[finding_kind_of_alert(alert)]
        if since := reading.firing_since:
            problem = f"has the alert {alert.name}: {alert.summary or ' '.join(alert.expr.split())}"
            yield finding(
                "service", name, finding_kind_of_alert(alert), problem, swarmctl("service logs {}", name), since=since
            )
        # Many counters appear only with their first event, so a healthy service may lack one.
        severity = NOTE if reading.trouble is ExpressionProblem.NO_METRIC else WARNING
        yield from _bad_expression_findings(name, f"cannot fire its alert {alert.name}", reading, severity)
    if AUTOSCALING in own:
        yield from _bad_expression_findings(name, "cannot use its autoscaling expression", own[AUTOSCALING], WARNING)
    if SLOW in own and (since := own[SLOW].firing_since):
        problem = "responds slowly: more than 5% of its requests take longer than 2.5 s"
        advice = f"`{swarmctl('dashboard')}` shows its latency and its load"
        yield finding("service", name, "slow-responses", problem, advice, since=since)


def _bad_expression_findings(name: str, effect: str, reading: ExpressionResult, severity: str) -> Iterator[Finding]:
    if reading.trouble and reading.seen_at - reading.troubled_since >= GRACE_PERIOD:
        cause, advice = _TEXTS_BY_TROUBLE[reading.trouble]
        problem = f"{effect}: {cause.format(some_of(reading.missing))}"
        yield finding(
            "service", name, "bad-expression", problem, advice, severity=severity, since=reading.troubled_since
        )
