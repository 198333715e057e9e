"""The leader's look at the release conditions of a stack, while one of its services has an update or a canary.

`controllers.alert_judging` decides. The judge stores the verdict, and the controllers read it.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from swarm.basics.clock import Clock, seconds_of
from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.basics.names import some_of
from swarm.concurrency.keyed_tasks import KeyedTasks
from swarm.v1.types_pb2 import Service

from orchestrator.api.dashboards.prometheus import Ask, QueryRefused
from orchestrator.core.controllers.alert_judging import (
    AlertHistory,
    change_started_at,
    judge_by_alerts,
    new_tasks_to_scrape,
    with_alert_verdict,
)
from orchestrator.core.queries.expressions import promql_scope_of
from orchestrator.core.services.alert_watch import (
    FIGURES_TIMEOUT,
    NO_ANSWER,
    ReleaseCondition,
    alert_watch_of,
    alerts_that_can_fail_update,
    awaits_alert_verdict,
)
from orchestrator.core.store import Snapshot, Store, Transactions, Update, kinds
from orchestrator.core.store.rounds import Rounds
from orchestrator.prometheus.expressions import Evaluator, missing_metrics

log = logging.getLogger(__name__)

INTERVAL = 5.0  # seconds between two looks


@dataclass(eq=False)
class AlertJudge:
    store: Store
    transactions: Transactions
    find_prometheus: Callable[[Snapshot], Ask]
    clock: Clock
    _silent_since: dict[str, float] = field(default_factory=dict)  # when Prometheus stopped answering, by service id

    async def run(self) -> None:
        rounds = Rounds(self.store, [kinds.SERVICE], awaits_alert_verdict, INTERVAL)
        async with asyncio.TaskGroup() as group:
            looks = KeyedTasks(group)
            while True:
                await rounds.wait()
                self._start_looks(looks)

    def _start_looks(self, looks: KeyedTasks) -> None:
        snapshot, by_scope = self.store.snapshot(), defaultdict(list)
        watched = {each.id: each for each in snapshot.services if alerts_that_can_fail_update(snapshot, each)}
        self._silent_since = {id_: at for id_, at in self._silent_since.items() if id_ in watched}
        for service in watched.values():
            by_scope[promql_scope_of(snapshot, service)].append(service.id)
        for scope, ids in by_scope.items():
            looks.start_if_idle(scope, partial(self._look_at_stack, ids))

    async def _look_at_stack(self, service_ids: Sequence[str]) -> None:
        for id_ in service_ids:
            if (service := self.store.snapshot().services.get(id_)) is not None and (
                judged := await self._judge(service)
            ):
                try:
                    await self.transactions.commit([Update(judged)])
                except SwarmError as error:  # for example, the service has changed; the next look repeats it
                    log.info("a verdict was not stored: %s", error)

    async def _judge(self, service: Service) -> Service | None:
        """The service with its verdict, if it gets one now. It gets none if it changes while Prometheus answers."""
        snapshot, now = self.store.snapshot(), self.clock.wall()
        if not (conditions := alerts_that_can_fail_update(snapshot, service)):
            return None
        try:
            evaluator = Evaluator(self.find_prometheus(snapshot), promql_scope_of(snapshot, service))
            evidence = [await _read_evidence(evaluator, each, change_started_at(service), now) for each in conditions]
            task_ids = [task.id for task in new_tasks_to_scrape(snapshot, service)]
            longest = max(each.duration for each in conditions)
            scraped = await evaluator.read_second_scrapes(task_ids, longest, now) if task_ids else {}
        except SwarmError:
            since = max(
                self._silent_since.setdefault(service.id, now), seconds_of(alert_watch_of(service).replaced_at) or now
            )
            return with_alert_verdict(service, unjudged=[NO_ANSWER]) if now - since >= FIGURES_TIMEOUT else None
        self._silent_since.pop(service.id, None)
        current = self.store.snapshot()
        if current.services.get(service.id) != service or alerts_that_can_fail_update(current, service) != conditions:
            return None
        return judge_by_alerts(current, service, evidence, scraped, now)


async def _read_evidence(evaluator: Evaluator, condition: ReleaseCondition, began: float, now: float) -> AlertHistory:
    expression = condition.alert.expr
    try:
        before = await evaluator.read_history(expression, condition.duration, began)
        lately = await evaluator.read_history(expression, condition.duration, now)
        exporters = await evaluator.read_exporters(expression, now)
    except (QueryRefused, InvalidArgument) as error:
        if isinstance(error, QueryRefused) and error.is_timeout:
            raise  # Prometheus may only be busy, so the next look tries again
        return AlertHistory(condition, {}, {}, "has an expression that Prometheus refuses")
    missing = missing_metrics(exporters)
    return AlertHistory(condition, before, lately, f"lacks the metric {some_of(missing)}" if missing else "")
