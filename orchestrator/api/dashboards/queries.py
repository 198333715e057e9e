"""Runs the queries of one dashboard within one deadline. A request that fails has no result, and its reason is kept."""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import raise_if_cancelled

from orchestrator.api.dashboards import gaps
from orchestrator.api.dashboards.prometheus import Ask
from orchestrator.api.dashboards.scope import Scope
from orchestrator.monitoring.panels import model

TIMEOUT = 30.0  # seconds for all requests


class Queries:
    """Sends the queries of one dashboard, and collects their failures.

    `times` are those of the charts. They end shortly before `now`, up to which Prometheus has all samples."""

    def __init__(self, ask: Ask, scope: Scope, times: range, now: int) -> None:
        self._ask, self._scope = ask, scope
        self.times, self.now, self.seconds = times, now, times[-1] - times.start
        self._deadline = asyncio.get_running_loop().time() + TIMEOUT
        self.failures: set[str] = set()

    async def current(self, queries: Iterable[str]) -> gaps.Results:
        return await self._query("query", queries, time=self.now)

    async def history(self, queries: Iterable[str], end: int) -> gaps.Results:
        return await self._query("query_range", queries, start=end - self.seconds, end=end, step=self.times.step)

    async def lines(self, charts: Iterable[model.Chart]) -> gaps.Results:
        """Reads all that `results.chart` needs.

        In the shortest window, a new series counts over the whole minute, as it does in the figures."""
        queries: list[str] = []
        for chart in charts:
            queries += (*chart.lines.values(), *gaps.queries(chart), chart.buckets)
            if model.window_of(self.times.step) > model.LEAST_WINDOW:
                queries.append(chart.lifetime)
        return await self.history(queries, self.times[-1])

    async def data(self, path: str, **parameters: str | int) -> Any:
        """Asks Prometheus's API. None if the request fails."""
        try:
            async with asyncio.timeout_at(self._deadline):
                return await self._ask(path, parameters)
        except TimeoutError:
            self.failures.add(f"it took longer than {TIMEOUT:g} s; choose a shorter time")
        except SwarmError as error:
            raise_if_cancelled()
            self.failures.add(str(error))
        return None

    async def _query(self, path: str, queries: Iterable[str], **parameters: int) -> gaps.Results:
        scope, distinct = self._scope, list(dict.fromkeys(filter(None, queries)))
        fill = partial(
            model.filled,
            service=scope.service_pattern,
            node=scope.node_pattern,
            seconds=self.seconds,
            step=self.times.step,
        )
        found = await asyncio.gather(*(self.data(path, query=fill(query), **parameters) for query in distinct))
        return {query: data["result"] for query, data in zip(distinct, found, strict=True) if data is not None}
