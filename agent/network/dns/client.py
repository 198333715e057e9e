"""The agent's client for the resolver: starts it, sends it changes, and restarts it when it dies.

The client sends only differences. After a new connection it sends everything. If a message fails, it reconnects, and
restarts the resolver if that fails too.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from pathlib import Path

from swarm.basics.errors import SwarmError, Unavailable, is_host_exhausted
from swarm.host.python import python

from agent.host import processes
from agent.network.dns.protocol import MODULE, PID, SOCKET, STATE, VERSION, Message, read_message, write_message
from agent.network.dns.records import Record

START_TIMEOUT = 20.0
REPLY_TIMEOUT = 10.0
STREAM_LIMIT = 1 << 20

log = logging.getLogger(__name__)


class ResolverClient:
    """The connection to one resolver. Methods may run concurrently; their messages are sent one at a time."""

    def __init__(self, run_dir: Path, log_path: Path, resolv_conf: Path) -> None:
        self._run_dir = run_dir
        self._log_path = log_path
        self._resolv_conf = resolv_conf  # the host's file, which names the upstream servers
        self._networks_known = False  # until the first view, the resolver keeps its saved networks
        self._lock = asyncio.Lock()
        self._connection: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._networks: dict[str, Record] = {}
        self._containers: dict[str, Message] = {}
        self._failed: dict[str, str] = {}  # containers that the resolver could not serve, and why
        self._wanted_networks: dict[str, Record] = {}
        self._bridge_networks: dict[str, Record] = {}
        self._wanted_containers: dict[str, Message] = {}

    async def start(self, containers: Mapping[str, Message]) -> None:
        """Connects to the resolver. Starts it if it is not running or has another version.

        The resolver keeps its saved networks until `set_networks` is called. Raises Unavailable.
        """
        self._wanted_containers = dict(containers)
        async with self._lock:
            await self._connect()

    async def set_networks(self, networks: Mapping[str, Record]) -> None:
        self._wanted_networks = dict(networks)
        if not self._networks_known:
            self._networks_known = True
            async with self._lock:
                await self._ask(self._everything())
        await self._sync()

    async def set_bridge_networks(self, networks: Mapping[str, Record]) -> None:
        """Sets the names in this host's bridge networks. `set_networks` does not touch them."""
        self._bridge_networks = dict(networks)
        await self._sync()

    async def set_container(self, container_id: str, container: Message | None) -> None:
        """Sets or, with None, removes a container.

        `container`: see `Sandboxes.described`. Raises Unavailable, also if the resolver cannot serve the container,
        because nothing would retry that before the next change.
        """
        if container is None:
            self._wanted_containers.pop(container_id, None)
            self._failed.pop(container_id, None)
        else:
            self._wanted_containers[container_id] = container
        await self._sync()
        if container_id in self._failed and container is not None:
            raise Unavailable(f"the resolver cannot answer in the container: {self._failed[container_id]}")

    async def asked(self) -> set[str]:
        """The large services that containers asked for. This waits, so it has its own connection. Raises OSError."""
        async with asyncio.timeout(REPLY_TIMEOUT):
            reader, writer = await asyncio.open_unix_connection(self._run_dir / SOCKET, limit=STREAM_LIMIT)
            with contextlib.closing(writer):
                await write_message(writer, {"op": "asked"})
                reply = await read_message(reader)
        if reply is None or not reply.get("ok"):
            raise ConnectionError("the resolver does not answer")
        return set(reply["services"])

    def find(self) -> processes.Handle | None:
        """The resolver's process, if it runs. Raises InternalError."""
        return _find(self._run_dir)

    async def refresh(self) -> None:
        """Makes sure that the resolver runs and has the current state."""
        async with self._lock:
            await self._ask({"op": "ping"})
        await self._sync()

    async def _sync(self) -> None:
        async with self._lock:
            networks = _changes(self._networks, {**self._wanted_networks, **self._bridge_networks})
            containers = _changes(self._containers, self._wanted_containers)
            # Without a connection we do not know what the resolver received, for example after a timeout.
            if not networks and not containers and self._connection is not None:
                return
            reply = await self._ask({"op": "update", "networks": networks, "containers": containers})
            if reply.get("restarted"):
                return  # the new connection sent everything
            self._record_sent(networks, containers, reply)

    def _record_sent(
        self, networks: Mapping[str, Record | None], containers: Mapping[str, Message | None], reply: Message
    ) -> None:
        """Records what was sent, because the wanted state may have changed since."""
        failed = reply.get("failed", {})
        for network_id, record in networks.items():
            _keep(self._networks, network_id, record)
        for container_id, container in containers.items():
            self._failed.pop(container_id, None)
            if container_id not in failed:
                _keep(self._containers, container_id, container)
        for container_id, reason in failed.items():
            self._failed[container_id] = reason
            log.warning("task %s: its resolver could not be opened: %s", container_id, reason)

    async def _ask(self, message: Message) -> Message:
        try:
            return await self._exchange(message)
        except (OSError, ValueError) as error:
            log.warning("the resolver does not answer and is started again: %s", error or "timeout")
        await self._connect()
        return {"restarted": True}

    async def _exchange(self, message: Message) -> Message:
        if self._connection is None:
            raise ConnectionError("not connected")
        reader, writer = self._connection
        try:
            async with asyncio.timeout(REPLY_TIMEOUT):
                await write_message(writer, message)
                reply = await read_message(reader)
        except BaseException:
            self._disconnect()  # a late reply must not answer the next message
            raise
        if reply is None or not reply.get("ok"):
            self._disconnect()
            raise ConnectionError(str(reply.get("error")) if reply else "the connection ended")
        return reply

    async def _connect(self) -> None:
        """Connects to the resolver, starts it if necessary, and sends it everything."""
        self._disconnect()
        try:
            await self._open()
            hello = await self._exchange({"op": "ping"})
            if hello.get("version") != VERSION:
                raise ConnectionError(f"version {hello.get('version')} is replaced")
        except (OSError, ValueError) as error:
            if is_host_exhausted(error):  # the resolver itself may be healthy
                raise Unavailable(f"the resolver of {self._run_dir} cannot be asked: {error}") from error
            try:
                await self._launch()
                await self._open()
            except OSError as error:
                raise Unavailable(f"the resolver of {self._run_dir} does not answer: {error}") from error
        everything = self._everything()
        try:
            reply = await self._exchange(everything)
        except (OSError, ValueError) as error:
            raise Unavailable(f"the resolver of {self._run_dir} does not answer: {error}") from error
        self._networks, self._containers = {}, {}
        self._record_sent(everything.get("networks", {}), everything["containers"], reply)

    def _everything(self) -> Message:
        return {
            "op": "update",
            "complete": ["containers", "networks"] if self._networks_known else ["containers"],
            "containers": dict(self._wanted_containers),
            "networks": {**self._wanted_networks, **self._bridge_networks},
        }

    async def _open(self) -> None:
        async with asyncio.timeout(REPLY_TIMEOUT):
            self._connection = await asyncio.open_unix_connection(self._run_dir / SOCKET, limit=STREAM_LIMIT)

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection[1].close()
            self._connection = None

    async def _launch(self) -> None:
        """Starts the process and waits until it is ready. It keeps running when the agent exits."""
        await self._terminate()
        self._run_dir.mkdir(parents=True, exist_ok=True)
        arguments = [
            *python("-m", MODULE),
            *("--run-dir", str(self._run_dir.absolute()), "--resolv-conf", str(self._resolv_conf.absolute())),
        ]
        try:
            (await processes.start(arguments, self._log_path, timeout=START_TIMEOUT)).close()
        except SwarmError as error:
            raise Unavailable(f"the resolver did not start: {error}; see {self._log_path}") from error

    async def _terminate(self) -> None:
        """Stops the resolver that uses the run directory, whether it answers or not."""
        await processes.stop(_find(self._run_dir), REPLY_TIMEOUT)

    async def stop(self, *, remove: bool) -> None:
        """Disconnects from the resolver. With `remove`, stops it and removes its files."""
        async with self._lock:
            if remove:
                await self._terminate()
                for name in (STATE, PID, SOCKET):
                    (self._run_dir / name).unlink(missing_ok=True)
            self._disconnect()


def _find(run_dir: Path) -> processes.Handle | None:
    """Finds the resolver's process. Raises InternalError if it cannot check the process."""
    return processes.adopt(processes.read_pid(run_dir / PID), MODULE, run_dir.absolute())


def _changes(sent: Mapping[str, Message], wanted: Mapping[str, Message]) -> dict[str, Message | None]:
    changed: dict[str, Message | None] = {key: value for key, value in wanted.items() if sent.get(key) != value}
    changed.update((key, None) for key in sent if key not in wanted)
    return changed


def _keep(kept: dict[str, Message], key: str, value: Message | None) -> None:
    if value is None:
        kept.pop(key, None)
    else:
        kept[key] = value
