"""Reads one dashboard. What fails becomes a notice, and the rest is still shown."""

import asyncio
import math
from functools import partial

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.identity.peers import Peer
from swarm.v1.dashboards_pb2 import Dashboard, DashboardRequest

from orchestrator.api.dashboards import results
from orchestrator.api.dashboards.exported.reading import add_exported
from orchestrator.api.dashboards.prometheus import Prometheus
from orchestrator.api.dashboards.queries import Queries
from orchestrator.api.dashboards.scope import Scope, scope_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.monitoring.panels import definitions, model

DEFAULT_SECONDS, MIN_SECONDS, MAX_SECONDS = 3600, 60, 10 * 365 * 86400
STEPS = 120  # of a chart, at most
GRAIN = 5  # seconds; a step is a multiple of it
MAX_LAG = 300  # seconds by which a chart may end before now


async def read_dashboard(
    snapshot: Snapshot, prometheus: Prometheus, caller: Peer, request: DashboardRequest, now: float
) -> Dashboard:
    """Reads the figures and charts of a dashboard from Prometheus.

    `now` is the wall-clock time. Raises InvalidArgument, NotFound or PermissionDenied."""
    seconds = request.seconds or DEFAULT_SECONDS
    if not MIN_SECONDS <= seconds <= MAX_SECONDS:
        raise InvalidArgument(f"a dashboard cannot show {seconds} seconds; choose between a minute and ten years")
    step = GRAIN * math.ceil(seconds / STEPS / GRAIN)
    settled = int(now) - model.SETTLING
    end = settled - settled % min(step, MAX_LAG)  # the next reading has the same times, and so the same values
    times = range(end - step * math.ceil(seconds / step), end + 1, step)
    scope = await run_scan_in_thread_if_large(
        snapshot, partial(scope_of, caller=caller, request=request, since=times.start)
    )
    response = Dashboard(
        name=scope.name,
        services=scope.services,
        stacks=scope.stacks,
        failures=scope.failures,
        start=times.start,
        end=times[-1],
        step=step,
    )
    try:
        queries = Queries(prometheus.find(snapshot), scope, times, settled)
    except FailedPrecondition as error:
        response.notices.append(str(error))
        return response
    if (about := await queries.data("status/runtimeinfo")) is not None:  # else all queries would fail too
        response.kept_seconds = min(MAX_SECONDS, results.retention(about.get("storageRetention", "")))
        await _add_panels(response, queries, scope)
        if scope.ports:  # last, because a service's own metrics may take all the time that is left
            await add_exported(response.exported, queries, scope, request)
    response.notices.extend(f"Data from Prometheus is missing: {each}" for each in sorted(queries.failures))
    return response


async def _add_panels(response: Dashboard, queries: Queries, scope: Scope) -> None:
    panels, times = scope.panels, queries.times
    figures = (*panels.figures, *(column for table in panels.tables for column in table.columns))
    alerts, current, history, updates = await asyncio.gather(
        queries.data("alerts"),
        queries.current(query for each in figures for query in (each.query, each.buckets)),
        queries.lines(chart for charts in panels.sections.values() for chart in charts),
        queries.history([] if scope.type == "node" else [definitions.UPDATES], queries.now),
    )
    firing = results.firing(alerts["alerts"] if alerts else ())
    response.alerts.extend([each for each in firing if scope.includes(each.type, each.name)][: results.MAX_ROWS])
    response.figures.extend(results.figures(panels.figures, current))
    response.tables.extend(results.tables(panels.tables, current, scope.has_dashboard))
    response.charts.extend(results.charts(panels.sections, history, times))
    response.updates.extend(results.updates(updates.get(definitions.UPDATES, ()), times))
