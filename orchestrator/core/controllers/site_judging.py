"""Passes or fails the updates in a stack by the 5xx rates of its *sites*, the services that have domains.

Pure. `manager.judge` fetches the response counts from the proxies.

Callers with long-lived connections stay with the old tasks until those stop, so the check of single tasks (`judging`) may
pass a bad backend before it has got a request. Therefore each update in a stack with traffic has a `SiteWatch`:

1. When the change is written, the watch gets a baseline: the rate of 5xx responses of each routed service. A service with
   hardly any requests, or with an outage, has none. Without any baseline there is no watch, and the update waits for nothing.
2. The update fails if one of these rates is clearly higher than its baseline, and has been for SUSTAINED seconds. So the few
   requests that break when a connection moves fail nothing.
3. It passes one monitor period after its last old task has stopped, unless requests are failing then (`services.site_watch`).

Errors do not count while the stack recovers from a lost host or a planned restart, nor while the site is turned off
(`recovery`).

A rollback gets no verdict. But if most requests fail, it skips its monitor periods (`UpdateStatus.hurries`).
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from math import inf

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import STACK_LABEL
from swarm.rules.traffic import MAX_WINDOW
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.traffic_pb2 import ServiceTraffic, Traffic
from swarm.v1.types_pb2 import Service

from orchestrator.core.controllers.error_rates import ENOUGH_REQUESTS, MIN_ERRORS, MIN_INCREASE, ErrorRate
from orchestrator.core.controllers.recovery import RECOVERY_PERIOD, is_turned_off, stack_recovered_at
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.queries.roles import may_be_blamed_for_stack_problem
from orchestrator.core.queries.stacks import services_in_same_stack
from orchestrator.core.services.site_watch import MAX_EXTENSION, site_watch_of, unextended_site_watch_ends_at
from orchestrator.core.store import Snapshot, copy_of
from orchestrator.core.store.states import is_live, is_serving

RECENT, SUSTAINED = 2.0, 6.0  # seconds
# The seconds whose errors are compared with the baseline. None of them is from before a recovery.
JUDGED_WINDOW = RECOVERY_PERIOD
WINDOWS = (RECENT, 2 * RECENT, SUSTAINED, JUDGED_WINDOW)

type SiteTraffic = Mapping[float, Traffic]  # the responses of the last seconds, by the number of these seconds


def may_need_traffic_check(service: Service) -> bool:
    """Whether the service has an update or rollback that its stack's 5xx rates may affect.

    This is a quick first filter, which reads only the service. `traffic_windows_for` decides exactly."""
    is_under_way = service.update_status.state in (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_ROLLBACK_STARTED)
    has_site = bool(service.spec.routes) or STACK_LABEL in service.spec.labels
    is_delayed = service.waiting and bool(service.previous_revision_id)
    return has_site and (is_under_way or is_delayed) and not (service.removing or service.stopped)


def routed_services_in_stack(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services with routes whose requests may depend on this service: those in its stack, or the service itself."""
    return [each for each in services_in_same_stack(snapshot, service) if each.spec.routes]


def traffic_windows_for(snapshot: Snapshot, service: Service) -> Sequence[float]:
    """The lengths, in seconds, of the traffic windows that `judge_by_stack_error_rates` needs. Empty if there is nothing to
    decide."""
    if not may_need_traffic_check(service) or not routed_services_in_stack(snapshot, service):
        return ()
    if (watch := site_watch_of(service)) is not None:
        return () if watch.HasField("verdict") or service.waiting else WINDOWS
    if _needs_baseline_error_rates(snapshot, service):
        return (*WINDOWS, MAX_WINDOW)
    return WINDOWS if _may_hurry_rollback(snapshot, service) else ()


def judge_by_stack_error_rates(
    snapshot: Snapshot, service: Service, traffic: SiteTraffic, now: float
) -> Service | None:
    """Takes the next step in checking the service's update against the 5xx rates of its stack's domains.

    Returns a copy of the service with one of these recorded: the baseline rates, the verdict on the update, or the mark that
    its rollback is urgent. None if nothing changes. `snapshot` may be newer than `traffic`. `now` is the wall-clock time."""
    windows = traffic_windows_for(snapshot, service)
    if not windows or not all(window in traffic for window in windows):
        return None
    changed = copy_of(service)
    if (watch := site_watch_of(service)) is not None:
        if (verdict := _find_verdict(snapshot, service, watch, traffic, now)) is not None:
            changed.site_watch.verdict.CopyFrom(verdict)
    elif service.update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED:
        changed.update_status.hurries = _most_requests_fail(snapshot, service, traffic)
    elif baselines := list(_error_rates_before_update(snapshot, service, traffic, now)):
        begun = types.SiteWatch(revision_id=service.revision_id, began_at=timestamp(now), baselines=baselines)
        changed.site_watch.CopyFrom(begun)
    return None if changed == service else changed


def _sites_that_should_answer(snapshot: Snapshot, service: Service) -> list[Service]:
    return [site for site in routed_services_in_stack(snapshot, service) if not is_turned_off(site)]


def _responses_of_service(traffic: SiteTraffic, window: float, site_id: str) -> ServiceTraffic:
    return traffic[window].services.get(site_id) or ServiceTraffic()


def _error_rate_of_service(traffic: SiteTraffic, window: float, site_id: str) -> ErrorRate:
    return ErrorRate.of(*_responses_of_service(traffic, window, site_id).routes.values())


# ------------------------------------------------------------------------------------------------------------ baselines


def _is_updating_or_waiting_to_update(snapshot: Snapshot, service: Service) -> bool:
    """Whether an update is replacing the service's tasks, or waits for a dependency to do so."""
    if service.waiting and not service.update_status.state:
        tasks = snapshot.tasks.of_service(service.id)
        return any(is_live(task) and task.revision_id != service.revision_id for task in tasks)
    return service.update_status.state == types.UPDATE_STATE_UPDATING


def _needs_baseline_error_rates(snapshot: Snapshot, service: Service) -> bool:
    """Whether the stack's 5xx rates may fail the service's update, so that the rates before it must be recorded."""
    config = service.spec.update
    can_fail = config.failure_action != types.FAILURE_ACTION_CONTINUE and config.max_failure_ratio < 1
    has_own_update = not is_job(service.spec) and main_service_of(snapshot, service.id) is None
    return (
        can_fail
        and has_own_update
        and _is_updating_or_waiting_to_update(snapshot, service)
        and bool(_routed_services_to_check(snapshot, service))
    )


def _routed_services_to_check(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services with routes whose 5xx rates may fail this service's update.

    If no other service in the stack changes, this service is left out, because the module `judging` checks its 5xx rate. That
    module compares the new tasks with the old ones, so it can tell a bad version from an outage that hits both."""
    is_alone = not any(
        _is_changing_together_with(snapshot, other, service) for other in services_in_same_stack(snapshot, service)
    )
    return [site for site in _sites_that_should_answer(snapshot, service) if site.id != service.id or not is_alone]


def _is_changing_together_with(snapshot: Snapshot, other: Service, service: Service) -> bool:
    return other.id != service.id and (
        _is_updating_or_waiting_to_update(snapshot, other)
        or _has_unscheduled_job_run_since_change(snapshot, other, service)
    )


def _has_unscheduled_job_run_since_change(snapshot: Snapshot, job: Service, service: Service) -> bool:
    """Whether a job without a schedule, such as a migration, has begun a run since the service was changed."""
    changed_at = seconds_of(snapshot.revisions[service.revision_id].meta.created_at)
    return not job.spec.HasField("schedule") and any(seconds_of(run.started_at) >= changed_at for run in job.runs)


def _error_rates_before_update(
    snapshot: Snapshot, service: Service, traffic: SiteTraffic, now: float
) -> Iterator[types.SiteBaseline]:
    """Yields the baseline 5xx rate of each site to check, except for sites with an outage or hardly any requests.

    The baseline is the site's long-term rate, or its recent rate if that is higher and has at least MIN_ERRORS errors. Only
    periods since the stack's last bad version stopped are used; if those are too short, the last SUSTAINED seconds are."""
    clean_for = now - _last_bad_version_stopped_at(snapshot, service)
    windows = [window for window in (JUDGED_WINDOW, MAX_WINDOW) if window <= clean_for] or [SUSTAINED]
    for site in _routed_services_to_check(snapshot, service):
        lately, usual = (_error_rate_of_service(traffic, window, site.id) for window in (windows[0], windows[-1]))
        current = (_error_rate_of_service(traffic, window, site.id) for window in (RECENT, SUSTAINED))
        standard = usual.share if clean_for >= JUDGED_WINDOW else 0.0
        has_outage = any(rate.errors > 1 and rate.share >= standard + MIN_INCREASE for rate in current)
        if usual.requests >= MIN_ERRORS and not has_outage:
            worse = lately if lately.errors >= MIN_ERRORS and lately.share > usual.share else usual
            yield types.SiteBaseline(service_id=site.id, errors=worse.errors, requests=worse.requests)


def _last_bad_version_stopped_at(snapshot: Snapshot, service: Service) -> float:
    """The wall-clock time at which the stack's last task of a bad revision stopped. 0 if there is none.

    A revision is bad if it was replaced before it had been deployed successfully."""
    stops = [0.0]
    for each in services_in_same_stack(snapshot, service):
        for revision in snapshot.revisions.of_service(each.id) if each.served_revisions else ():
            if revision.id != each.revision_id and revision.number not in each.served_revisions:
                stops += (seconds_of(task.status.recorded_at) for task in snapshot.tasks.of_revision(revision.id))
    return max(stops)


# ------------------------------------------------------------------------------------------------------------- verdicts


def _find_verdict(
    snapshot: Snapshot, service: Service, watch: types.SiteWatch, traffic: SiteTraffic, now: float
) -> types.Verdict | None:
    """Passes or fails the update by comparing each site's 5xx rate with its baseline. None if it is too early to
    say."""
    failure, is_suspect = "", False
    for baseline in watch.baselines:
        if (site := snapshot.services.get(baseline.service_id)) is None or is_turned_off(site):
            continue
        usual, rates = (
            ErrorRate(baseline.errors, baseline.requests),
            _error_rates_by_window(snapshot, service, site, traffic),
        )
        has_recovered = rates[RECENT].requests >= ENOUGH_REQUESTS and not rates[RECENT].exceeds_by_margin(usual)
        is_suspect |= rates[SUSTAINED].exceeds_by_margin(usual) and not has_recovered
        if rates[JUDGED_WINDOW].is_clearly_above(usual) and _are_errors_sustained(rates, usual):
            failure = f"5xx responses of {site.spec.name}: {rates[JUDGED_WINDOW]} during the update, {usual} before"
    counts_from = stack_recovered_at(snapshot, services_in_same_stack(snapshot, service), seconds_of(watch.began_at))
    if failure and now >= counts_from and _may_blame_update_for_errors(snapshot, service):
        return types.Verdict(failure=failure)
    extension = MAX_EXTENSION if is_suspect and counts_from < inf else 0.0
    return types.Verdict() if now >= unextended_site_watch_ends_at(service) + extension else None


def _error_rates_by_window(
    snapshot: Snapshot, service: Service, site: Service, traffic: SiteTraffic
) -> dict[float, ErrorRate]:
    """The 5xx rate of the routed service `site` in each time window, by the window's length in seconds.

    If a job has run since the change, the responses of old tasks are ignored. That job may be a migration that broke the
    old version, and a rollback would not repair that."""
    follows_job = any(
        _has_unscheduled_job_run_since_change(snapshot, job, service)
        for job in services_in_same_stack(snapshot, service)
    )
    rates = {}
    for window in WINDOWS:
        by_revision = _responses_of_service(traffic, window, site.id).revisions
        old = (part for id_, part in by_revision.items() if follows_job and id_ != site.revision_id)
        rates[window] = _error_rate_of_service(traffic, window, site.id).without(ErrorRate.of(*old))
    return rates


def _are_errors_sustained(rates: Mapping[float, ErrorRate], usual: ErrorRate) -> bool:
    """Whether the error rate has exceeded `usual` throughout the last SUSTAINED seconds.

    That period is split into intervals of RECENT seconds. At least two of them must have requests, and each interval with
    requests must exceed `usual` by a margin."""
    totals = [ErrorRate(0, 0), *(rates[window] for window in WINDOWS if window <= SUSTAINED)]
    parts = [part for shorter, longer in pairwise(totals) if (part := longer.without(shorter)).requests]
    return len(parts) > 1 and all(part.exceeds_by_margin(usual) for part in parts)


def _may_blame_update_for_errors(snapshot: Snapshot, service: Service) -> bool:
    """Whether the update may have caused the errors: one of its new tasks must be serving.

    A database may be unable to roll back, so its update is blamed only if all changing services are databases."""
    began = seconds_of(service.update_status.started_at)
    tasks = snapshot.tasks.of_service(service.id)
    if not any(is_serving(task) and seconds_of(task.meta.created_at) >= began for task in tasks):
        return False
    others = (each for each in services_in_same_stack(snapshot, service) if site_watch_of(each) and not each.waiting)
    return may_be_blamed_for_stack_problem(snapshot, service, others)


# ------------------------------------------------------------------------------------------------------------ rollbacks


def _may_hurry_rollback(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service has a rollback that may be marked as urgent: it must return to a revision that has worked before.

    An urgent rollback skips its monitor periods. A service that needs a majority of its tasks, such as etcd, never has an
    urgent rollback, because each restarted task needs time to catch up. False if the rollback is already marked."""
    status = service.update_status
    if status.state != types.UPDATE_STATE_ROLLBACK_STARTED or status.hurries or forms_quorum(snapshot, service):
        return False
    return snapshot.revisions[service.revision_id].number in service.served_revisions


def _most_requests_fail(snapshot: Snapshot, service: Service, traffic: SiteTraffic) -> bool:
    """Whether most recent requests get a 5xx response, on all domains of the stack together or on the service's own."""

    def total_error_rate(window: float, sites: Sequence[Service]) -> ErrorRate:
        return ErrorRate.of(
            *(part for site in sites for part in _responses_of_service(traffic, window, site.id).routes.values())
        )

    return any(
        total_error_rate(JUDGED_WINDOW, sites).errors >= MIN_ERRORS and total_error_rate(SUSTAINED, sites).share > 1 / 2
        for sites in (_sites_that_should_answer(snapshot, service), [service])
    )
