"""Finds running tasks that do not listen on a port to which an HTTP route or a published port forwards.

The node reports only these tasks, so healthy tasks cost the managers nothing. The managers decide whether a closed port
is a problem, because only they know if a task of an earlier revision is reached at another port.

A *listener* is a listening TCP socket. The *mirror* is the node's copy of what the managers have assigned to it.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from swarm.basics.clock import Clock, timestamp
from swarm.concurrency.timers import sleep_about
from swarm.network.listeners import accepts, address_on, closed_targets
from swarm.specs.networking.ports import tcp_targets
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import ServiceEndpoint

from agent.containers.listeners import read_listeners
from agent.session.mirror import Mirror

INTERVAL = 5.0  # seconds between two checks, at least
INTERVAL_PER_TASK = 0.25  # seconds; keeps the load of a node with many tasks low
GRACE_PERIOD = 10.0  # seconds that a port may be closed, because the program starts or reloads
MAX_TASKS, MAX_LISTENERS = 32, 16  # in a description, whose size is limited
_MAY_FORWARD = {"NET_ADMIN", "ALL"}  # with these capabilities, a task can serve a port by rules instead of a socket


@dataclass(frozen=True)
class ExpectedPorts:
    """The ports on which a task should listen: those of its routes, and the targets of its published ports.

    `address` is the task's address on the ingress network, to which proxies connect."""

    address: str
    routed: frozenset[int]
    published: frozenset[int]

    def are_open(self, listeners: Sequence[types.Listener]) -> bool:
        is_routable = all(accepts(listeners, port, self.address) for port in self.routed)
        return is_routable and not closed_targets(listeners, self.published)

    def most_relevant_listeners(self, listeners: Sequence[types.Listener]) -> list[types.Listener]:
        """At most MAX_LISTENERS of the listeners, for a report. Those on routed and published ports come first."""
        ranked = sorted(listeners, key=lambda each: (each.port not in self.routed, each.port not in self.published))
        return ranked[:MAX_LISTENERS]


def may_serve_ports_without_socket(spec: types.ServiceSpec) -> bool:
    """Whether a task may serve a port with firewall rules in place of a socket, so that a closed port proves nothing."""
    added = (name.upper().removeprefix("CAP_") for name in spec.task.container.capabilities_add)
    return spec.task.container.privileged or any(name in _MAY_FORWARD for name in added)


def expected_ports_of(task: types.Task, mirror: Mirror) -> ExpectedPorts:
    networks = (mirror.networks.get(each.network_id) for each in task.attachments)
    ingress_id = next((network.id for network in networks if network is not None and network.spec.ingress), "")
    service = mirror.services.get(f"{ingress_id}/{task.service_id}") or ServiceEndpoint()
    published = tcp_targets([*service.ports, *task.host_ports])
    return ExpectedPorts(address_on(task, ingress_id), frozenset(service.route_ports), frozenset(published))


def tasks_with_expected_ports(mirror: Mirror) -> Iterator[tuple[str, ExpectedPorts]]:
    """Yields the id and the expected ports of each task that should run, and has an HTTP route or a published port.

    Omits tasks that may serve a port with firewall rules in place of a socket."""
    for task in mirror.tasks.values():
        spec = mirror.spec_of(task)
        if (
            spec is not None
            and task.desired_state == types.TASK_STATE_RUNNING
            and not may_serve_ports_without_socket(spec)
        ):
            ports = expected_ports_of(task, mirror)
            if ports.routed or ports.published:
                yield task.id, ports


@dataclass(eq=False)
class ClosedPortScanner:
    """Finds the running tasks that do not listen on their expected ports.

    `pids` returns the processes of the running tasks, by task id. `changed` is called when `reports` has changed."""

    mirror: Callable[[], Mirror]
    pids: Callable[[], Mapping[str, int]]
    changed: Callable[[], None]
    clock: Clock
    read: Callable[[int], list[types.Listener] | None] = read_listeners
    reports: list[types.ClosedTask] = field(default_factory=list)
    _since: dict[str, float] = field(default_factory=dict)  # wall-clock time, by task id
    _version: object = None  # of the mirror, when `_expected` was read from it
    _expected: Sequence[tuple[str, ExpectedPorts]] = ()

    async def run(self) -> None:
        while True:
            checked = await self.check()
            await sleep_about(max(INTERVAL, INTERVAL_PER_TASK * checked))

    async def check(self) -> int:
        """Checks the ports once, and updates `reports`. Returns the number of tasks that were checked."""
        pids, now = self.pids(), self.clock.wall()
        expected = {task_id: ports for task_id, ports in self._expected_ports() if task_id in pids}
        closed = await asyncio.to_thread(self._find_tasks_with_closed_ports, expected, pids) if expected else {}
        self._since = {task_id: self._since.get(task_id, now) for task_id in closed}
        reports = [
            types.ClosedTask(task_id=task_id, listeners=closed[task_id], since=timestamp(since))
            for task_id, since in sorted(self._since.items())
            if now - since >= GRACE_PERIOD
        ][:MAX_TASKS]
        if reports != self.reports:
            self.reports = reports
            self.changed()
        return len(expected)

    def _expected_ports(self) -> Sequence[tuple[str, ExpectedPorts]]:
        mirror = self.mirror()
        if self._version != (version := (mirror, mirror.epoch, mirror.index, mirror.revision)):
            self._version, self._expected = version, list(tasks_with_expected_ports(mirror))
        return self._expected

    def _find_tasks_with_closed_ports(
        self, expected: Mapping[str, ExpectedPorts], pids: Mapping[str, int]
    ) -> dict[str, list[types.Listener]]:
        return {
            task_id: ports.most_relevant_listeners(listeners)
            for task_id, ports in expected.items()
            if (listeners := self.read(pids[task_id])) is not None and not ports.are_open(listeners)
        }
