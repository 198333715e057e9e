"""Relays TCP connections. Each direction ends by itself, and a failure on one side resets the other."""

import asyncio
import contextlib
import socket
import struct

from agent.network.ipv6.listeners import source_for

MAX_CONNECTIONS = 10_000  # of all ports together; further ones are reset
CHUNK = 32 << 10  # bytes that one direction holds at most
CONNECT_TIMEOUT = 10.0  # seconds
ACCEPT_DELAY = 0.1  # seconds after a failure, such as a lack of descriptors
_IP_BIND_ADDRESS_NO_PORT = 24  # ip(7): `connect` chooses the port, and can reuse those of closed connections
# A peer that vanished is found after 5 minutes of silence and 4 probes.
_TCP_OPTIONS = {socket.TCP_NODELAY: 1, socket.TCP_KEEPIDLE: 300, socket.TCP_KEEPINTVL: 15, socket.TCP_KEEPCNT: 4}


class RelayedStreams:
    """The connections of all ports. They continue when their port closes."""

    def __init__(self, limit: int = MAX_CONNECTIONS) -> None:
        self._limit = limit
        self.connections: set[asyncio.Task[None]] = set()

    async def serve(self, listening: socket.socket, target: tuple[str, int]) -> None:
        """Accepts connections until it is cancelled."""
        while True:
            await readable(listening)
            try:
                client, (address, *_) = listening.accept()
            except OSError:
                await asyncio.sleep(ACCEPT_DELAY)
                continue
            if len(self.connections) >= self._limit:
                with client:
                    _reset_on_close(client)
            else:
                task = asyncio.create_task(_relay(client, source_for(address), target))
                self.connections.add(task)
                task.add_done_callback(self.connections.discard)


async def readable(source: socket.socket) -> None:
    """Waits until the socket is readable. It always lets other tasks run first, so that a busy socket cannot starve them."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(source, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(source)


async def _relay(client: socket.socket, source: str, target: tuple[str, int]) -> None:
    with contextlib.ExitStack() as stack:
        ends = [stack.enter_context(client)]
        try:
            ends.append(server := stack.enter_context(socket.socket()))
            for end in ends:
                _prepare(end)
            server.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            server.bind((source, 0))
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await asyncio.get_running_loop().sock_connect(server, target)
            async with asyncio.TaskGroup() as group:
                group.create_task(_copy(client, server))
                group.create_task(_copy(server, client))
        except* OSError:
            for end in ends:
                _reset_on_close(end)


async def _copy(source: socket.socket, sink: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while data := await loop.sock_recv(source, CHUNK):
        await loop.sock_sendall(sink, data)
        await asyncio.sleep(0)  # neither call waits while both peers keep up
    sink.shutdown(socket.SHUT_WR)


def _prepare(end: socket.socket) -> None:
    end.setblocking(False)
    end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _TCP_OPTIONS.items():
        end.setsockopt(socket.IPPROTO_TCP, option, value)


def _reset_on_close(end: socket.socket) -> None:
    end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
