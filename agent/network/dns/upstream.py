"""Forwards queries that no network answers to the host's DNS servers, or to those that the service sets.

Queries and replies pass unchanged, so that EDNS and other extensions work. A query that came over TCP is forwarded
over TCP, or over UDP if TCP fails. `server_order` says which server is asked first.
"""

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dnslib import DNSRecord
from swarm.host.networking import is_own_address, name_servers_in

from agent.network.dns.server_order import ServerOrder
from agent.network.dns.sockets import DATAGRAM_BYTES, streams

PORT = 53
TIMEOUT = 2.0  # seconds for each server
MAX_SERVERS = 3
_FAILED = {2, 4, 5}  # SERVFAIL, NOTIMP, REFUSED: this server cannot answer, but the next one may
_PROBED_NAME = "localhost"  # servers answer it without asking others (RFC 6761)

type OpenSocket = Callable[[socket.AddressFamily, socket.SocketKind], socket.socket]
type Opener = Callable[[str], OpenSocket]  # how to open the socket for a server, and so in which namespace


class HostResolvers:
    """The name servers in the host's resolv.conf. The file is read again when it changes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp: tuple[int, int] | None = None
        self._servers: tuple[str, ...] = ()

    def servers(self) -> tuple[str, ...]:
        try:
            status = self._path.stat()
            stamp = (status.st_mtime_ns, status.st_ino)
            if stamp != self._stamp:
                self._servers = parse_servers(self._path.read_text(errors="replace"))
                self._stamp = stamp
        except OSError:
            self._servers, self._stamp = (), None
        return self._servers


def parse_servers(text: str) -> tuple[str, ...]:
    """The addresses of the `nameserver` lines."""
    return tuple(name_servers_in(text)[:MAX_SERVERS])


def is_asked_from_host(server: str, container: Mapping[str, Any]) -> bool:
    """Whether the host asks a server that the user named. It does so only for containers that reach the outside.

    These servers are the host itself, whose firewall may keep containers out, and IPv6 servers if the container lacks IPv6."""
    if not container.get("outside", True) or server.startswith("127.") or server == "::1":
        return False
    if ":" in server:
        return not container.get("ipv6")
    return is_own_address(server)


@dataclass
class Forwarder:
    """Asks name servers, and remembers which of them are silent. `start` runs a probe in the background."""

    start: Callable[[Coroutine[Any, Any, None]], object]
    timeout: float = TIMEOUT
    now: Callable[[], float] = time.monotonic
    _order: ServerOrder = field(default_factory=ServerOrder, init=False)

    async def forward(
        self, query: bytes, servers: tuple[str, ...], *, stream: bool, opener: Opener = lambda _: socket.socket
    ) -> bytes | None:
        """Returns the first useful answer. If all servers fail, returns the first failure; None if none answers."""
        servers = servers[:MAX_SERVERS]
        for server in self._order.passed_over(servers):
            self._probe_if_due(query, server, opener)
        if delay := self._order.delay(servers, self.now()):
            await asyncio.sleep(delay)
        failure = None
        for server in self._order.ranked(servers):
            asked_at = self.now()
            try:
                reply = await self._reply_of(query, server, opener, stream=stream)
            except TimeoutError:
                if len(servers) > 1:
                    self._order.note_timeout(server, asked_at)
                    self._probe_if_due(query, server, opener)
                continue
            except OSError:
                continue
            if len(reply) <= 3 or reply[3] & 0x0F not in _FAILED:
                return reply
            failure = failure or reply
        return failure

    def _probe_if_due(self, query: bytes, server: str, opener: Opener) -> None:
        """Asks two questions, because a server may be silent for the client's name only, or for all but its own zones."""

        async def probe(question: bytes) -> None:
            with contextlib.suppress(OSError):  # it stays demoted
                await self._reply_of(question, server, opener, stream=False)

        if self._order.claim_probe(server, self.now()):
            self.start(probe(query))
            self.start(probe(bytes(DNSRecord.question(_PROBED_NAME).pack())))

    async def _reply_of(self, query: bytes, server: str, opener: Opener, *, stream: bool) -> bytes:
        """Raises OSError if the server gives no reply over UDP either."""
        reply = b""
        if stream:
            with contextlib.suppress(OSError, EOFError):  # TimeoutError is an OSError
                async with asyncio.timeout(self.timeout):
                    reply = await _ask(query, server, socket.SOCK_STREAM, opener(server))
        if reply[:2] != query[:2]:
            async with asyncio.timeout(self.timeout):
                reply = await _ask(query, server, socket.SOCK_DGRAM, opener(server))
        self._order.note_answer(server, self.now())
        return reply


async def _ask(query: bytes, server: str, kind: socket.SocketKind, open_socket: OpenSocket) -> bytes:
    # With a string in place of bytes, Python would load its tables for international names.
    family, _, _, _, address = socket.getaddrinfo(server.encode(), PORT, type=kind, flags=socket.AI_NUMERICHOST)[0]
    # Use a new socket for each query, so that an attacker must guess the source port too.
    with open_socket(family, kind) as asking:
        asking.setblocking(False)
        loop = asyncio.get_running_loop()
        await loop.sock_connect(asking, address)
        if kind == socket.SOCK_STREAM:
            async with streams(asking) as (reader, writer):
                await write_dns(writer, query)
                return await read_dns(reader)
        await loop.sock_sendall(asking, query)
        while True:
            reply = await loop.sock_recv(asking, DATAGRAM_BYTES)
            if reply[:2] == query[:2]:
                return reply
            await asyncio.sleep(0)  # else a flood of wrong answers would block the loop and the timeout


async def read_dns(reader: asyncio.StreamReader) -> bytes:
    """Reads a DNS message over TCP. Its length comes first. Raises EOFError and OSError."""
    return await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))


async def write_dns(writer: asyncio.StreamWriter, message: bytes) -> None:
    writer.write(len(message).to_bytes(2, "big") + message)
    await writer.drain()
