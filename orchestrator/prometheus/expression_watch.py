"""Evaluates the alerts and the autoscaling expressions of all services, for the findings and the autoscaler.

It runs on every manager, so that a new leader has the same findings as the old one. While Prometheus does not answer, the
last readings stay. Without monitoring it asks nothing.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.concurrency.keyed_tasks import KeyedTasks
from swarm.monitoring.scrapes import SCRAPE_INTERVAL
from swarm.specs.promql import Scope
from swarm.v1.types_pb2 import Alert, Service

from orchestrator.api.dashboards.prometheus import Ask, QueryRefused
from orchestrator.core.controllers.firing import alert_firing_since
from orchestrator.core.controllers.scaling import ExpressionValue
from orchestrator.core.queries.expressions import alerts_to_evaluate, has_monitoring, promql_scope_of
from orchestrator.core.queries.scraping import scraped_tasks, services_with_scrape_settings
from orchestrator.core.store import Snapshot, Store, kinds
from orchestrator.core.store.rounds import Rounds
from orchestrator.features.findings.finding import ExpressionProblem, ExpressionResult, ReadingKey
from orchestrator.features.findings.workloads.alerts import (
    AUTOSCALING,
    SLOW,
    expression_keys_of,
    finding_kind_of_alert,
    last_expression_result,
)
from orchestrator.prometheus.expressions import Evaluator, missing_metrics

MAX_AGE = 2.0 * SCRAPE_INTERVAL  # seconds for which a total counts
_SWARM = Scope("job", "")  # the key of the swarm's own alert


@dataclass(eq=False)
class ExpressionWatch:
    store: Store
    find_prometheus: Callable[[Snapshot], Ask]
    clock: Clock
    readings: dict[ReadingKey, ExpressionResult]  # the observer's
    _totals: dict[str, tuple[float, ExpressionValue]] = field(
        default_factory=dict
    )  # with the monotonic time, by service id

    def total_of(self, service: Service) -> ExpressionValue | None:
        """The current value of the service's autoscaling expression, if it has one."""
        at, total = self._totals.get(service.id, (-math.inf, None))
        is_current = total is not None and total.expr == service.spec.autoscale.expr
        return total if is_current and self.clock.monotonic() - at <= MAX_AGE else None

    async def run(self) -> None:
        rounds = Rounds(self.store, [kinds.SERVICE], _is_watched, SCRAPE_INTERVAL)
        async with asyncio.TaskGroup() as group:
            looks = KeyedTasks(group)
            while True:
                await rounds.wait()
                self._start_looks(looks)

    def _start_looks(self, looks: KeyedTasks) -> None:
        snapshot = self.store.snapshot()
        services = list(snapshot.services) if has_monitoring(snapshot) else []
        self._forget_all_but({key for each in services for key in expression_keys_of(snapshot, each)})
        by_scope = defaultdict(list)
        for service in services:
            if _has_expressions(service):
                by_scope[promql_scope_of(snapshot, service)].append(service)
        for scope, own in by_scope.items():
            looks.start_if_idle(scope, partial(self.look_at_stack, scope, own))
        if routed := [each for each in services if each.spec.routes]:
            looks.start_if_idle(_SWARM, partial(self.look_at_latency, routed))

    def _forget_all_but(self, keys: Collection[ReadingKey]) -> None:
        for key in self.readings.keys() - keys:
            del self.readings[key]
        self._totals = {id_: total for id_, total in self._totals.items() if (id_, AUTOSCALING) in keys}

    async def look_at_stack(self, scope: Scope, services: Sequence[Service]) -> None:
        snapshot = self.store.snapshot()
        with suppress(SwarmError):  # a Prometheus that does not run has a finding of its own
            evaluator = Evaluator(self.find_prometheus(snapshot), scope)
            for service in services:
                if (service.id, AUTOSCALING) in expression_keys_of(snapshot, service):
                    await self._look_at_total(evaluator, service)
            for service in services:
                for alert in alerts_to_evaluate(snapshot, service):
                    await self._look_at_alert(evaluator, service, alert)

    async def look_at_latency(self, services: Sequence[Service]) -> None:
        snapshot = self.store.snapshot()
        since = {
            each.spec.name: last_expression_result(snapshot, self.readings, each, SLOW).firing_since
            for each in services
        }
        with suppress(SwarmError):
            evaluator = Evaluator(self.find_prometheus(snapshot), _SWARM)
            histories = await evaluator.read_slow_services({name for name in since if since[name]}, self.clock.wall())
            for service in services:
                name = service.spec.name
                self.readings[service.id, SLOW] = ExpressionResult(
                    alert_firing_since(histories.get(name, {}), 0, since[name])
                )

    async def _look_at_alert(self, evaluator: Evaluator, service: Service, alert: Alert) -> None:
        kind, duration, now = finding_kind_of_alert(alert), seconds_of(alert.duration), self.clock.wall()
        last = last_expression_result(self.store.snapshot(), self.readings, service, kind)
        try:
            since = alert_firing_since(
                await evaluator.read_history(alert.expr, duration, now), duration, last.firing_since
            )
            missing = () if since else missing_metrics(await evaluator.read_exporters(alert.expr, now))
            found = ExpressionResult(since, ExpressionProblem.NO_METRIC if missing else None, missing)
        except (QueryRefused, InvalidArgument) as error:
            found = ExpressionResult(last.firing_since, _trouble_of(error))
        self._note(service, kind, found)

    async def _look_at_total(self, evaluator: Evaluator, service: Service) -> None:
        expression, now = service.spec.autoscale.expr, self.clock.wall()
        try:
            values = await evaluator.read_values(expression, now)
            exporters = await evaluator.read_exporters(expression, now)
            targets = await evaluator.count_targets(now)
        except (QueryRefused, InvalidArgument) as error:
            self._note(service, AUTOSCALING, ExpressionResult(trouble=_trouble_of(error)))
            return
        if len(values) == 1 and math.isfinite(values[0]):
            is_complete = _are_all_scraped(self.store.snapshot(), service, exporters, targets)
            self._totals[service.id] = (
                self.clock.monotonic(),
                ExpressionValue(expression, max(0.0, values[0]), is_complete),
            )
            self._note(service, AUTOSCALING, ExpressionResult())
            return
        self._totals.pop(service.id, None)
        missing = missing_metrics(exporters)
        trouble = (
            ExpressionProblem.SEVERAL_SERIES
            if len(values) > 1
            else ExpressionProblem.NO_METRIC
            if missing
            else ExpressionProblem.NO_VALUE
        )
        self._note(service, AUTOSCALING, ExpressionResult(None, trouble, missing))

    def _note(self, service: Service, kind: str, found: ExpressionResult) -> None:
        last, now = self.readings.get((service.id, kind), ExpressionResult()), self.clock.wall()
        since = last.troubled_since if last.trouble and found.trouble else now
        self.readings[service.id, kind] = replace(found, troubled_since=since, seen_at=now)


def _has_expressions(service: Service) -> bool:
    return bool(service.spec.alerts or service.spec.autoscale.expr)


def _is_watched(service: Service) -> bool:
    return _has_expressions(service) or bool(service.spec.routes)


def _trouble_of(error: SwarmError) -> ExpressionProblem:
    return (
        ExpressionProblem.TOO_COSTLY
        if isinstance(error, QueryRefused) and error.is_timeout
        else ExpressionProblem.REFUSED
    )


def _are_all_scraped(
    snapshot: Snapshot, service: Service, exporters: Mapping[str, set[str]], targets: Mapping[str, int]
) -> bool:
    """Whether Prometheus reads all tasks that export the metrics. If one metric is missing, any task might have it."""
    scope, names = promql_scope_of(snapshot, service), set().union(*exporters.values())
    return all(
        targets.get(each.spec.name, 0) >= max(1, len(scraped_tasks(snapshot, each))) * len(scraping.ports)
        for each, scraping in services_with_scrape_settings(snapshot)
        if each.spec.name in names or (missing_metrics(exporters) and promql_scope_of(snapshot, each) == scope)
    )
