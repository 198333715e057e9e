"""Forwards queries that no network answers to the host's DNS servers, or to those that the service sets.

Queries and replies pass unchanged, so that EDNS and other extensions work. A query that came over TCP is forwarded
over TCP, or over UDP if TCP fails.
"""

import asyncio
import socket
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from swarm.host.networking import is_own_address, name_servers_in

from agent.network.dns.sockets import DATAGRAM_BYTES, streams

TIMEOUT = 2.0  # seconds for each server
MAX_SERVERS = 3
_FAILED = {2, 4, 5}  # SERVFAIL, NOTIMP, REFUSED: this server cannot answer, but the next one may

type OpenSocket = Callable[[socket.AddressFamily, socket.SocketKind], socket.socket]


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


async def forward(
    query: bytes,
    servers: tuple[str, ...],
    *,
    stream: bool,
    port: int = 53,
    timeout: float = TIMEOUT,
    opener: Callable[[str], OpenSocket] = lambda _: socket.socket,
) -> bytes | None:
    """Returns the first useful answer. If all servers fail, returns the first failure; None if none answers.

    `opener` says how to open the socket for a server, and so in which namespace."""
    failure = None
    for server in servers[:MAX_SERVERS]:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM) if stream else (socket.SOCK_DGRAM,):
            try:
                async with asyncio.timeout(timeout):
                    reply = await _ask(query, server, port, kind, opener(server))
            except OSError, EOFError:  # TimeoutError is an OSError
                continue
            if reply[:2] != query[:2]:
                continue
            if len(reply) > 3 and reply[3] & 0x0F in _FAILED:
                failure = failure or reply
                break
            return reply
    return failure


async def _ask(query: bytes, server: str, port: int, kind: socket.SocketKind, open_socket: OpenSocket) -> bytes:
    # With a string in place of bytes, Python would load its tables for international names.
    family, _, _, _, address = socket.getaddrinfo(server.encode(), port, type=kind, flags=socket.AI_NUMERICHOST)[0]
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
