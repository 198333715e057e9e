"""Services that run, but answer most requests with a server error.

Only the responses of revisions that still serve count. So the finding clears as soon as an update has replaced the bad tasks,
and the proxy's own 503 for a service without tasks is left to the findings about tasks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from swarm.advice import swarmctl
from swarm.clock import seconds_of
from swarm.traffic import MIN_REQUESTS, WINDOW, are_mostly_errors, count, errors, total
from swarm.v1.overview_pb2 import Finding
from swarm.v1.traffic_pb2 import ServiceTraffic, Traffic

from orchestrator.findings.finding import CRITICAL, Failing, finding
from orchestrator.store import Snapshot
from orchestrator.store.states import is_serving

MIN_UNANSWERED = 3  # requests that suffice if no task has answered at all; somebody who tries a new site sends no more
CLEARED_BELOW = 0.25  # share of 5xx; the gap to one half keeps the finding from flapping
HELD_FOR = 300.0  # seconds for which the finding outlasts its last request
SHORT_WINDOW = 20.0  # seconds; in a whole minute, the earlier responses would hide an outage for half of it


def has_errors(traffic: Traffic) -> bool:
    return any(errors(each) for service in traffic.services.values() for each in service.routes.values())


def newest_sufficient(minute: Traffic, short: Traffic) -> Traffic:
    """Has the short window for each service whose tasks answered enough requests in it."""
    busy = {id_: each for id_, each in short.services.items() if count(total(each.revisions.values())) >= MIN_REQUESTS}
    return Traffic(services={**minute.services, **busy})


def failing_services(
    snapshot: Snapshot, traffic: Traffic, before: Mapping[str, Failing], now: float
) -> dict[str, Failing]:
    """The failing services by id. `before` is the last result, and `now` the wall-clock time."""
    found = {}
    for service in snapshot.services.routed():
        if service.id not in traffic.services and service.id not in before:
            continue
        tasks = list(filter(is_serving, snapshot.heard_tasks(service.id)))
        revisions = frozenset(task.revision_id for task in tasks)
        counted = traffic.services.get(service.id) or ServiceTraffic()
        answers = {id_: counted.revisions[id_] for id_ in revisions if id_ in counted.revisions}
        responses = total(answers.values())
        blamed = frozenset(id_ for id_, each in answers.items() if errors(each))
        settled = {task.revision_id for task in tasks if seconds_of(task.status.at) < now - WINDOW}
        if settled and not responses.latency:
            blamed |= settled
            # The proxy sends nothing to a task that refuses connections, so these errors belong to no task.
            responses.classes[5] += max(
                0, errors(total(counted.routes.values())) - errors(total(counted.tasks.values()))
            )
        requests, failed = count(responses), errors(responses)
        known = before.get(service.id)
        if known is not None and not known.revisions & revisions:
            known = None
        seen = Failing(now, now, blamed, failed, requests, is_silent=not responses.latency)
        if known is None:
            if are_mostly_errors(responses, MIN_UNANSWERED if seen.is_silent else MIN_REQUESTS):
                found[service.id] = seen
        elif not requests:
            if now - known.seen_at < HELD_FOR:
                found[service.id] = known
        elif failed >= requests * CLEARED_BELOW:
            found[service.id] = seen._replace(since=known.since)
    return found


def traffic_findings(snapshot: Snapshot, failing: Mapping[str, Failing]) -> Iterator[Finding]:
    for service in sorted(snapshot.services.routed(), key=lambda service: service.spec.name):
        if (seen := failing.get(service.id)) is None:
            continue
        name = service.spec.name
        problem = f"runs, but {seen.errors} of its last {seen.requests} requests got a server error (5xx)"
        advice = swarmctl("service logs {}", name)
        if seen.is_silent:
            problem += ", because its tasks do not respond"
            advice = f"check that they listen on the route's port, on all addresses; {advice}"
        yield finding("service", name, "server-errors", problem, advice, severity=CRITICAL, since=seen.since)
