"""Removes the flows that still lead to withdrawn backends, in a loop of its own.

Conntrack sends all packets of a flow the same way as the first, whatever the rules say by now. Finding these flows can
take long, so rules and names never wait for it. One clean-up serves all withdrawals since the last one began. It searches
only the containers that called one of the backends (`container.calls`).

Two things do wait: the acknowledgement that lets a withdrawn task stop (`after_clean_up`), and the next holder of a
withdrawn address (`released`, and `agent.network.holders`).
"""

import asyncio
import logging
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial

from swarm.basics.errors import SwarmError, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait, raise_if_cancelled
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.supervision import Supervisor

from agent.network.container import calls
from agent.network.container.sandboxes import Sandboxes, as_swarm_error
from agent.network.kernel import conntrack
from agent.network.kernel.conntrack import Backend
from agent.network.kernel.namespaces import NamespaceThreads

log = logging.getLogger(__name__)

HANDSHAKE_TIME = 0.3  # seconds in which a live backend answers a connection attempt, also from another continent
RETRY_DELAY = 0.5  # seconds
RELEASE_TIMEOUT = 30.0  # seconds that a container waits for its address
STOP_TIMEOUT = 2.0  # seconds for the last clean-up of a process
PROTOCOLS = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}


@dataclass
class _Work:
    """What one clean-up does."""

    of_networks: dict[str, set[Backend]] = field(default_factory=dict)  # withdrawn from virtual IPs, by network id
    of_ports: set[Backend] = field(default_factory=set)  # withdrawn from the host's ports
    opened: set[int] = field(default_factory=set)  # see `conntrack.flush`
    addresses: set[str] = field(default_factory=set)  # of all these backends
    callbacks: list[Callable[[], None]] = field(default_factory=list)

    def include(self, earlier: _Work) -> None:
        for network_id, backends in earlier.of_networks.items():
            self.of_networks.setdefault(network_id, set()).update(backends)
        self.of_ports |= earlier.of_ports
        self.opened |= earlier.opened
        self.addresses |= earlier.addresses
        self.callbacks[:0] = earlier.callbacks


class FlowCleaner:
    """Removes the tracked flows that lead to withdrawn addresses and ports.

    Tell it of a withdrawal after the rules have changed. Each clean-up ends with `follow_up`, which may raise SwarmError."""

    def __init__(
        self,
        threads: NamespaceThreads,
        containers: Sandboxes,
        supervisor: Supervisor,
        follow_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._threads, self._containers, self._supervisor, self._follow_up = threads, containers, supervisor, follow_up
        self._current: _Work | None = None
        self._next: _Work | None = None
        self._wake = asyncio.Event()
        self._progress = Pulse()
        self._running: asyncio.Task[None] | None = None

    def withdraw_from_virtual_ips(self, addresses: Mapping[str, Collection[str]]) -> None:
        """Schedules the removal of flows from virtual IPs to these backends. `addresses` are by network id."""
        for network_id, gone in addresses.items():
            work = self._scheduled()
            backends = (Backend(address, protocol) for address in gone for protocol in PROTOCOLS.values())
            work.of_networks.setdefault(network_id, set()).update(backends)
            work.addresses.update(gone)

    def withdraw_from_ports(self, backends: Collection[tuple[str, str]], opened: Collection[int]) -> None:
        """Schedules the removal of flows from published ports to these backends.

        `backends`: addresses, each with the name of its port's protocol. `opened`: see `conntrack.flush`."""
        if backends or opened:
            work = self._scheduled()
            work.of_ports.update(Backend(address, PROTOCOLS[protocol]) for address, protocol in backends)
            work.addresses.update(address for address, _ in backends)
            work.opened.update(opened)

    def schedule(self) -> None:
        """Asks for a clean-up and its follow-up, even if nothing was withdrawn."""
        self._scheduled()

    def _scheduled(self) -> _Work:
        self._running = self._running or asyncio.create_task(self._supervisor.supervise("clean-up of flows", self._run))
        self._next = self._next or _Work()
        self._wake.set()
        return self._next

    def after_clean_up(self, callback: Callable[[], None]) -> None:
        """See `DataPlane`."""
        if work := self._next or self._current:
            work.callbacks.append(callback)
        else:
            callback()

    def is_pending(self, address: str) -> bool:
        """Whether old flows may still lead to the address."""
        return any(address in work.addresses for work in (self._current, self._next) if work)

    async def released(self, addresses: Iterable[str]) -> None:
        """Waits until no old flow leads to these addresses. Raises Unavailable."""
        pending = list(filter(self.is_pending, addresses))
        if not await self._progress.wait_until(lambda: not any(map(self.is_pending, pending)), RELEASE_TIMEOUT):
            raise Unavailable(
                f"the flows to the last holder of {pending[0]} are not removed yet; swarmd's log says why"
            )

    async def stop(self) -> None:
        """Finishes the work if that is quick, because the next process does not know of it."""
        if self._running is not None:
            await self._progress.wait_until(lambda: not (self._current or self._next), STOP_TIMEOUT)
            await cancel_and_wait(self._running)
            self._running = None

    async def _run(self) -> None:
        while True:
            await self._wake.wait()
            self._wake.clear()
            work = self._current = self._next or _Work()
            self._next = None
            try:
                await self._finish(work)
            except SwarmError as error:
                raise_if_cancelled()
                log.error("cannot clean up after withdrawn tasks, retrying: %s", error)
                await asyncio.sleep(RETRY_DELAY)
            finally:
                if self._current is not None:
                    self._current = None
                    self._scheduled().include(work)

    async def _finish(self, work: _Work) -> None:
        with as_swarm_error("conntrack entries cannot be removed"):
            await self._clean(work)
        work.addresses.clear()
        self._progress.beat()
        await self._follow_up()
        self._current = None
        for callback in work.callbacks:
            callback()
        self._progress.beat()

    async def _clean(self, work: _Work) -> None:
        of_host = set()
        if work.of_ports or work.opened:
            of_host = await self._threads.run(conntrack.flush, work.of_ports, work.opened)
        of_containers: dict[str, set[conntrack.Flow]] = {}
        for container_id, backends in (await self._callers(work.of_networks)).items():
            # One job for each, so that other jobs wait for one search at most.
            of_containers |= await self._containers.inside({container_id: partial(conntrack.flush, backends)})
        if of_host or any(of_containers.values()):
            await asyncio.sleep(HANDSHAKE_TIME)
        if of_host:
            await self._threads.run(conntrack.flush_attempts, of_host)
        for container_id, attempts in of_containers.items():
            if attempts:
                await self._containers.inside({container_id: partial(conntrack.flush_attempts, attempts)})

    async def _callers(self, withdrawn: Mapping[str, set[Backend]]) -> dict[str, set[Backend]]:
        """The containers that may have flows to withdrawn backends, each with these backends."""
        reachable = {}
        for container_id, wiring in self._containers.wirings().items():
            if backends := [one for each in wiring.interfaces for one in withdrawn.get(each.network_id, ())]:
                reachable[container_id] = backends
        called = await self._containers.inside(
            {id_: partial(calls.called, backends) for id_, backends in reachable.items()}
        )
        now = asyncio.get_running_loop().time()
        for container_id in called.keys() & self._containers.attached.keys():
            if now < self._containers.attached[container_id].calls_known_at:
                called[container_id] = set(reachable[container_id])
        return {container_id: backends for container_id, backends in called.items() if backends}
