"""The DNS resolver for containers: `python -m agent.network.resolver`.

Each host runs one resolver as a separate process, so that names resolve while the agent restarts. A thread enters each
container's namespace to open the resolver's sockets there. The host's name servers are asked from the host. Those that
the user names are asked from the container's namespace, because their addresses have their meaning there.

The agent sends the list of containers and the names of their networks over a Unix socket (`protocol`). The resolver
saves them to disk and loads them when it restarts. Keep the imports few: this process runs on every host all the time.

Only `swarmd` starts it, with pairs of an option and its value:

    --run-dir DIR           for its socket, its pid file and its state
    --resolv-conf FILE      names the upstream servers
    --ready-fd NUMBER       gets a line when the resolver answers; optional
    --sockets NUMBERS       the listening sockets of its predecessor, so that no query is refused; optional
"""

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
from collections import defaultdict
from collections.abc import Coroutine, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from swarm.host.readiness import announce_ready

from agent.network.dns.demand import Demand
from agent.network.dns.protocol import (
    PID,
    RESOLVER_ADDRESS,
    RESOLVER_PORT,
    SOCKET,
    STATE,
    VERSION,
    Message,
    read_message,
    write_message,
)
from agent.network.dns.responses import (
    NetworkNames,
    answer,
    as_alias,
    exists,
    failure,
    has_records,
    large_services,
    searches,
)
from agent.network.dns.sockets import Clients
from agent.network.dns.upstream import (
    TIMEOUT,
    Forwarder,
    HostResolvers,
    OpenSocket,
    is_asked_from_host,
    read_dns,
    write_dns,
)
from agent.network.kernel.namespaces import NamespaceThreads

BACKLOG = 100
_SO_NETNS_COOKIE = 71  # socket(7)

log = logging.getLogger("swarm.resolver")


@dataclass(frozen=True)
class Limits:
    """The resolver's limits and timeouts. Times are in seconds."""

    outstanding: int = 1000  # concurrent queries to upstream servers
    container_outstanding: int = 100  # the same for one container, so that it cannot block the others
    container_streams: int = 50  # TCP connections of one container
    idle_timeout: float = 10.0  # of a TCP client
    upstream_timeout: float = TIMEOUT  # for each server
    demand_timeout: float = 2.0  # for the endpoints of a large service; clients retry a query after 2.5 s or more
    demand_period: float = 0.5  # for which the agent's request `asked` waits
    accept_delay: float = 1.0  # before a listener tries again if the host lacks descriptors or memory


class Container:
    """One container: its two sockets and the agent's description of it."""

    def __init__(
        self, resolver: Resolver, description: Message, datagrams: socket.socket, stream: socket.socket
    ) -> None:
        self._resolver = resolver
        self._limits = resolver.limits
        self.description = description
        self._datagrams = datagrams
        self._outstanding = 0
        self._streams = 0
        self._listeners = (
            resolver.clients.serve_datagrams(datagrams, self._answer_datagram),
            resolver.clients.serve_connections(stream, self._answer_stream),
        )

    def close(self) -> None:
        """Closes the sockets, which would otherwise keep the namespace alive."""
        for listener in self._listeners:
            listener.close()

    def _answer_datagram(self, query: bytes, client: Any) -> Coroutine[Any, Any, None] | None:
        may_wait = self._outstanding < self._limits.container_outstanding
        reply = self._resolver.answer(self.description, query, stream=False, may_wait=may_wait)
        if reply is None:
            return self._answer_later(query, client)
        self._send(reply, client)
        return None

    async def _answer_later(self, query: bytes, client: Any) -> None:
        self._send(await self._ask_upstream(query), client)

    def _send(self, reply: bytes, client: Any) -> None:
        if reply:
            with contextlib.suppress(OSError):  # the container may be gone by now
                self._datagrams.sendto(reply, client)

    async def _ask_upstream(self, query: bytes) -> bytes:
        if (
            self._outstanding >= self._limits.container_outstanding
            or self._resolver.outstanding >= self._limits.outstanding
        ):
            return failure(query)
        self._outstanding += 1
        self._resolver.outstanding += 1
        try:
            return await self._resolver.upstream(self.description, query, stream=False)
        finally:
            self._outstanding -= 1
            self._resolver.outstanding -= 1

    async def _answer_stream(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._streams >= self._limits.container_streams:
            return
        self._streams += 1
        try:
            while True:
                async with asyncio.timeout(self._limits.idle_timeout):
                    query = await read_dns(reader)
                reply = self._resolver.answer(self.description, query, stream=True)
                if reply is None:
                    reply = await self._resolver.upstream(self.description, query, stream=True)
                if not reply:
                    return
                await write_dns(writer, reply)
                await asyncio.sleep(0)  # else a client that sends without a pause would starve the others
        except OSError, EOFError:
            return  # the client left or was idle
        finally:
            self._streams -= 1


type _Place = tuple[bytes, int]  # the network namespace and the type of a socket


def _place(sock: socket.socket) -> _Place:
    return sock.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8), sock.type


def _listen(
    threads: NamespaceThreads, namespace: Path, inherited: dict[_Place, socket.socket]
) -> tuple[socket.socket, socket.socket]:
    """The UDP and the TCP socket of a container. Takes them out of `inherited` if they are there."""

    def bound(kind: socket.SocketKind) -> socket.socket:
        sock = opened.enter_context(socket.socket(socket.AF_INET, kind))
        if inherited and (found := inherited.pop(_place(sock), None)):
            sock.close()
            return opened.enter_context(found)
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((RESOLVER_ADDRESS, RESOLVER_PORT))
        return sock

    with threads.inside(namespace), contextlib.ExitStack() as opened:
        datagrams, stream = bound(socket.SOCK_DGRAM), bound(socket.SOCK_STREAM)
        stream.listen(BACKLOG)
        opened.pop_all()
        return datagrams, stream


def _open_inside(
    threads: NamespaceThreads, namespace: Path, family: socket.AddressFamily, kind: socket.SocketKind
) -> socket.socket:
    with threads.inside(namespace):
        return socket.socket(family, kind)


class Resolver:
    """The known networks and containers, and the connection with the agent. It answers on the running asyncio loop."""

    def __init__(
        self,
        run_dir: Path,
        resolv_conf: Path,
        rng: random.Random,
        limits: Limits = Limits(),
        *,
        inherited: Iterable[socket.socket] = (),
    ) -> None:
        self.limits = limits
        self.clients = Clients(limits.accept_delay)
        self.stopping = asyncio.Event()  # the process should exit
        self.outstanding = 0  # UDP queries that wait for `upstream`
        self._run_dir = run_dir
        self._rng = rng
        self._inherited = {_place(sock): sock for sock in inherited}
        self._threads = NamespaceThreads(1)
        self._host = HostResolvers(resolv_conf)
        new_forwarder = partial(Forwarder, self.clients.start, limits.upstream_timeout)
        self._host_forwarder = new_forwarder()
        # By namespace, because a server that one container cannot reach may answer another.
        self._forwarders: defaultdict[str, Forwarder] = defaultdict(new_forwarder)
        self._networks: dict[str, NetworkNames] = {}
        self._described: dict[str, Message] = {}  # networks as the agent sent them
        self._containers: dict[str, Container] = {}
        self._demand = Demand(limits.demand_timeout, limits.demand_period)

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
        networks = [self._networks[one] for one in container["networks"] if one in self._networks]
        return networks, container.get("stack", "")

    async def upstream(self, container: Message, query: bytes, *, stream: bool) -> bytes:
        """The reply to a query that waits for a large service or for an upstream server."""
        await self._demand.wait(large_services(query, *self._scope(container)))
        reply = self.answer(container, query, stream=stream, may_wait=False)
        if reply is not None:
            return reply
        reply = await self._forward(container, query, stream=stream)
        if reply is not None and has_records(reply):
            return reply
        if reply is not None:
            for search in searches(query, container.get("search", ())):
                found = await self._forward(container, search, stream=stream)
                if found is None:
                    break
                if exists(found):
                    return as_alias(query, found, stream=stream)
        if reply is not None and exists(reply):
            return reply
        # An alias exists, whatever the upstream server says. Clients would remember an NXDOMAIN for its addresses too.
        networks, stack = self._scope(container)
        links = container.get("links")
        own = answer(query, networks, self._rng, stream=stream, stack=stack, links=links, may_forward=False)
        return own or reply or failure(query)

    async def _forward(self, container: Message, query: bytes, *, stream: bool) -> bytes | None:
        def opener(server: str) -> OpenSocket:
            if is_asked_from_host(server, container):
                return socket.socket
            inside = partial(_open_inside, self._threads, Path(container["namespace"]))
            return lambda family, kind: self._threads.call(inside, family, kind)

        named = tuple(server for server in container.get("nameservers", ()) if server != RESOLVER_ADDRESS)
        if named:
            return await self._forwarders[container["namespace"]].forward(query, named, stream=stream, opener=opener)
        # Without this check, DNS would be a way out of internal networks.
        servers = self._host.servers() if container.get("outside", True) else ()
        return await self._host_forwarder.forward(query, servers, stream=stream)

    # ----------------------------------------------------------------------------------------------------- updates

    def update(self, message: Message) -> dict[str, str]:
        """Applies an update from the agent. Returns the containers that cannot be served, with the reasons."""
        networks: dict[str, Message | None] = message.get("networks", {})
        containers: dict[str, Message | None] = message.get("containers", {})
        complete = message.get("complete", ())
        if "networks" in complete:
            networks = {**dict.fromkeys(self._described), **networks}
        if "containers" in complete:
            containers = {**dict.fromkeys(self._containers), **containers}
        for network_id, record in networks.items():
            self._described.pop(network_id, None)
            self._networks.pop(network_id, None)
            if record is not None:
                self._described[network_id] = record
                self._networks[network_id] = _network_names(record)
        self._demand.update({key for network in self._networks.values() for key in network.sampled})
        failed: dict[str, str] = {}
        for container_id, description in containers.items():
            try:
                self._set_container(container_id, description)
            except OSError as error:
                failed[container_id] = str(error)
        served = {container.description.get("namespace") for container in self._containers.values()}
        for namespace in self._forwarders.keys() - served:
            del self._forwarders[namespace]
        self._save()
        return failed

    def _set_container(self, container_id: str, description: Message | None) -> None:
        current = self._containers.get(container_id)
        if current is not None and description is not None and current.description["inode"] == description["inode"]:
            current.description = description
            return
        if current is not None:
            current.close()
            del self._containers[container_id]
        if description is not None:
            sockets = self._threads.call(_listen, self._threads, Path(description["namespace"]), self._inherited)
            self._containers[container_id] = Container(self, description, *sockets)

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
            log.warning("the resolver's state cannot be saved: %s", error)

    def restore(self) -> None:
        """Loads the state that an earlier process saved.

        Ignores a file that it does not understand, for example from another version: the agent sends everything again.
        """
        try:
            state = json.loads((self._run_dir / STATE).read_text())
            failed = self.update({"networks": state["networks"], "containers": state["containers"]})
        except FileNotFoundError:
            return
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            log.warning("the saved state of an earlier resolver is invalid: %r", error)
            return
        for container_id, reason in failed.items():
            log.info("container %s is not served: %s", container_id, reason)

    # ------------------------------------------------------------------------------------------------------- the agent

    async def converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves one connection from the agent."""
        try:
            while (message := await read_message(reader)) is not None:
                operation = message.get("op")
                reply: Message = {"ok": True, "version": VERSION, "pid": os.getpid()}
                if operation == "update":
                    reply["failed"] = self.update(message)
                elif operation == "asked":
                    reply["services"] = await self._demand.take()
                elif operation != "ping":
                    reply = {"ok": False, "error": f"unknown operation {operation!r}"}
                await write_message(writer, reply)
        except (OSError, ValueError, KeyError, TypeError) as error:
            log.warning("the agent's connection ended: %s", error)

    def close(self) -> None:
        """Closes all connections and sockets."""
        while self._containers:
            self._containers.popitem()[1].close()
        self.clients.cancel()
        self._threads.close()


def _network_names(record: Message) -> NetworkNames:
    subnet, large, sampled = ipaddress.IPv4Network(record["subnet"]), record.get("large", {}), record.get("sampled", ())
    return NetworkNames(record["name"], subnet, record["names"], record["reverse"], large, sampled)


async def serve(run_dir: Path, resolv_conf: Path, ready_fd: int | None, inherited: Iterable[socket.socket]) -> int:
    """Runs the resolver until SIGTERM or SIGINT. A second process for the same run directory exits at once."""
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
        resolver = Resolver(run_dir, resolv_conf, random.Random(), inherited=inherited)
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, resolver.stopping.set)
        resolver.restore()
        path = run_dir / SOCKET
        listener = resolver.clients.serve_connections(_listen_for_agent(path), resolver.converse)
        if ready_fd is not None:
            announce_ready(ready_fd)
        log.info("the resolver runs as process %d", os.getpid())
        await resolver.stopping.wait()
        listener.close()
        resolver.close()
        path.unlink(missing_ok=True)
        return 0


def _listen_for_agent(path: Path) -> socket.socket:
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    path.chmod(0o600)
    listener.listen(BACKLOG)
    return listener
