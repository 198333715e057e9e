"""Asks the swarm's Prometheus which labelled services it cannot read, for the findings.

Only Prometheus knows every cause: it also refuses pages that an agent has fetched, and its settings may lack the tasks.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.monitoring.scrapes import MAX_SAMPLES, TASKS_JOB

from orchestrator.api.dashboards.prometheus import Ask, Prometheus
from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.core.queries.scraping import has_scrape_label, scraped_tasks, services_with_scrape_settings
from orchestrator.core.store import Snapshot, Store, kinds
from orchestrator.core.store.rounds import Rounds
from orchestrator.features.findings.finding import FailedScrape, UnscrapedService
from orchestrator.features.findings.observer import Observer
from orchestrator.features.findings.workloads.scrapes import MAX_AGE
from orchestrator.prometheus.task_relay import FAILED, MAX_REASON

INTERVAL = 15.0  # seconds between two rounds
_TARGETS = 'count by (service, port) (up{service!=""}) or up{port!=""} == 0'  # a row for each port, and each failure
_UNKNOWN = "Prometheus's page of targets has the reason"

type Labels = Mapping[str, str]
type Errors = Mapping[tuple[str, str], str]  # by task id and port


async def watch_scrapes(store: Store, to_agent: AgentChannel, observer: Observer, clock: Clock) -> None:
    """Runs on every manager, so that a new leader has the same findings as the old one. It asks nothing without labels."""
    prometheus = Prometheus(to_agent)
    rounds = Rounds(store, [kinds.SERVICE], has_scrape_label, INTERVAL)
    while True:
        await rounds.wait()
        if not any(services_with_scrape_settings(store.snapshot())):
            observer.unscraped = {}
            continue
        with suppress(SwarmError):  # the last answer stays; a Prometheus that does not run has a finding of its own
            rows, errors = await read_targets(prometheus.find(store.snapshot()))
            observer.unscraped = unscraped_services(store.snapshot(), rows, errors, observer.unscraped, clock.wall())


async def read_targets(ask: Ask) -> tuple[list[Labels], Errors]:
    """Asks Prometheus about its targets and their errors. Raises SwarmError."""
    rows = [each["metric"] for each in (await ask("query", {"query": _TARGETS}))["result"]]
    targets = []
    if any("task_id" in row for row in rows):
        with suppress(SwarmError):  # the list of thousands of targets is too long
            targets = (await ask("targets", {"state": "active", "scrapePool": TASKS_JOB}))["activeTargets"]
    return rows, {(each["labels"].get("task_id"), each["labels"].get("port")): each["lastError"] for each in targets}


def unscraped_services(
    snapshot: Snapshot, rows: Sequence[Labels], errors: Errors, before: Mapping[str, UnscrapedService], now: float
) -> dict[str, UnscrapedService]:
    """The services that Prometheus fails to scrape, by id. It does no I/O."""
    by_name: dict[str, list[Labels]] = defaultdict(list)
    for row in rows:
        by_name[row.get("service", "")].append(row)
    found = {}
    for service, scraping in services_with_scrape_settings(snapshot):
        own, tasks = by_name[service.spec.name], {task.id for task in scraped_tasks(snapshot, service)}
        failures = tuple(
            FailedScrape(row["task_id"], int(row["port"]), _reason(errors.get((row["task_id"], row["port"]), "")))
            for row in own
            if row.get("task_id") in tasks and row["port"] in map(str, scraping.ports)
        )
        if failures or (tasks and not any("port" in row for row in own)):
            last = before.get(service.id)
            since = last.since if last is not None and now - last.seen_at < MAX_AGE else now
            found[service.id] = UnscrapedService(since, now, failures, is_direct=bool(own) and not failures)
    return found


def _reason(error: str) -> str:
    """Prometheus's error, for users."""
    if error == "sample limit exceeded":
        return f"the page has more than {MAX_SAMPLES:,} samples"
    _, is_relayed, reason = error.partition(f"server returned HTTP status {FAILED}")
    return reason if is_relayed else f"Prometheus reports {error[:MAX_REASON]!r}" if error else _UNKNOWN
