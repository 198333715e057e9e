"""Checks a member's host regularly: its disks, memory, routes, devices and clock. The managers learn what has changed.

The kernel announces few of these changes. So one round reads them all, and visits a thread only once.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from swarm.basics.errors import SwarmError
from swarm.identity.peers import TlsFiles
from swarm.v1.types_pb2 import GenericResource, HostProblem

from agent.host import kernel_limits
from agent.host.kernel_files import KernelFiles
from agent.node.addresses.watch import AddressWatch
from agent.node.host_problems import (
    MEMORY_SHORT,
    HostProblems,
    certificate_problems,
    clock_problems,
    disk_problems,
    kernel_table_problems,
    manager_problems,
    memory_problems,
)
from agent.node.memory.keeper import TaskMemory, task_memory
from agent.node.memory.kills import TaskKills
from agent.node.parts import NodeParts
from agent.node.role import NodeRole
from agent.node.routing import Routing
from agent.session.client import SessionClient
from agent.tasks.supervisor import TaskSupervisor

log = logging.getLogger(__name__)

INTERVAL = 2.0  # seconds between two rounds
CONNECTIONS_INTERVAL = 10.0  # seconds between two visits to all containers
CLOCK_INTERVAL = 300.0  # seconds


@dataclass(eq=False)
class HostWatch:
    """`routing`, `devices` and `problems` are the results of the last round. `address` returns the advertised one."""

    parts: NodeParts
    session: SessionClient
    tls: TlsFiles
    role: NodeRole
    tasks: TaskSupervisor
    own_addresses: AddressWatch | None
    address: Callable[[], str]

    def __post_init__(self) -> None:
        self.routing = Routing()
        self.devices: list[GenericResource] = []
        self.problems = HostProblems()
        self._name = self.parts.options.hostname
        self._listening: object = None
        self._connections: dict[str, int] = {}  # that the kernel tracks, by container
        self._count_at = 0.0
        self._kills = TaskKills()
        self._proc = KernelFiles()

    async def run(self) -> None:
        while True:
            await self._count_connections()
            await self._follow_network()
            await self._check_host()
            for worker in self._kills.suspects(self.tasks.running()):
                await worker.report_memory_kills()
            await self.parts.sleep(INTERVAL)

    async def read_routes(self) -> None:
        """Raises SwarmError."""
        self.routing = await self.parts.follow_routes(self.address())

    def find_problems(self, proc: KernelFiles | None = None) -> list[HostProblem]:
        """The host's current problems. Reads files."""
        parts, known, proc = self.parts, self.problems.kinds, proc or KernelFiles()
        found = [*disk_problems(parts.options.state, known), *memory_problems(proc, known), *self.routing.problems]
        found += [*manager_problems(self.role.manager), *parts.firewall.problems, *parts.versions.problems]
        found += self.own_addresses.problems if self.own_addresses else ()
        found += kernel_table_problems(kernel_limits.tables(proc, self._connections), known)
        if self.role.renewal.failed is not None:
            with contextlib.suppress(SwarmError):
                found += certificate_problems(self.tls.read().peer, parts.clock.wall())
        return found

    async def _count_connections(self) -> None:
        if (now := self.parts.clock.monotonic()) >= self._count_at:
            self._count_at = now + CONNECTIONS_INTERVAL
            with contextlib.suppress(SwarmError):  # the other checks must go on
                self._connections = await self.parts.data_plane.tracked_connections()

    async def _follow_network(self) -> None:
        before = self.routing
        await self.read_routes()
        if before != self.routing:
            self.session.describe()
            self.parts.firewall.changed()
        # Both also change by themselves, after a crash or when their ports are free.
        if self._listening != (listening := (self.parts.proxy.pid, self.parts.data_plane.ipv6_ports())):
            self._listening = listening
            self.parts.firewall.changed()

    async def _check_host(self) -> None:
        """Opens a new session if the host's problems have changed."""
        parts = self.parts
        devices, found, is_memory_new = await asyncio.to_thread(self._read, task_memory(self.tasks.workers.values()))
        name = parts.options.hostname
        if is_memory_new or (devices, name) != (self.devices, self._name):
            self.devices, self._name = devices, name
            self.session.describe()
        found += [*self._compare_clocks(), *parts.proxy.problems(), *parts.proxy.floating.problems]
        if self.problems.replace(found, parts.clock.wall()):
            for problem in found:
                log.warning("this host %s", problem.problem)
            self.session.reopen()

    def _read(self, tasks: list[TaskMemory]) -> tuple[list[GenericResource], list[HostProblem], bool]:
        """The part of a round that may block. Returns the devices, the problems, and whether the memory's report is new."""
        found, memory = self.find_problems(self._proc), self.parts.memory
        is_stalled = any(problem.kind == MEMORY_SHORT for problem in found)
        is_memory_new = memory is not None and memory.check(tasks, self.parts.clock.wall(), is_stalled=is_stalled)
        return self.parts.engine.backends.cdi.offers(), found, is_memory_new

    def _compare_clocks(self) -> Iterable[HostProblem]:
        """Opens a new session now and then while the clocks differ, because only its start compares them."""
        clocks, clock = self.session.clocks, self.parts.clock
        if clocks is None:
            return ()
        found = list(clock_problems(clocks.ahead_now(clock)))
        if found and clock.monotonic() - clocks.monotonic > CLOCK_INTERVAL:
            self.session.reopen()
        return found
