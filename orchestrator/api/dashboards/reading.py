"""Runs the queries of one dashboard. What fails becomes a notice, and the rest is still shown."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from functools import partial
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.identity.peers import Peer
from swarm.v1.dashboards_pb2 import Dashboard, DashboardRequest

from orchestrator.api.dashboards import gaps, results
from orchestrator.api.dashboards.prometheus import Ask, Prometheus
from orchestrator.api.dashboards.scope import Scope, scope_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.threads import in_thread
from orchestrator.monitoring.panels import definitions, model

DEFAULT_SECONDS, MIN_SECONDS, MAX_SECONDS = 3600, 60, 10 * 365 * 86400
STEPS = 120  # of a chart, at most
GRAIN = 5  # seconds; a step is a multiple of it
MAX_LAG = 300  # seconds by which a chart may end before now
TIMEOUT = 30.0  # seconds for all queries


async def read_dashboard(
    snapshot: Snapshot, prometheus: Prometheus, caller: Peer, request: DashboardRequest, now: float
) -> Dashboard:
    """`now` is the wall-clock time. Raises InvalidArgument, NotFound or PermissionDenied."""
    seconds = request.seconds or DEFAULT_SECONDS
    if not MIN_SECONDS <= seconds <= MAX_SECONDS:
        raise InvalidArgument(f"a dashboard cannot show {seconds} seconds; choose between a minute and ten years")
    step = GRAIN * math.ceil(seconds / STEPS / GRAIN)
    end = int(now) - int(now) % min(step, MAX_LAG)  # the next reading has the same times, and so the same values
    times = range(end - step * math.ceil(seconds / step), end + 1, step)
    scope = await in_thread(snapshot, partial(scope_of, caller=caller, request=request, since=times.start))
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
        ask = prometheus.find(snapshot)
    except FailedPrecondition as error:
        response.notices.append(str(error))
    else:
        await _Reading(ask, scope, times, int(now)).fill(response)
    return response


class _Reading:
    def __init__(self, ask: Ask, scope: Scope, times: range, now: int) -> None:
        self._ask, self._scope, self._times, self._now = ask, scope, times, now
        self._deadline = asyncio.get_running_loop().time() + TIMEOUT
        self._failures: set[str] = set()

    async def fill(self, response: Dashboard) -> None:
        scope, times, panels = self._scope, self._times, self._scope.panels
        if (about := await self._data("status/runtimeinfo")) is not None:  # else all queries would fail too
            figures = (*panels.figures, *(column for table in panels.tables for column in table.columns))
            charts = [chart for charts in panels.sections.values() for chart in charts]
            lines = [query for chart in charts for query in (*chart.lines.values(), *gaps.queries(chart))]
            marks = [] if scope.type == "node" else [definitions.UPDATES]
            alerts, current, history, updates = await asyncio.gather(
                self._data("alerts"),
                self._query("query", (each.query for each in figures), time=self._now),
                self._history(lines, times[-1]),
                self._history(marks, self._now),
            )
            firing = results.firing(alerts["alerts"] if alerts else ())
            response.kept_seconds = min(MAX_SECONDS, results.retention(about.get("storageRetention", "")))
            response.alerts.extend(
                [each for each in firing if scope.includes(each.type, each.name)][: results.MAX_ROWS]
            )
            response.figures.extend(results.figures(panels.figures, current))
            response.tables.extend(results.tables(panels.tables, current, scope.has_dashboard))
            response.charts.extend(results.charts(panels.sections, history, times))
            response.updates.extend(results.updates(updates.get(definitions.UPDATES, ()), times))
        response.notices.extend(f"Data from Prometheus is missing: {each}" for each in sorted(self._failures))

    async def _history(self, queries: Iterable[str], end: int) -> gaps.Results:
        times = self._times
        return await self._query("query_range", queries, start=end - times[-1] + times.start, end=end, step=times.step)

    async def _query(self, path: str, queries: Iterable[str], **parameters: int) -> gaps.Results:
        scope, times, distinct = self._scope, self._times, list(dict.fromkeys(queries))
        fill = partial(
            model.filled,
            service=scope.service_pattern,
            node=scope.node_pattern,
            seconds=times[-1] - times.start,
            step=times.step,
        )
        found = await asyncio.gather(*(self._data(path, query=fill(query), **parameters) for query in distinct))
        return {query: data["result"] for query, data in zip(distinct, found, strict=True) if data is not None}

    async def _data(self, path: str, **parameters: str | int) -> Any:
        """None if the request fails."""
        try:
            async with asyncio.timeout_at(self._deadline):
                return await self._ask(path, parameters)
        except TimeoutError:
            self._failures.add(f"it took longer than {TIMEOUT:g} s; choose a shorter time")
        except SwarmError as error:
            raise_if_cancelled()
            self._failures.add(str(error))
        return None
