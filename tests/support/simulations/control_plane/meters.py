"""The figures that agents and proxies would give the leader's `Autoscaler`."""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, cast

from swarm.v1.inside_pb2 import TaskUsage
from swarm.v1.traffic_pb2 import Traffic
from swarm.v1.types_pb2 import Service

from orchestrator.core.controllers.scaling import INTERVAL, REQUEST_WINDOW, tasks_to_measure
from orchestrator.core.store import Snapshot, Transactions
from orchestrator.manager.autoscaler import Autoscaler


@dataclass
class Meters:
    load: float = 0.0  # the number of tasks that each service needs
    silent: float = 0.0  # the share of figures that are missing
    start_cost: float = 0.0  # CPUs that a task uses in its first 20 seconds


class MeteredAutoscaler(Autoscaler):
    """Replaces only the calls to nodes."""

    def __init__(self, world: Any, transactions: Transactions, meters: Meters) -> None:
        super().__init__(world.store, transactions, cast("Any", None), world.clock)
        self.meters = meters
        self._seconds: dict[str, float] = defaultdict(float)  # of CPU time, by task id
        self._loads: deque[float] = deque(maxlen=round(REQUEST_WINDOW / INTERVAL))

    async def _cpu(self, snapshot: Snapshot, services: Sequence[Service]) -> dict[str, TaskUsage]:
        found, now, meters = {}, self.clock.wall(), self.meters
        for service in services:
            tasks = tasks_to_measure(snapshot, service)
            for task in tasks[math.ceil(meters.silent * len(tasks)) :]:
                cpus = meters.load * service.spec.autoscale.nano_cpus / 1e9 / len(tasks)
                is_young = now - task.status.recorded_at.seconds < 20
                self._seconds[task.id] += (cpus + meters.start_cost * is_young) * INTERVAL
                at = round(asyncio.get_running_loop().time(), 3)
                found[task.id] = TaskUsage(cpu_seconds=self._seconds[task.id], at=at)
        return found

    async def _traffic(self, snapshot: Snapshot, services: Sequence[Service]) -> Traffic:
        self._loads.append(self.meters.load)
        found = Traffic(seconds=REQUEST_WINDOW, missing=["a proxy"] if self.meters.silent else [])
        for service in services:
            tasks = tasks_to_measure(snapshot, service)
            requests = sum(self._loads) * INTERVAL * service.spec.autoscale.requests * (1 - self.meters.silent)
            for task in tasks:
                found.services[service.id].tasks[task.id].classes[2] = int(requests / len(tasks))
        return found
