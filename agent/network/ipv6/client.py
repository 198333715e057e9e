"""Tells the relay which ports are published, and starts it when it is needed.

Services and standalone containers publish separately. So a new `swarmd` leaves the ports of each alone until it knows them. A
failure is only logged and retried, because the ports still work on IPv4.
"""

import asyncio
import contextlib
import json
import logging
import signal
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.task_groups import first_of
from swarm.concurrency.timers import sleep_about
from swarm.host.python import python

from agent.host import processes
from agent.network.ipv6.addresses import stable_addresses
from agent.network.ipv6.listeners import MAX_MESSAGE, MODULE, SOCKET, PortListener, listeners

log = logging.getLogger(__name__)

SERVICES, CONTAINERS = "services", "containers"  # the publishers
INTERVAL = 2.0  # seconds between two checks of a running relay, and between two retries
TIMEOUT = 20.0  # seconds for the relay to start, and to reply


class RelayClient:
    """Tells the relay for IPv6 which ports to serve.

    `on_all`: whether ports without an address are open on IPv6. `open`: the ports that the relay has."""

    def __init__(self, run_dir: Path, log_path: Path, *, on_all: bool = False) -> None:
        self._run_dir, self._log_path, self._on_all = run_dir.absolute(), log_path, on_all
        self._ports: dict[str, frozenset[tuple[str, int, str]]] = {}  # by publisher
        self._sent: Mapping[str, list[PortListener]] | None = None  # None: it must be sent again
        self._pid = 0
        self._failure = ""
        self._lock = asyncio.Lock()
        self._refreshed = Pulse()
        self.open: tuple[PortListener, ...] = ()

    async def publish(self, publisher: str, ports: Iterable[tuple[str, int, str]]) -> None:
        """Replaces the publisher's ports: protocol, number, and the bound address or ""."""
        if (published := frozenset(ports)) != self._ports.get(publisher):
            self._ports[publisher] = published
            await self.refresh()

    async def run(self, addresses_changed: Callable[[], Awaitable[None]]) -> None:
        """Follows the host's addresses, restarts the relay and retries ports, until it is cancelled."""
        while True:
            await self.refresh()
            await first_of(addresses_changed(), self._until_outdated())

    async def _until_outdated(self) -> None:
        while True:
            await self._refreshed.wait_until(lambda: self._sent is None or self.open)
            await sleep_about(INTERVAL)
            if not self._is_current():
                return

    def _is_current(self) -> bool:
        """Whether the relay has all ports that it was last sent."""
        return self._sent is not None and (not self.open or self._is_serving())

    async def refresh(self) -> None:
        async with self._lock:
            try:
                await self._update()
                self._failure = ""
            except (SwarmError, OSError, ValueError) as error:
                self._sent, self.open = None, ()
                if self._failure != (failure := str(error) or "it does not reply"):
                    log.warning("published ports do not work on IPv6: %s; see %s", failure, self._log_path)
                    self._failure = failure
            finally:
                self._refreshed.beat()

    async def _update(self) -> None:
        on_all = self._on_all and any(self._ports.values()) and bool(stable_addresses())
        wanted = {publisher: listeners(ports, on_all=on_all) for publisher, ports in self._ports.items()}
        if wanted == self._sent and self._is_current():
            return
        self._sent = None
        try:
            self.open = await self._ask(wanted)
        except TimeoutError:
            if process := processes.adopt(self._pid, MODULE):
                with process:
                    process.send(signal.SIGKILL)
            raise
        except FileNotFoundError, ConnectionRefusedError:
            self.open = ()
            (self._run_dir / SOCKET).unlink(missing_ok=True)
            if any(wanted.values()):
                command = python("-m", MODULE, str(self._run_dir))
                (await processes.start(command, self._log_path, timeout=TIMEOUT)).close()
                self.open = await self._ask(wanted)
        if {one for ports in wanted.values() for one in ports} <= set(self.open):
            self._sent = wanted

    def _is_serving(self) -> bool:
        return (self._run_dir / SOCKET).exists() and not processes.is_zombie(self._pid)

    async def _ask(self, wanted: Mapping[str, list[PortListener]]) -> tuple[PortListener, ...]:
        path = self._run_dir / SOCKET
        if not path.exists():  # as on most hosts
            raise FileNotFoundError(path)
        async with asyncio.timeout(TIMEOUT):
            reader, writer = await asyncio.open_unix_connection(path, limit=MAX_MESSAGE)
            with contextlib.closing(writer):
                peer = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
                self._pid = struct.unpack("3i", peer)[0]
                writer.write(json.dumps(wanted).encode() + b"\n")
                return tuple(sorted(PortListener(*one) for one in json.loads(await reader.readline())))
