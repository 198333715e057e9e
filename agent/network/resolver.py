"""The DNS resolver for containers: `python -m agent.network.resolver --run-dir DIR`.

Each host runs one resolver as a separate process, so that names resolve while the agent restarts. A thread enters each
container's namespace to open the resolver's sockets there. Questions to upstream servers leave from the host.

The agent sends the list of containers and the names of their networks over a Unix socket (resolver_wire). The resolver
saves them to disk and loads them when it restarts. Keep the imports few: this process runs on every host all the time.
"""

from __future__ import annotations

if __name__ == "__main__":
    from swarm.host import footprint

    footprint.begin()

import argparse
import asyncio
import contextlib
import fcntl
import ipaddress
import json
import logging
import os
import random
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from swarm.host import logs

from agent.network.dns_answers import NetworkNames, answer, failure, large_services
from agent.network.layout import RESOLVER_ADDRESS, RESOLVER_PORT
from agent.network.namespaces import NamespaceThreads
from agent.network.resolver_demand import Demand
from agent.network.resolver_upstream import HostResolvers, forward
from agent.network.resolver_wire import PID, STATE, VERSION, Message, read_message, socket_path, write_message

MAX_OUTSTANDING = 1000  # concurrent questions to upstream servers
MAX_CONTAINER_OUTSTANDING = 100  # the same for one container, so that it cannot block the others
MAX_CONTAINER_STREAMS = 50  # TCP connections of one container
IDLE_SECONDS = 10.0  # before an idle TCP client is disconnected
CLOSE_SECONDS = 1.0  # for open connections to end at shutdown
BACKLOG = 64

log = logging.getLogger("swarm.resolver")


class Container(asyncio.DatagramProtocol):
    """One container: its two sockets and the agent's description of it."""

    def __init__(self, resolver: Resolver, description: Message) -> None:
        self._resolver = resolver
        self.description = description
        self._transport: asyncio.DatagramTransport | None = None
        self._server: asyncio.Server | None = None
        self._outstanding = 0
        self._streams = 0

    async def open(self, threads: NamespaceThreads) -> None:
        """Listens inside the namespace. Raises OSError."""
        datagrams, stream = await threads.run(_listen, threads, Path(self.description["namespace"]))
        loop = asyncio.get_running_loop()
        try:
            self._transport, _ = await loop.create_datagram_endpoint(lambda: self, sock=datagrams)
            self._server = await asyncio.start_server(self._serve_stream, sock=stream)
        except OSError:
            self.close()
            datagrams.close()
            stream.close()
            raise

    def close(self) -> None:
        """Closes the sockets, which would otherwise keep the namespace alive."""
        if self._transport is not None:
            self._transport.abort()
        if self._server is not None:
            self._server.close()

    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        transport = self._transport
        if transport is None:
            return
        may_wait = self._outstanding < MAX_CONTAINER_OUTSTANDING
        reply = self._resolver.answer(self.description, data, stream=False, may_wait=may_wait)
        if reply is None:

            def send(found: bytes) -> None:
                if not transport.is_closing():  # the container may be gone by now
                    transport.sendto(found, addr)

            self._ask_upstream(data, send)
        elif reply:
            transport.sendto(reply, addr)

    def _ask_upstream(self, query: bytes, send: Callable[[bytes], None]) -> None:
        if self._outstanding >= MAX_CONTAINER_OUTSTANDING:
            send(failure(query))
            return
        self._outstanding += 1

        def done() -> None:
            self._outstanding -= 1

        self._resolver.ask_upstream(self.description, query, send, done)

    def error_received(self, exc: Exception) -> None:
        log.debug("a client went away before its answer: %s", exc)

    async def _serve_stream(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._streams >= MAX_CONTAINER_STREAMS:
            writer.close()
            return
        self._streams += 1
        try:
            with self._resolver.serving(writer):
                await self._answer_stream(reader, writer)
        finally:
            self._streams -= 1

    async def _answer_stream(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                async with asyncio.timeout(IDLE_SECONDS):
                    query = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
                reply = self._resolver.answer(self.description, query, stream=True)
                if reply is None:
                    reply = await self._resolver.upstream(self.description, query, stream=True)
                if not reply:
                    return
                writer.write(len(reply).to_bytes(2, "big") + reply)
                await writer.drain()
        except (OSError, asyncio.IncompleteReadError):
            return  # the client left or was idle


def _listen(threads: NamespaceThreads, namespace: Path) -> tuple[socket.socket, socket.socket]:
    with threads.inside(namespace):
        datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        stream = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            datagrams.bind((RESOLVER_ADDRESS, RESOLVER_PORT))
            stream.bind((RESOLVER_ADDRESS, RESOLVER_PORT))
            stream.listen(BACKLOG)
        except OSError:
            datagrams.close()
            stream.close()
            raise
        return datagrams, stream


class Resolver:
    """The known networks and containers, and the connection with the agent."""

    def __init__(self, run_dir: Path, resolv_conf: Path, rng: random.Random) -> None:
        self._run_dir = run_dir
        self._rng = rng
        self._threads = NamespaceThreads(1)
        self._host = HostResolvers(resolv_conf)
        self._networks: dict[str, NetworkNames] = {}
        self._described: dict[str, Message] = {}  # networks as the agent sent them
        self._containers: dict[str, Container] = {}
        self._asking: set[asyncio.Task[None]] = set()
        self._streams: dict[asyncio.StreamWriter, asyncio.Task[None]] = {}  # open connections and their tasks
        self._demand = Demand()
        self._updating = asyncio.Lock()
        self.stopping = asyncio.Event()

    # ----------------------------------------------------------------------------------------------------- answers

    def answer(self, container: Message, query: bytes, *, stream: bool, may_wait: bool = True) -> bytes | None:
        """The reply; None if it must come from `upstream`."""
        networks, stack = self._scope(container)
        large = large_services(query, networks, stack)
        if self._demand.ask(large) and may_wait:
            return None
        reply = answer(query, networks, self._rng, stream=stream, stack=stack, links=container.get("links"))
        return failure(query) if reply is None and large & self._demand.sampled else reply

    def _scope(self, container: Message) -> tuple[list[NetworkNames], str]:
        return [self._networks[one] for one in container["networks"] if one in self._networks], container.get(
            "stack", ""
        )

    async def upstream(self, container: Message, query: bytes, *, stream: bool) -> bytes:
        """The reply to a question that waits for a large service or for an upstream server."""
        await self._demand.wait(large_services(query, *self._scope(container)))
        reply = self.answer(container, query, stream=stream, may_wait=False)
        if reply is not None:
            return reply
        servers = tuple(container.get("nameservers") or ())
        if not servers and container.get("outside", True):  # else DNS would be a way out of internal networks
            servers = self._host.servers()
        return await forward(query, servers, stream=stream) or failure(query)

    def ask_upstream(
        self, container: Message, query: bytes, send: Callable[[bytes], None], done: Callable[[], None]
    ) -> None:
        """Asks in the background and passes the reply to `send`. Calls `done` at the end."""
        if len(self._asking) >= MAX_OUTSTANDING:
            send(failure(query))
            done()
            return

        async def ask() -> None:
            reply = await self.upstream(container, query, stream=False)
            if reply:
                send(reply)

        task = asyncio.create_task(ask())
        self._asking.add(task)
        task.add_done_callback(self._asking.discard)
        task.add_done_callback(lambda _: done())

    # ----------------------------------------------------------------------------------------------------- updates

    async def update(self, message: Message) -> dict[str, str]:
        """Applies an update from the agent. Returns the containers that cannot be served, with the reasons."""
        async with self._updating:
            networks: dict[str, Message | None] = message.get("networks", {})
            containers: dict[str, Message | None] = message.get("containers", {})
            complete = message.get("complete", ())
            if "networks" in complete:
                networks = {**dict.fromkeys(self._described), **networks}
            if "containers" in complete:
                containers = {**dict.fromkeys(self._containers), **containers}
            for network_id, record in networks.items():
                self._forget_network(network_id)
                if record is not None:
                    self._described[network_id] = record
                    self._networks[network_id] = _network_names(record)
            self._demand.update({key for network in self._networks.values() for key in network.sampled})
            failed: dict[str, str] = {}
            for container_id, description in containers.items():
                try:
                    await self._set_container(container_id, description)
                except OSError as error:
                    failed[container_id] = str(error)
            self._save()
            return failed

    def _forget_network(self, network_id: str) -> None:
        self._described.pop(network_id, None)
        self._networks.pop(network_id, None)

    async def _set_container(self, container_id: str, description: Message | None) -> None:
        present = self._containers.get(container_id)
        if present is not None and description is not None and present.description["inode"] == description["inode"]:
            present.description = description
            return
        if present is not None:
            present.close()
            del self._containers[container_id]
        if description is not None:
            container = Container(self, description)
            await container.open(self._threads)
            self._containers[container_id] = container

    # ----------------------------------------------------------------------------------------------------- persistence

    def _save(self) -> None:
        state = {
            "networks": self._described,
            "containers": {key: container.description for key, container in self._containers.items()},
        }
        path = self._run_dir / STATE
        temporary = path.with_suffix(".new")
        try:
            temporary.write_text(json.dumps(state))
            temporary.replace(path)
        except OSError as error:  # the resolver still answers, and the next update saves again
            log.warning("what there is to answer cannot be kept: %s", error)

    async def restore(self) -> None:
        """Loads the state that an earlier process saved.

        Ignores a file that it does not understand, for example from another version: the agent sends everything again.
        """
        try:
            state = json.loads((self._run_dir / STATE).read_text())
            failed = await self.update({"networks": state["networks"], "containers": state["containers"]})
        except FileNotFoundError:
            return
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            log.warning("what an earlier resolver kept cannot be understood: %r", error)
            return
        for container_id, reason in failed.items():
            log.info("container %s is not served: %s", container_id, reason)

    # ----------------------------------------------------------------------------------------------------- conversation

    async def converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves one connection from the agent."""
        with self.serving(writer):
            await self._converse(reader, writer)

    async def _converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while (message := await read_message(reader)) is not None:
                operation = message.get("op")
                reply: Message = {"ok": True, "version": VERSION, "pid": os.getpid()}
                if operation == "update":
                    reply["failed"] = await self.update(message)
                elif operation == "asked":
                    reply["services"] = await self._demand.take()
                elif operation == "stop":
                    self.stopping.set()
                elif operation != "ping":
                    reply = {"ok": False, "error": f"unknown operation {operation!r}"}
                await write_message(writer, reply)
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.warning("the agent's connection ended: %s", error)

    @contextlib.contextmanager
    def serving(self, writer: asyncio.StreamWriter) -> Iterator[None]:
        """Registers a connection while it is served, so that `close` can end it."""
        task = asyncio.current_task()
        assert task is not None
        self._streams[writer] = task
        try:
            yield
        finally:
            del self._streams[writer]
            writer.close()

    async def close(self) -> None:
        """Ends all connections and sockets."""
        streams = dict(self._streams)
        for writer in streams:
            writer.close()
        if streams:
            await asyncio.wait(streams.values(), timeout=CLOSE_SECONDS)
        for task in self._asking:
            task.cancel()
        for container in self._containers.values():
            container.close()
        self._threads.close()


def _network_names(record: Message) -> NetworkNames:
    subnet, large, sampled = ipaddress.IPv4Network(record["subnet"]), record.get("large", {}), record.get("sampled", ())
    return NetworkNames(record["name"], subnet, record["names"], record["reverse"], large, sampled)


async def serve(run_dir: Path, resolv_conf: Path, ready_fd: int | None = None) -> int:
    """Runs until a signal or the agent's `stop`. A second process for the same run directory exits at once."""
    run_dir.mkdir(parents=True, exist_ok=True)
    with (run_dir / PID).open("a+") as pid_file:
        try:
            fcntl.flock(pid_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            log.error("another resolver serves %s already", run_dir)
            return 1
        pid_file.truncate(0)
        pid_file.write(f"{os.getpid()}\n")
        pid_file.flush()
        resolver = Resolver(run_dir, resolv_conf, random.Random())
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            # asyncio's own handlers would load `inspect`, which takes 1 MB.
            signal.signal(number, lambda *_: loop.call_soon_threadsafe(resolver.stopping.set))
        await resolver.restore()
        path = socket_path(run_dir)
        path.unlink(missing_ok=True)
        server = await asyncio.start_unix_server(resolver.converse, path)
        path.chmod(0o600)
        if ready_fd is not None:
            with contextlib.suppress(BrokenPipeError):  # the parent process has gone
                os.write(ready_fd, b"ready\n")
            os.close(ready_fd)
        await resolver.stopping.wait()
        for number in (signal.SIGTERM, signal.SIGINT):  # asyncio would complain about signals while it closes
            signal.signal(number, signal.SIG_IGN)
        server.close()
        await resolver.close()
        path.unlink(missing_ok=True)
        return 0


def main() -> None:
    parser = argparse.ArgumentParser(prog="swarm-resolver", description="DNS inside the containers of this host.")
    parser.add_argument("--run-dir", type=Path, required=True)
    parser.add_argument("--resolv-conf", type=Path, default=Path("/etc/resolv.conf"), help="names the servers to ask")
    parser.add_argument("--ready-fd", type=int, help="a descriptor to write a line to once questions are answered")
    options = parser.parse_args()
    logs.set_up()
    sys.exit(asyncio.run(serve(options.run_dir, options.resolv_conf, options.ready_fd)))


if __name__ == "__main__":
    main()
