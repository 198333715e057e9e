"""Passes or fails updates and canaries by their stack's alerts that have `fails_release` (the *release conditions*).

Pure. *The change* is the update or canary. `manager.alert_judge` queries Prometheus and calls this module.

1. An alert is ignored if it was firing when the change began, or if its expression was true then. So an alert never
   rolls back the update that is meant to fix its cause. But the alert does apply to a retry of the version that set it
   off, if that version has never been deployed successfully.
2. The change fails if the expression of any other alert is true for that alert's duration. This time starts at the
   second scrape of the first new task, because the metrics have gaps before. It does not run while the stack recovers
   from a lost host or a restart (`recovery`).
3. The change passes when all new tasks have been scraped twice, the longest duration has passed since, and no
   expression is true.

Missing metrics never fail a change. The change then passes, and `AlertWatch.unjudged` says why. Prometheus keeps the
history, so a new leader reaches the same verdict.
"""

from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.monitoring.scrapes import SCRAPE_INTERVAL
from swarm.v1.types_pb2 import Service, Task

from orchestrator.core.controllers.firing import (
    ExpressionHistory,
    alert_firing_since,
    is_expression_true_in_last_sample,
)
from orchestrator.core.controllers.recovery import stack_recovered_at
from orchestrator.core.queries.roles import may_be_blamed_for_stack_problem
from orchestrator.core.queries.scraping import has_scrape_label, scraped_tasks
from orchestrator.core.queries.stacks import services_in_same_stack
from orchestrator.core.services.alert_watch import (
    FIGURES_TIMEOUT,
    ReleaseCondition,
    alert_watch_of,
    alerts_that_can_fail_update,
    latest_end_of_alert_watch,
)
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.states import is_wanted

MAX_SAMPLED = 20  # new tasks whose scrapes are awaited


class AlertHistory(NamedTuple):
    """The history that Prometheus has of one alert that can fail a release."""

    condition: ReleaseCondition
    before: ExpressionHistory  # up to the start of the change
    lately: ExpressionHistory
    problem: str = ""  # why its metrics are missing


def change_started_at(service: Service) -> float:
    """The wall-clock time at which the service's canary began, or else its update."""
    return seconds_of((service.canary if service.HasField("canary") else service.update_status).started_at)


def new_tasks_to_scrape(snapshot: Snapshot, service: Service) -> list[Task]:
    """The new tasks that Prometheus must scrape before the update can pass.

    These are the oldest task and the newest ones, at most MAX_SAMPLED in all."""
    revision_id = service.canary.revision_id or service.revision_id
    new = (task for task in scraped_tasks(snapshot, service) if task.revision_id == revision_id)
    tasks = sorted(new, key=lambda task: task.meta.created_index)
    return tasks[:1] + tasks[1:][1 - MAX_SAMPLED :]


def judge_by_alerts(
    snapshot: Snapshot, service: Service, evidence: Sequence[AlertHistory], scraped: Mapping[str, float], now: float
) -> Service | None:
    """Passes or fails the service's update or canary by its stack's alerts.

    Returns a copy of the service with the verdict, or None if it is too early for one. `scraped` maps a task's id to
    the time of its second scrape by Prometheus. `now` is the wall-clock time."""
    replaced_at = seconds_of(alert_watch_of(service).replaced_at) or inf
    times = _second_scrape_times(snapshot, service, scraped)
    recovered = stack_recovered_at(snapshot, services_in_same_stack(snapshot, service), change_started_at(service))
    counts_from = max(min(times), recovered, change_started_at(service))
    attempts = _tasks_of_earlier_attempts(snapshot, service)
    judging = [each for each in evidence if not _why_alert_is_ignored(each, attempts)]
    for each in judging if _may_blame_change_for_alert(snapshot, service) else ():
        counted = {at: holds for at, holds in each.lately.items() if at >= counts_from}
        if alert_firing_since(counted, each.condition.duration) is not None:
            summary = each.condition.alert.summary
            return with_alert_verdict(service, failure=f"{each.condition} fired" + (f": {summary}" if summary else ""))
    if replaced_at == inf:
        return None
    reasons = [
        f"{each.condition} {why}" for each in evidence if (why := _why_alert_is_ignored(each, attempts) or each.problem)
    ]
    if judging and not _are_alerts_watched_long_enough_and_false(judging, max(*times, counts_from)):
        if (is_unscraped := max(times) == inf) and now < replaced_at + FIGURES_TIMEOUT:
            return None
        if not is_unscraped and now < latest_end_of_alert_watch(service, [each.condition for each in judging]):
            return None
        reasons.append(
            "Prometheus has not scraped all new tasks"
            if is_unscraped
            else "the alerts neither fired nor stayed clear for long enough before the timeout"
        )
    return with_alert_verdict(service, unjudged=reasons[:3])


def with_alert_verdict(service: Service, *, failure: str = "", unjudged: Collection[str] = ()) -> Service:
    """A copy of the service that records why alerts failed its update or canary, or why they could not judge it.

    Without `failure`, the change has passed."""
    changed = copy_of(service)
    watch = alert_watch_of(changed)
    watch.verdict.failure, watch.unjudged = failure, "; ".join(unjudged)
    return changed


def _second_scrape_times(snapshot: Snapshot, service: Service, scraped: Mapping[str, float]) -> list[float]:
    """For each new task, the time by which Prometheus had scraped twice since that task started.

    The time is infinite if that has not happened yet."""
    tasks = new_tasks_to_scrape(snapshot, service)
    if has_scrape_label(service):
        return [scraped.get(task.id, inf) for task in tasks] or [inf]
    # Other services export the metrics, so assume that they are scraped on time.
    return [seconds_of(task.status.recorded_at) + 2 * SCRAPE_INTERVAL for task in tasks] or [inf]


def _tasks_of_earlier_attempts(snapshot: Snapshot, service: Service) -> list[Task]:
    """The tasks of earlier attempts to deploy the same task spec. Revisions that were deployed successfully are left out."""
    wanted = snapshot.revisions[service.canary.revision_id or service.revision_id].spec.task
    revisions = (
        each
        for each in snapshot.revisions.of_service(service.id)
        if each.spec.task == wanted and each.number not in service.served_revisions
    )
    return [
        task
        for each in revisions
        for task in snapshot.tasks.of_revision(each.id)
        if _is_from_earlier_attempt(task, service)
    ]


def _is_from_earlier_attempt(task: Task, service: Service) -> bool:
    return seconds_of(task.meta.created_at) < change_started_at(service) and not is_wanted(task)


def _why_alert_is_ignored(evidence: AlertHistory, attempts: Sequence[Task]) -> str:
    """Why this alert cannot fail the change, for example because it was already firing. Empty if it can.

    `attempts` are the tasks of earlier attempts to deploy this version."""
    if not evidence.before:
        return evidence.problem or "has no metrics from before the deployment"
    since = alert_firing_since(evidence.before, evidence.condition.duration)
    if since is None:
        return "was already pending before the deployment" if is_expression_true_in_last_sample(evidence.before) else ""
    has_seen_start = since > min(evidence.before)
    ran_then = any(seconds_of(task.meta.created_at) <= since <= seconds_of(task.meta.updated_at) for task in attempts)
    return "" if has_seen_start and ran_then else "was already firing before the deployment"


def _are_alerts_watched_long_enough_and_false(judging: Sequence[AlertHistory], since: float) -> bool:
    """Whether each alert has been observed for its whole duration after `since`, and its expression is false now."""
    return all(
        max(each.lately, default=0.0) > since + each.condition.duration
        and not is_expression_true_in_last_sample(each.lately)
        for each in judging
    )


def _may_blame_change_for_alert(snapshot: Snapshot, service: Service) -> bool:
    """Whether a firing alert of the stack may fail this service's change.

    A database may be unable to roll back. So an alert fails a database's change only if no other kind of service in the stack
    has a change that awaits its alerts or has failed."""
    watched = (
        each
        for each in services_in_same_stack(snapshot, service)
        if _change_awaits_alerts_or_has_failed(snapshot, each, service)
    )
    return may_be_blamed_for_stack_problem(snapshot, service, watched)


def _change_awaits_alerts_or_has_failed(snapshot: Snapshot, other: Service, service: Service) -> bool:
    """Whether the update or canary of `other` is waiting for the verdict of its alerts, or was failed by an alert.

    Also True if the update of `other` failed for any reason, and began no earlier than the change of `service`."""
    has_failed = bool(other.update_status.reason) and seconds_of(other.update_status.started_at) >= change_started_at(
        service
    )
    return has_failed or bool(alert_watch_of(other).verdict.failure or alerts_that_can_fail_update(snapshot, other))
