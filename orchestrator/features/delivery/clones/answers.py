"""Chooses the routes that a rehearsal probes with HTTP requests after it starts a version, and judges the answers. Pure.

A *rehearsal* tries a release and its rollback on a clone of the stack, in stages. A route must answer, and its HTTP status
must be no worse than in production or before the update. The route has until its service's start timeout to do so.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.specs.containers.health import DEFAULT_START_TIMEOUT, start_timeout
from swarm.specs.https.closed import CLOSED_PORT
from swarm.specs.https.routes import default_port
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED
from swarm.v1.stacks_pb2 import Rehearsal, Release

from orchestrator.core.controllers.expectations import build_route_check
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.update_defaults import monitor_period
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving
from orchestrator.features.delivery.clones import stages
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.stacks.isolation import own_name
from orchestrator.stacks.states import has_served, is_finished

RECONNECT_TIMEOUT = (
    15.0  # seconds after a stage's release has succeeded, for older tasks to reconnect to their database
)

_GOOD, _CLIENT_ERROR, _SERVER_ERROR, _SILENT = 3, 4, 5, 6
_IN_PRODUCTION = " in production"  # follows the route in a question to the original


class RouteProbe(NamedTuple):
    """An HTTP request that a node sends to one of its tasks to check a route. The answer is stored under `route`."""

    route: str
    task: types.Task
    check: types.RouteCheck


class RouteVerdict(NamedTuple):
    """Says whether a route of the clone answers acceptably, or that a service of the clone has not converged."""

    route: str  # empty if it is about a service
    status: int  # 0: no answer
    text: str
    is_wrong: bool
    deadline: float  # the wall-clock time until which it may be wrong
    task_id: str


def checkable_routes(specs: Iterable[types.ServiceSpec]) -> dict[str, tuple[types.ServiceSpec, types.RouteCheck]]:
    """Returns the service spec and the HTTP check of each route, by the route's host and path.

    Redirects and closed routes are left out, because they reach no task. If two specs have the same route, the later one
    wins."""
    found = {}
    for spec in specs:
        for route in spec.routes:
            if not route.redirect and route.port != CLOSED_PORT:
                check = build_route_check(route, route.port or default_port(spec))
                found[check.host + (route.path or "/")] = spec, check
    return found


def _routes_to_check(snapshot: Snapshot, rehearsal: Release) -> Iterator[tuple[str, types.Service, types.RouteCheck]]:
    """Yields the routes of the version that has just started on the clone, each with its service and its HTTP check."""
    state, release = rehearsal.rehearsal, stages.current_stage_release(snapshot, rehearsal)
    if state.stage not in stages.START_STAGES or not (has_served(release) and is_finished(release)):
        return
    new = stages.new_specs(snapshot, rehearsal)
    exempt = {spec.name for spec in new if spec.no_route_check}
    specs = new if state.stage == Rehearsal.STAGE_NEW else stages.previous_specs(snapshot, rehearsal)
    for route, (spec, check) in checkable_routes(specs).items():
        service = service_named(snapshot, own_name(state.copy, rehearsal.stack, spec.name))
        if service and spec.name not in exempt and mode_of(service).desired_task_count(snapshot, service):
            yield route, service, check


def route_probes(snapshot: Snapshot, rehearsal: Release) -> Iterator[RouteProbe]:
    """Yields the HTTP requests, to the clone and to production, whose answers `judge_routes` needs now."""
    originals = checkable_routes(each.spec for each in services_of(snapshot, rehearsal.stack))
    for route, service, check in _routes_to_check(snapshot, rehearsal):
        if route in originals and rehearsal.rehearsal.stage != Rehearsal.STAGE_ROLLBACK:
            spec, original_check = originals[route]
            if task := _serving_non_canary_task(snapshot, spec.name):
                yield RouteProbe(route + _IN_PRODUCTION, task, original_check)
        if task := _serving_non_canary_task(snapshot, service.spec.name):
            yield RouteProbe(route, task, check)


def judge_routes(snapshot: Snapshot, rehearsal: Release, answers: Mapping[str, int]) -> Iterator[RouteVerdict]:
    """Yields a verdict on the HTTP status of each route that the current stage checks.

    `answers` has the HTTP status for each of the `route_probes`, or 0 if there was no answer."""
    state, served_at = (
        rehearsal.rehearsal,
        seconds_of(stages.current_stage_release(snapshot, rehearsal).meta.updated_at),
    )
    for route, service, _ in _routes_to_check(snapshot, rehearsal):
        status, production = answers.get(route, 0), answers.get(route + _IN_PRODUCTION, 0)
        before = state.answers.get(route, 0)
        text = f"{route} answers with status {status}" if status else f"{route} does not answer"
        if _status_rank(before) < _status_rank(production):
            text += f" (before the update: {before})"
        elif production:
            text += f" (production: {production})"
        task = _serving_non_canary_task(snapshot, service.spec.name) or types.Task()
        started_at = min(served_at, seconds_of(task.status.running_since) or served_at)
        timeout = start_timeout(service.spec) or DEFAULT_START_TIMEOUT
        deadline = max(started_at + timeout, served_at + min(timeout, RECONNECT_TIMEOUT))
        yield RouteVerdict(
            route,
            status,
            text,
            _status_rank(status) > _worst_allowed_rank(state, production, before),
            deadline,
            task.id,
        )


def unready_service_verdicts(snapshot: Snapshot, rehearsal: Release, now: float) -> Iterator[RouteVerdict]:
    """Yields a verdict for each service of the clone that has not converged.

    A release succeeds without regard to the services that it leaves unchanged, but its database migration may break them."""
    release = stages.current_stage_release(snapshot, rehearsal)
    if rehearsal.rehearsal.stage not in stages.START_STAGES or not has_served(release):
        return
    for service in services_of(snapshot, release.stack):
        progress = measure_rollout(snapshot, service, service.update_status, now)
        if not is_job(service.spec) and progress.outcome != OUTCOME_CONVERGED:
            timeout = (start_timeout(service.spec) or DEFAULT_START_TIMEOUT) + monitor_period(service.spec.update)
            text = progress.message or f"service {service.spec.name} does not stay up"
            yield RouteVerdict("", 0, text, True, seconds_of(release.meta.updated_at) + timeout, "")


def _worst_allowed_rank(state: Rehearsal, production: int, before: int) -> int:
    """Returns the worst `_status_rank` with which a route passes, given its statuses in production and before the update.

    A server error passes only if production has one too, or in the rollback if the route had one before the update."""
    if state.stage == Rehearsal.STAGE_ROLLBACK:
        return _status_rank(before)  # only what the migration broke counts
    is_excused = _status_rank(production) == _SERVER_ERROR and not state.spec.from_backups
    return min(_status_rank(production), _status_rank(before), _SERVER_ERROR if is_excused else _CLIENT_ERROR)


def record_route_statuses(state: Rehearsal, judged: Iterable[RouteVerdict]) -> None:
    """Records in `state` the HTTP status of each route before the update, and which of the failed routes succeed after the
    rollback.

    A route that failed before the update, but succeeds after the rollback, shows that the rollback works. Its first failure
    had another cause, such as a network outage."""
    statuses = {each.route: each.status for each in judged}
    if state.stage == Rehearsal.STAGE_PREVIOUS:
        state.answers.update(statuses)
    elif state.stage == Rehearsal.STAGE_ROLLBACK:
        recovered = [
            route for route in routes_broken_before_update(state) if _status_rank(statuses.get(route, 0)) == _GOOD
        ]
        state.recovered_routes.extend(recovered)


def routes_broken_before_update(state: Rehearsal) -> list[str]:
    """Returns the routes that already failed on the clone before the update, and have not recovered.

    These routes cannot show whether a rollback works."""
    failed = {route for route, status in state.answers.items() if _status_rank(status) >= _SERVER_ERROR}
    return sorted(failed.difference(state.recovered_routes))


def _status_rank(status: int) -> int:
    """Ranks an HTTP status, where lower is better. A redirect is as good as a page."""
    return max(_GOOD, status // 100) if status else _SILENT


def _serving_non_canary_task(snapshot: Snapshot, name: str) -> types.Task | None:
    for task in snapshot.tasks.of_service((service_named(snapshot, name) or types.Service()).id):
        node = snapshot.nodes.get(task.node_id)
        if is_serving(task) and not task.canary and node and node.status.state != types.NODE_STATE_DOWN:
            return task
    return None
