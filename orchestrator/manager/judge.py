"""The leader's look at the responses of new tasks, while a routed service, or one behind it, has an update or a canary.

`controllers.judging` decides. The verdicts go to the tasks in the store, where the controllers find them. The agents keep the
figures, so a new leader judges the same. A proxy that does not answer adds no requests, and too few requests pass a task.

A verdict on the service would change its version, and clients' updates would conflict. Without a verdict an update
continues after 10 seconds: a broken proxy must not block a repair.
"""

import asyncio
import logging
from dataclasses import astuple, dataclass, field, replace
from functools import partial

from swarm.basics.clock import Clock
from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.v1.traffic_pb2 import TrafficRequest
from swarm.v1.types_pb2 import Service

from orchestrator.api.nodes.agents import MAX_CONCURRENT, AgentChannel
from orchestrator.api.traffic import call_proxies, read_traffic
from orchestrator.core.controllers.judging import (
    INTERVAL,
    Trial,
    Windows,
    failures,
    is_judged,
    neighbours,
    trial_of,
    verdicts,
)
from orchestrator.core.store import Store, Transactions, kinds

log = logging.getLogger(__name__)

TICK = 0.25  # seconds between two checks for tasks that are due
TICK_PER_TASK = 1e-4  # seconds more, so that a large service costs no more CPU time
REPEAT = 1.0  # seconds between looks at tasks that got no verdict at the end of their monitor period


@dataclass(frozen=True)
class Look:
    at: float = float("-inf")  # monotonic time
    finished: frozenset[str] = frozenset()  # as in `Trial`


@dataclass(eq=False)
class Judge:
    store: Store
    transactions: Transactions
    agent_channel: AgentChannel
    clock: Clock
    _looks: dict[str, Look] = field(default_factory=dict)  # the last one, by service id

    async def run(self) -> None:
        """Judges the new tasks of services when that is due, until cancelled."""
        while True:
            await self._until_needed()
            snapshot, now = self.store.snapshot(), self.clock.wall()
            services = list(filter(is_judged, snapshot.services))
            self._looks = {each.id: self._looks.get(each.id, Look()) for each in services}
            trials = filter(None, (trial_of(snapshot, service, now) for service in services))
            await asyncio.gather(*(self._look(trial) for trial in trials if self._is_due(trial)))
            await asyncio.sleep(
                TICK + TICK_PER_TASK * sum(snapshot.tasks.count_of_service(each.id) for each in services)
            )

    async def _until_needed(self) -> None:
        snapshot, watch = self.store.watch(kinds.SERVICE)
        with watch:
            is_needed = any(map(is_judged, snapshot.services))
            while not is_needed:
                events = await watch.next()
                changed = (change.new for change in events.changes or () if isinstance(change.new, Service))
                is_needed = any(map(is_judged, events.snapshot.services if events.changes is None else changed))

    def _is_due(self, trial: Trial) -> bool:
        last, interval = self._looks[trial.service_id], REPEAT if trial.finished else INTERVAL
        return bool(trial.finished - last.finished) or self.clock.monotonic() - last.at >= interval

    async def _look(self, trial: Trial) -> None:
        self._looks[trial.service_id] = Look(self.clock.monotonic(), trial.finished)
        routed_id = trial.front_id or trial.service_id
        read = partial(read_traffic, self.store.snapshot(), self.agent_channel, service_ids=[routed_id])
        reads = map(read, astuple(trial.windows))
        traffic = Windows(*(each.services[routed_id] for each in await asyncio.gather(*reads)))
        if failures(trial, traffic):
            trial = replace(trial, is_disturbed=await self._is_disturbed(trial))
        if changes := verdicts(self.store.snapshot(), trial, traffic):
            try:
                await self.transactions.commit(changes)
            except SwarmError as error:  # for example, a task has changed meanwhile; the next look repeats it
                log.info("a verdict on new tasks was not stored: %s", error)

    async def _is_disturbed(self, trial: Trial) -> bool:
        """Asks the nodes, because the managers detect a dead one only after a monitor period may have ended."""
        nodes = neighbours(self.store.snapshot(), trial, self.clock.wall())[:MAX_CONCURRENT]
        request = TrafficRequest(seconds=1, service_ids=[trial.service_id])
        responses, missing = await call_proxies(nodes, self.agent_channel, request)
        return bool(missing) or any(isinstance(each, DeadlineExceeded) for _, each in responses)
