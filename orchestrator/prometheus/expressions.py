"""Has the swarm's Prometheus evaluate the expressions of one stack, for alerts, autoscaling and release conditions.

Each query aggregates the user's expression, so an answer has few series. No label and no error text of Prometheus is passed
on, except the names of the stack's own services and metrics.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from swarm.monitoring.scrapes import SCRAPE_INTERVAL
from swarm.specs.promql import Query, Scope, quoted, scoped_query

from orchestrator.api.dashboards.prometheus import Ask
from orchestrator.core.controllers.firing import LOOK_BACK, ExpressionHistory
from orchestrator.prometheus.discovery import MANAGER_JOB

TIMEOUT = 5  # seconds that Prometheus may spend on one query
CONCURRENT_STACKS = 8
# 0 while Prometheus reaches a manager, through which it also scrapes the tasks. Otherwise no result.
_SCRAPING = f'(max(max_over_time(up{{job="{MANAGER_JOB}"}}[{2 * SCRAPE_INTERVAL}s])) > 0) * 0'
_SLOW = 'max by (service, alertstate) (ALERTS{alertname="SlowResponses"})'

type Series = tuple[Mapping[str, str], dict[float, float]]  # the labels, and the values by time


class Evaluator:
    """Callers ask one query of a stack at a time, so the slow queries of one stack leave room for the others.

    The methods raise QueryRefused if the query is at fault, and another SwarmError if Prometheus is."""

    def __init__(self, ask: Ask, scope: Scope) -> None:
        self._ask, self._scope = ask, scope

    async def read_history(self, expression: str, duration: float, until: float) -> ExpressionHistory:
        """When the expression held, far enough back to tell whether an alert with this duration fires."""
        query = f"count({self._scoped(expression).text}) or {_SCRAPING}"
        found = await self._read_range(query, duration + LOOK_BACK, until)
        return {at: value > 0 for _, values in found for at, value in values.items()}

    async def read_values(self, expression: str, now: float) -> list[float]:
        """The values of the expression's series, but at most two."""
        found = await self._read_instant(f"topk(2, {self._scoped(expression).text})", now)
        return [float(each["value"][1]) for each in found if "value" in each]

    async def read_exporters(self, expression: str, now: float) -> dict[str, set[str]]:
        """For each metric of the expression, the services that have exported it lately."""
        found: dict[str, set[str]] = {name: set() for name in self._scoped(expression).metrics}
        if found:
            selector = f"{{__name__=~{_any_of(found)},{self._scope.matcher}}}"
            query = f"group by (__name__, service) (last_over_time({selector}[{LOOK_BACK}s]))"
            for each in await self._read_instant(query, now):
                found[each["metric"]["__name__"]].add(each["metric"].get("service", ""))
        return found

    async def count_targets(self, now: float) -> dict[str, int]:
        """How many ports of each service's tasks Prometheus reads, by the service's name."""
        found = await self._read_instant(f'count by (service) (up{{{self._scope.matcher},port!=""}} == 1)', now)
        return {each["metric"]["service"]: int(each["value"][1]) for each in found}

    async def read_second_scrapes(self, task_ids: Collection[str], duration: float, now: float) -> dict[str, float]:
        """When Prometheus had read each port of a task twice, by the task's id. Leaves out the other tasks."""
        scrapes = f"sum_over_time(up{{{self._scope.matcher},task_id=~{_any_of(task_ids)}}}[{LOOK_BACK}s])"
        found = await self._read_range(f"min by (task_id) ({scrapes}) >= 2", duration + LOOK_BACK, now)
        return {labels["task_id"]: min(values) for labels, values in found}

    async def read_slow_services(self, firing: Collection[str], now: float) -> dict[str, ExpressionHistory]:
        """The history of the swarm's own alert SlowResponses, by the name of the service. It ignores the scope.

        A restart of Prometheus makes a firing alert pending. So that state counts for the services in `firing`."""
        found = await self._read_range(f"{_SLOW} or {_SCRAPING}", LOOK_BACK, now)
        quiet = {at: False for labels, values in found if not labels for at in values}
        histories: dict[str, dict[float, bool]] = defaultdict(quiet.copy, {name: quiet.copy() for name in firing})
        for labels, values in found:
            if labels.get("alertstate") == "firing" or labels.get("service") in firing:
                histories[labels.get("service", "")] |= dict.fromkeys(values, True)
        return dict(histories)

    def _scoped(self, expression: str) -> Query:
        return scoped_query(expression, self._scope, allows_scalar=True)

    async def _read_instant(self, query: str, at: float) -> Any:
        return (await self._ask("query", {"query": query, "time": int(at), "timeout": TIMEOUT}))["result"]

    async def _read_range(self, query: str, seconds: float, until: float) -> list[Series]:
        """The times are multiples of SCRAPE_INTERVAL, so all looks and all managers see the same history."""
        end = int(until // SCRAPE_INTERVAL * SCRAPE_INTERVAL)
        times = {"start": end - int(seconds // SCRAPE_INTERVAL * SCRAPE_INTERVAL), "end": end, "step": SCRAPE_INTERVAL}
        data = await self._ask("query_range", {"query": query, **times, "timeout": TIMEOUT})
        return [(each["metric"], {at: float(value) for at, value in each["values"]}) for each in data["result"]]


def missing_metrics(exporters: Mapping[str, set[str]]) -> tuple[str, ...]:
    """The metrics in a result of `read_exporters` that no service exports."""
    return tuple(sorted(metric for metric, services in exporters.items() if not services))


def _any_of(names: Collection[str]) -> str:
    """A regular expression for names of metrics or ids, which have no special characters."""
    return quoted("|".join(sorted(names)))
