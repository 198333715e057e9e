"""The parts of the node that a task's worker uses, and the limits and counters that all its tasks share."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Container
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from swarm.monitoring.exposition import Histogram
from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.containers.engine import Engine
from agent.network.interface import DataPlane
from agent.session.objects import NamedObjects
from agent.session.watermark import Watermark
from agent.tasks.records import TaskRecords
from agent.tasks.route_checks import RouteCheckSender

_START_SECONDS = (0.05, 0.1, 0.2, 0.3, 0.5, 0.75, 1.0, 2.0, 5.0, 15.0, 60.0)

type ServiceKey = tuple[str, str]  # a service's name and its stack, which may be empty


class TaskCounters:
    """The node's metrics about its tasks: start durations, image pulls, failed health checks and out-of-memory kills."""

    def __init__(self) -> None:
        self.starts = Histogram(_START_SECONDS)  # from assignment to RUNNING
        self.images = {"ok": 0, "failed": 0}
        self.failed_probes: Counter[ServiceKey] = Counter()
        self.oom_kills: Counter[ServiceKey] = Counter()

    def drop_counters_of_absent_services(self, present: Container[ServiceKey]) -> None:
        """Drops the counters of services without a task on this node.

        The counters would otherwise pile up, because each trial release on a copy of a stack uses new service names."""
        for counter in (self.failed_probes, self.oom_kills):
            for service in [each for each in counter if each not in present]:
                del counter[service]


class NetworkGate(Protocol):
    """Lets a task's start wait until this node has set up its networks."""

    async def wait_for_networks(self, network_ids: frozenset[str], timeout: float) -> None:
        """Waits until the networks are set up on this node."""
        ...

    async def wait_for_egress_rules(self, task_id: str, timeout: float) -> None:
        """Waits until the egress rules of the task are applied."""
        ...


class StatusSink(Protocol):
    """Sends the statuses of tasks to the managers."""

    def status(self, task_id: str, status: types.TaskStatus, *, urgent: bool) -> None:
        """Sends a status to the managers. `urgent` skips the batch delay."""
        ...

    async def confirmed(self, task_id: str, timeout: float) -> bool:
        """Whether the managers commit the task's statuses within `timeout` seconds."""
        ...

    def forgotten(self, task_id: str) -> None:
        """Stops sending the task's statuses, because the node has removed the task."""
        ...


class TaskLeases(Protocol):
    """Gets the *lease* of a task that must never run twice: the managers' expiring permission to run it.

    See `agent.volumes.leases`."""

    async def wait_for_task(self, task_id: str) -> None:
        """Waits without a timeout until the task has its lease."""
        ...

    async def admit_task(self, task_id: str) -> None:
        """Waits for the task's lease; call this before its container starts. Raises NoLease after a timeout."""
        ...


@dataclass(frozen=True)
class TaskHost:
    """The parts of the node that the worker of each task uses."""

    engine: Engine
    data_plane: DataPlane
    networks: NetworkGate
    objects: NamedObjects
    records: TaskRecords
    sink: StatusSink
    watermark: Watermark  # the Raft index up to which all nodes have updated their networks
    starts: asyncio.Semaphore  # limits concurrent starts, but not image pulls
    node: Callable[[], types.NodeDescription]  # the node's description, as the managers know it
    is_unfit: Callable[[], bool]  # whether the managers have taken the node out of service
    last_line: Callable[[Path, Callable[[bytes], bytes]], Awaitable[str]]  # see `logs.last_line`
    listeners: Callable[[int], Awaitable[list[types.Listener] | None]]  # see `read_listeners`
    ask_route: RouteCheckSender  # sends the request of a route check
    leases: TaskLeases
    counters: TaskCounters = field(default_factory=TaskCounters)

    @property
    def backends(self) -> Backends:
        return self.engine.backends
