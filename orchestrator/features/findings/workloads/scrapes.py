"""Reports services whose label `prometheus.port` is invalid, or that the swarm's Prometheus cannot read."""

from collections.abc import Iterator, Mapping

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.queries.advice import origin_of_settings
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.queries.scraping import PATH_LABEL, PORT_LABEL, scrape_settings_of, scraped_tasks
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import NOTE, WARNING, UnscrapedService, finding

GRACE_PERIOD = 45.0  # seconds; Prometheus needs 35 to find and read a new task
MAX_AGE = 60.0  # seconds after which an answer of Prometheus is ignored


def scrape_findings(snapshot: Snapshot, unscraped: Mapping[str, UnscrapedService], now: float) -> Iterator[Finding]:
    for service in (each for each in snapshot.services if not each.removing):
        try:
            if scrape_settings_of(service) is None:
                continue
        except InvalidArgument as error:
            command = swarmctl("service update --label-add {} {}", f"{PORT_LABEL}=PORT", service.spec.name)
            advice = origin_of_settings(snapshot, service.spec.labels).lasting(command)
            since = seconds_of(service.meta.updated_at)
            yield finding("service", service.spec.name, "invalid-label", str(error), advice, since=since)
            continue
        seen = unscraped.get(service.id)
        if seen is not None and seen.seen_at - seen.since >= GRACE_PERIOD and now - seen.seen_at < MAX_AGE:
            yield from (
                _failed_scrape_findings(snapshot, service, seen)
                if seen.failures
                else [_missing_scrape_target_finding(service, seen)]
            )


def _failed_scrape_findings(snapshot: Snapshot, service: types.Service, seen: UnscrapedService) -> Iterator[Finding]:
    names = {task.id: name_of_task(task) for task in scraped_tasks(snapshot, service)}
    failures = sorted((names[each.task_id], each) for each in seen.failures if each.task_id in names)
    if not failures:
        return
    (task, first), failed = failures[0], len({each.task_id for _, each in failures})
    some = f" in {failed} of its {len(names)} tasks" if failed < len(names) else ""
    yield finding(
        "service",
        service.spec.name,
        "not-scraped",
        f"cannot be scraped by Prometheus{some}: port {first.port} of {task}: {first.reason}",
        f"check the exporter, and the labels {PORT_LABEL} and {PATH_LABEL}",
        since=seen.since,
    )


def _missing_scrape_target_finding(service: types.Service, seen: UnscrapedService) -> Finding:
    state = (
        "is scraped with no limit on the number or size of its metrics, and its dashboard does not show them"
        if seen.is_direct
        else "is not scraped"
    )
    return finding(
        "service",
        service.spec.name,
        "not-scraped",
        f"{state}: Prometheus has the settings from before an upgrade of the swarm, or someone has edited them",
        "an administrator can reset them with this command and the same flags as before: "
        + swarmctl("monitoring enable"),
        severity=NOTE if seen.is_direct else WARNING,
        since=seen.since,
    )
