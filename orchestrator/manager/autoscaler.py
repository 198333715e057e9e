"""The leader's look at the load of the services that autoscale. `controllers.scaling` decides."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.rpc import reads
from swarm.rules import traffic
from swarm.specs.scheduling.modes import is_autoscaled
from swarm.v1.inside_pb2 import LookRequest, TaskUsage
from swarm.v1.traffic_pb2 import Traffic
from swarm.v1.types_pb2 import Service

from orchestrator.api.nodes.inside import asked_usage
from orchestrator.api.nodes.reads import AgentReader
from orchestrator.api.traffic import read_traffic
from orchestrator.core.controllers import scaling
from orchestrator.core.controllers.scaling import INTERVAL, REQUEST_WINDOW, ExpressionValue, Load, ReplicaRecommendation
from orchestrator.core.store import Change, Snapshot, Store, Transactions, kinds
from orchestrator.core.store.rounds import Rounds

log = logging.getLogger(__name__)

TIMEOUT = 3.0  # seconds for one node


@dataclass(eq=False)
class Autoscaler:
    store: Store
    transactions: Transactions
    agents: AgentReader
    clock: Clock
    total_of: Callable[[Service], ExpressionValue | None] = lambda service: None

    async def run(self) -> None:
        """Measures the load of services and scales them, until cancelled."""
        counters: dict[str, TaskUsage] = {}  # by task id
        wishes: dict[str, list[ReplicaRecommendation]] = {}  # by service id
        held: set[str] = set()
        rounds = Rounds(self.store, [kinds.SERVICE], lambda service: is_autoscaled(service.spec), INTERVAL)
        while True:
            await rounds.wait()
            held = await self._make_room(held)
            snapshot, before = self.store.snapshot(), counters
            services = [each for each in snapshot.services if scaling.may_scale(snapshot, each) and each.id not in held]
            counters, counted = await asyncio.gather(self._cpu(snapshot, services), self._traffic(snapshot, services))
            cpus = {
                id_: (now.cpu_seconds - before[id_].cpu_seconds) / (now.at - before[id_].at)
                for id_, now in counters.items()
                if id_ in before and now.at > before[id_].at
            }
            wishes = {each.id: wishes.get(each.id, []) for each in services}
            for service in services:
                load = _load(service, cpus, counted, self.total_of(service))
                wish = scaling.recommend_replicas(snapshot, service, load, self.clock.wall(), self.clock.monotonic())
                wishes[service.id] = scaling.recent_recommendations(service, wishes[service.id], wish)
                await self._commit(service, scaling.plan_replica_count_change(service, wishes[service.id]))
            del snapshot  # the next round may be far off

    async def _make_room(self, before: Collection[str]) -> set[str]:
        """Returns the ids of the services that have made room. They must not grow again before their release ends."""
        snapshot, held = self.store.snapshot(), set()
        for service in snapshot.services:
            changes = scaling.scale_down_for_update(snapshot, service)
            await self._commit(service, changes)
            if changes or (service.id in before and scaling.services_in_same_rollout(snapshot, service)):
                held.add(service.id)
        return held

    async def _commit(self, service: Service, changes: Sequence[Change]) -> None:
        try:
            if changes:
                await self.transactions.commit(changes)
        except SwarmError as error:  # for example, the service has changed; the next look repeats it
            log.info("service %s was not scaled: %s", service.spec.name, error)

    async def _cpu(self, snapshot: Snapshot, services: Sequence[Service]) -> dict[str, TaskUsage]:
        asked: dict[str, LookRequest] = defaultdict(LookRequest)  # by node id
        for service in services:
            if service.spec.autoscale.nano_cpus:
                for task in scaling.tasks_to_measure(snapshot, service):
                    asked[task.node_id].references.append(task.id)
        nodes = filter(None, map(snapshot.nodes.get, asked))
        responses, _ = await self.agents.read(reads.LOOK, ((node, asked[node.id]) for node in nodes), TIMEOUT)
        answers = ((node, response) for node, response in responses if not isinstance(response, SwarmError))
        return {usage.task_id: usage for node, answer in answers for usage in asked_usage(asked[node.id], answer)}

    async def _traffic(self, snapshot: Snapshot, services: Sequence[Service]) -> Traffic:
        ids = [each.id for each in services if each.spec.autoscale.requests]
        return await read_traffic(snapshot, self.agents.channel, REQUEST_WINDOW, ids) if ids else Traffic()


def _load(service: Service, cpus: dict[str, float], counted: Traffic, total: ExpressionValue | None) -> Load:
    """The CPU usage and the request rates of a service's tasks.

    Only the responses of tasks count, so clients that a guard refuses add no replicas."""
    responses = counted.services[service.id].tasks
    rates = {id_: traffic.count(each) / REQUEST_WINDOW for id_, each in responses.items()}
    return Load(cpus, rates, has_all_requests=counted.seconds >= REQUEST_WINDOW and not counted.missing, total=total)
