"""Manages the *alert watch*: the period in which Prometheus alerts can fail an update or a canary. Pure.

A *release condition* is an alert with `fails_release`. An update or canary is watched if its stack has such an alert. The
controllers record the time at which all new tasks are running. They then wait for the *verdict*, in which
`controllers.alert_judging` says whether an alert has fired.
"""

from math import inf
from typing import NamedTuple

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import some_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.syntax import wording
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import Alert, AlertWatch, Service

from orchestrator.core.queries.expressions import alerts_to_evaluate, has_monitoring, promql_scope_of
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.stacks import services_in_same_stack
from orchestrator.core.store import Snapshot

FIGURES_TIMEOUT = 120.0  # seconds; Prometheus needs about 60 to find a new task and scrape it twice
VERDICT_TIMEOUT = 30.0  # seconds that the controllers wait for the verdict after a watch must have ended
NO_MONITORING = "monitoring is off"
NO_ANSWER = "Prometheus did not answer"


class ReleaseCondition(NamedTuple):
    """An alert that fails an update if it fires, and the service that defines it."""

    owner: Service
    alert: Alert

    def __str__(self) -> str:
        return f"alert {self.alert.name} of {self.owner.spec.name}"

    @property
    def duration(self) -> float:
        return seconds_of(self.alert.duration)


def alert_watch_of(service: Service) -> AlertWatch:
    """The state of the period in which alerts can fail the service's canary, or its update if it has no canary."""
    return service.canary.alert_watch if service.HasField("canary") else service.update_status.alert_watch


def awaits_alert_verdict(service: Service) -> bool:
    """Whether the service has an update or a canary whose alerts are still to be evaluated.

    False once that update or canary has failed. Also false for a rollback, because alerts never fail one."""
    is_updating = service.update_status.state == types.UPDATE_STATE_UPDATING
    is_open = not service.canary.failure if service.HasField("canary") else is_updating
    return is_open and not (alert_watch_of(service).HasField("verdict") or service.removing or service.stopped)


def alerts_that_can_fail_update(snapshot: Snapshot, service: Service) -> list[ReleaseCondition]:
    """The alerts that can still fail the service's update or canary. They may belong to any service of its stack."""
    config = service.spec.update
    can_fail = config.failure_action != types.FAILURE_ACTION_CONTINUE and config.max_failure_ratio < 1
    if (
        not (awaits_alert_verdict(service) and can_fail)
        or is_job(service.spec)
        or main_service_of(snapshot, service.id) is not None
    ):
        return []
    return [
        ReleaseCondition(owner, alert)
        for owner in services_in_same_stack(snapshot, service)
        for alert in alerts_to_evaluate(snapshot, owner)
        if alert.fails_release and promql_scope_of(snapshot, owner) == promql_scope_of(snapshot, service)
    ]


def latest_end_of_alert_watch(service: Service, conditions: list[ReleaseCondition]) -> float:
    """The wall-clock time after which alerts can no longer fail the update. Infinite until all new tasks run.

    The period is FIGURES_TIMEOUT plus twice the longest `for` duration of the alerts. So an alert that becomes pending only
    after one such duration still has time to fire."""
    watch = alert_watch_of(service)
    if not watch.HasField("replaced_at"):
        return inf
    return seconds_of(watch.replaced_at) + FIGURES_TIMEOUT + 2 * max(each.duration for each in conditions)


def start_or_time_out_alert_watch(snapshot: Snapshot, service: Service, now: float) -> float | None:
    """Starts the period in which alerts can fail the update, or ends it if they were not evaluated in time.

    Call this when all new tasks run. Changes `service`, which must be a copy. Returns until when to wait for the
    evaluation, or None if the period is over."""
    if not (conditions := alerts_that_can_fail_update(snapshot, service)):
        return None
    watch = alert_watch_of(service)
    if not watch.HasField("replaced_at"):
        watch.replaced_at.CopyFrom(timestamp(now))
    if (
        has_monitoring(snapshot)
        and (deadline := latest_end_of_alert_watch(service, conditions) + VERDICT_TIMEOUT) > now
    ):
        return deadline
    watch.verdict.SetInParent()
    watch.unjudged = NO_ANSWER if has_monitoring(snapshot) else NO_MONITORING
    return None


def describe_alert_watch(snapshot: Snapshot, service: Service) -> str:
    """The progress message that names the alerts being watched. Empty if there are none, or the watch has not begun."""
    if not alert_watch_of(service).HasField("replaced_at") or not (
        conditions := alerts_that_can_fail_update(snapshot, service)
    ):
        return ""
    longest = max(each.duration for each in conditions)
    names = some_of(sorted({each.alert.name for each in conditions}))
    more = f", and for {wording.duration(longest)} more" if longest else ""
    return f"watching {names} until Prometheus has scraped the new tasks twice{more}"


def why_alerts_were_not_checked(service: Service) -> str:
    """Says why the alerts could not be evaluated, if the last update or the canary passed without them. Else empty."""
    reason = alert_watch_of(service).unjudged
    return reason and f"the change to {service.spec.name} was not checked against alerts: {reason}"
