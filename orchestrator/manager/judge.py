"""The leader's look at the proxies' responses, while a routed service or one of its stack changes.

`controllers.judging` decides about new tasks, and `controllers.site_judging` about whole updates. The judge stores the
verdicts, and the controllers read them. The agents keep the figures, so a new leader reaches the same verdict. If a proxy
does not answer, its requests are not counted. If there are too few requests, the version passes.

Each write to a service changes its version, and may conflict with a client's update. So the judge writes the verdicts on
tasks to the tasks. It writes a service only if its watch begins or ends, or if its rollback must hurry. An update that gets no
verdict continues after a while, because a broken proxy must not block a repair.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import astuple, dataclass, field, replace
from functools import partial

from swarm.basics.clock import Clock
from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.basics.names import STACK_LABEL
from swarm.v1.traffic_pb2 import TrafficRequest
from swarm.v1.types_pb2 import Node, Service

from orchestrator.api.nodes.agents import MAX_CONCURRENT, AgentChannel
from orchestrator.api.traffic import call_proxies, read_traffic
from orchestrator.core.controllers.judging import (
    INTERVAL,
    ErrorRateCheck,
    TimeWindows,
    changes_storing_verdicts,
    due_error_rate_check,
    error_rate_failures,
    may_check_error_rate,
    nodes_of_other_services_in_stack,
)
from orchestrator.core.controllers.recovery import live_nodes_with_serving_tasks
from orchestrator.core.controllers.site_judging import (
    RECENT,
    judge_by_stack_error_rates,
    may_need_traffic_check,
    routed_services_in_stack,
    traffic_windows_for,
)
from orchestrator.core.queries.stacks import services_in_same_stack
from orchestrator.core.queries.update_status import is_rollback
from orchestrator.core.services.site_watch import site_watch_of, unextended_site_watch_ends_at
from orchestrator.core.store import Change, Snapshot, Store, Transactions, Update, kinds
from orchestrator.core.store.rounds import wait_for_work

log = logging.getLogger(__name__)

TICK = 0.25  # seconds between two checks for tasks that are due
TICK_PER_TASK = 1e-4  # seconds more, so that a large service costs no more CPU time
REPEAT = 1.0  # seconds between looks at tasks that got no verdict at the end of their monitor period


@dataclass(frozen=True)
class Look:
    at: float = float("-inf")  # monotonic time
    finished: frozenset[str] = frozenset()  # as in `ErrorRateCheck`


@dataclass(frozen=True)
class SiteLook:
    at: float = float("-inf")  # monotonic time
    stage: Hashable = None


def _may_need_judge(service: Service) -> bool:
    return may_check_error_rate(service) or may_need_traffic_check(service)


@dataclass(eq=False)
class Judge:
    store: Store
    transactions: Transactions
    agent_channel: AgentChannel
    clock: Clock
    _looks: dict[str, Look] = field(default_factory=dict)  # the last one at new tasks, by service id
    _site_looks: dict[str, SiteLook] = field(default_factory=dict)  # the last one at the sites, by service id

    async def run(self) -> None:
        """Judges new tasks and updates when that is due, until cancelled."""
        while True:
            await wait_for_work(self.store, [kinds.SERVICE], _may_need_judge)
            snapshot, now = self.store.snapshot(), self.clock.wall()
            services = list(filter(_may_need_judge, snapshot.services))
            self._looks = {each.id: self._looks.get(each.id, Look()) for each in services}
            self._site_looks = {each.id: self._site_looks.get(each.id, SiteLook()) for each in services}
            trials = filter(
                None,
                (due_error_rate_check(snapshot, service, now) for service in filter(may_check_error_rate, services)),
            )
            await asyncio.gather(
                *(self._look(trial) for trial in trials if self._is_due(trial)),
                *(self._look_at_sites(snapshot, due) for due in self._due_by_stack(services, now)),
            )
            judged = filter(may_check_error_rate, services)
            await asyncio.sleep(TICK + TICK_PER_TASK * sum(snapshot.tasks.count_of_service(each.id) for each in judged))

    def _is_due(self, trial: ErrorRateCheck) -> bool:
        last, interval = self._looks[trial.service_id], REPEAT if trial.finished else INTERVAL
        return bool(trial.finished - last.finished) or self.clock.monotonic() - last.at >= interval

    async def _look(self, trial: ErrorRateCheck) -> None:
        self._looks[trial.service_id] = Look(self.clock.monotonic(), trial.finished)
        routed_id = trial.front_id or trial.service_id
        read = partial(read_traffic, self.store.snapshot(), self.agent_channel, service_ids=[routed_id])
        reads = map(read, astuple(trial.windows))
        traffic = TimeWindows(*(each.services[routed_id] for each in await asyncio.gather(*reads)))
        if error_rate_failures(trial, traffic):
            nodes = nodes_of_other_services_in_stack(self.store.snapshot(), trial, self.clock.wall())
            trial = replace(trial, is_disturbed=await self._any_is_silent(nodes, routed_id))
        await self._commit(changes_storing_verdicts(self.store.snapshot(), trial, traffic))

    def _due_by_stack(self, services: Sequence[Service], now: float) -> Iterable[list[Service]]:
        """The services of each stack in which any is due. They share one look at the stack's sites."""
        groups, due = defaultdict(list), set()
        for service in services:
            groups[key := service.spec.labels.get(STACK_LABEL) or service.id].append(service)
            last, stage = self._site_looks[service.id], _stage_of(service, now)
            needs_baseline = site_watch_of(service) is None and not is_rollback(service)
            if stage != last.stage or self.clock.monotonic() - last.at >= (INTERVAL if needs_baseline else RECENT):
                due.add(key)
        return [group for key, group in groups.items() if key in due]

    async def _look_at_sites(self, snapshot: Snapshot, services: Sequence[Service]) -> None:
        for service in services:
            self._site_looks[service.id] = SiteLook(self.clock.monotonic(), _stage_of(service, self.clock.wall()))
        if not (windows := sorted({window for each in services for window in traffic_windows_for(snapshot, each)})):
            return
        site_ids = [each.id for each in routed_services_in_stack(snapshot, services[0])]
        read = partial(read_traffic, snapshot, self.agent_channel, service_ids=site_ids)
        traffic = dict(zip(windows, await asyncio.gather(*map(read, windows)), strict=True))

        def judge() -> list[Service]:
            current, now = self.store.snapshot(), self.clock.wall()
            stored = filter(None, (current.services.get(each.id) for each in services))
            return list(filter(None, (judge_by_stack_error_rates(current, each, traffic, now) for each in stored)))

        judged = judge()
        if any(each.site_watch.verdict.failure for each in judged):
            nodes = live_nodes_with_serving_tasks(snapshot, services_in_same_stack(snapshot, services[0]))
            if await self._any_is_silent(nodes, site_ids[0]):
                return
            judged = judge()  # the store may have changed meanwhile
        await self._commit(list(map(Update, judged)))

    async def _any_is_silent(self, nodes: Sequence[Node], service_id: str) -> bool:
        """Asks the nodes, because the managers detect a dead one only after a monitor period may have ended."""
        request = TrafficRequest(seconds=1, service_ids=[service_id])
        responses, missing = await call_proxies(nodes[:MAX_CONCURRENT], self.agent_channel, request)
        return bool(missing) or any(isinstance(each, DeadlineExceeded) for _, each in responses)

    async def _commit(self, changes: Sequence[Change]) -> None:
        try:
            if changes:
                await self.transactions.commit(changes)
        except SwarmError as error:  # for example, a task has changed meanwhile; the next look repeats it
            log.info("a verdict was not stored: %s", error)


def _stage_of(service: Service, now: float) -> Hashable:
    """Changes when the service needs a look at once: its update or rollback has begun, or its watch is over."""
    return service.revision_id, is_rollback(service), now >= unextended_site_watch_ends_at(service)
