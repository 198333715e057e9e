"""Reports services that run, but fail many requests.

If most requests get a server error, the finding appears at once. A lower failure rate is reported only once it
persists, because a restart causes some errors too. Only this second rule includes requests whose connection closed
without a response.

Responses of revisions that no longer serve are ignored. So the finding clears as soon as an update has replaced the bad
tasks. The proxy's own 503 for a service without tasks is left to the findings about tasks.
"""

from collections.abc import Iterator, Mapping, Sequence

from swarm.basics.clock import seconds_of
from swarm.rules.traffic import MIN_REQUESTS, WINDOW, count, errors, total
from swarm.specs.scheduling.schedules import show_time
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.traffic_pb2 import ServiceTraffic, Traffic
from swarm.v1.types_pb2 import Task

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving
from orchestrator.features.findings.finding import CRITICAL, WARNING, FailingService, RequestCounts, finding

MIN_UNANSWERED = 3  # requests that suffice if no task has answered at all; somebody who tries a new site sends no more
CLEARED_BELOW = 0.25  # share of 5xx; the gap to one half keeps the finding from flapping
HELD_FOR = 300.0  # seconds for which the finding outlasts its last request
SHORT_WINDOW = 20.0  # seconds; in a whole minute, the earlier responses would hide an outage for half of it
LASTING_SHARE = 0.1  # of failed requests; the finding clears below half of it
MIN_FAILED = 5  # requests, for that share
LASTING = 15.0  # seconds after which requests must still fail
RECENT_WINDOW = 10.0  # seconds; requests "still fail" if one failed within this window


def has_failed_requests(traffic: Traffic) -> bool:
    return any(each.closed or any(map(errors, each.routes.values())) for each in traffic.services.values())


def traffic_of_shortest_usable_window(minute: Traffic, short: Traffic) -> Traffic:
    """Returns each service's traffic from `short`, or from `minute` if `short` has fewer than MIN_REQUESTS of its requests."""
    busy = {
        id_: each
        for id_, each in short.services.items()
        if count(total(each.revisions.values())) + each.closed >= MIN_REQUESTS
    }
    return Traffic(services={**minute.services, **busy})


def failing_services(
    snapshot: Snapshot, traffic: Traffic, recent: Traffic, before: Mapping[str, FailingService], now: float
) -> dict[str, FailingService]:
    """The services that fail many requests, by id, including those that have failed too briefly to be reported.

    `before` is the previous result, and `now` the wall-clock time."""
    found = {}
    for service in snapshot.services.routed():
        if service.id not in traffic.services and service.id not in before:
            continue
        tasks = list(filter(is_serving, snapshot.tasks_except_on_silent_nodes(service.id)))
        known = before.get(service.id)
        if known is not None and not any(task.revision_id in known.requests.blamed for task in tasks):
            known = None
        seen, newest = (
            _count_requests_of_serving_revisions(tasks, each.services.get(service.id), now)
            for each in (traffic, recent)
        )
        if (failing := _updated_failure_record(known, seen, now, still_fails=bool(newest.failed))) is not None:
            found[service.id] = failing
    return found


def _count_requests_of_serving_revisions(
    tasks: Sequence[Task], counted: ServiceTraffic | None, now: float
) -> RequestCounts:
    """Sums up a service's requests, counting only the versions (revisions) of the service that `tasks` run."""
    counted, revisions = counted or ServiceTraffic(), {task.revision_id for task in tasks}
    answers = {id_: counted.revisions[id_] for id_ in revisions if id_ in counted.revisions}
    responses, closed = total(answers.values()), counted.closed if tasks else 0
    blamed = set(revisions) if closed else {id_ for id_, each in answers.items() if errors(each)}
    settled = {task.revision_id for task in tasks if seconds_of(task.status.at) < now - WINDOW}
    if settled and not responses.latency:
        blamed |= settled
        # The proxy sends nothing to a task that refuses connections, so these errors belong to no task.
        responses.classes[5] += max(0, errors(total(counted.routes.values())) - errors(total(counted.tasks.values())))
    return RequestCounts(
        count(responses), errors(responses), closed, frozenset(blamed), is_silent=not responses.latency
    )


def _updated_failure_record(
    known: FailingService | None, seen: RequestCounts, now: float, *, still_fails: bool
) -> FailingService | None:
    """Combines a service's previous record with its latest request counts. None if the service does not fail many requests."""
    if not seen.total:
        return known._replace(is_idle=True) if known and now - known.seen_at < HELD_FOR else None
    known = known or FailingService(now, now, seen)
    needed = MIN_UNANSWERED if seen.is_silent else MIN_REQUESTS
    if known.is_mostly:
        is_mostly = seen.failed >= seen.total * CLEARED_BELOW
    else:
        is_mostly = seen.responses >= needed and 2 * seen.errors > seen.responses
    if known.is_lasting:
        is_many = seen.failed >= seen.total * LASTING_SHARE / 2
    else:
        is_many = seen.total >= needed and seen.failed >= max(MIN_FAILED, seen.total * LASTING_SHARE)
    is_lasting = is_many and (known.is_lasting or (still_fails and now - known.since >= LASTING))
    return FailingService(known.since, now, seen, is_mostly, is_lasting) if is_mostly or is_many else None


def traffic_findings(snapshot: Snapshot, failing: Mapping[str, FailingService]) -> Iterator[Finding]:
    for service in sorted(snapshot.services.routed(), key=lambda service: service.spec.name):
        found = failing.get(service.id)
        if found is None or not (found.is_mostly or found.is_lasting):
            continue
        name, seen = service.spec.name, found.requests
        outcomes = [
            text for number, text in ((seen.errors, "a server error (5xx)"), (seen.closed, "no response")) if number
        ]
        problem = f"runs, but {seen.failed} of its last {seen.total} requests got {' or '.join(outcomes)}"
        if found.is_idle:
            problem += f" in the minute before {show_time(found.seen_at, '', seconds=True)}, and none has come since"
        else:
            problem += " within the last minute"
        advice = swarmctl("service logs {}", name)
        if seen.closed:
            problem += ". Its tasks close connections without responding"
        elif seen.is_silent:
            problem += ". Its tasks do not respond"
            advice = f"check that they listen on the route's port, on all addresses; {advice}"
        severity = CRITICAL if found.is_mostly or 2 * seen.failed > seen.total else WARNING
        yield finding("service", name, "server-errors", problem, advice, severity=severity, since=found.since)
