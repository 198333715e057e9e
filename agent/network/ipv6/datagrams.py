"""Relays UDP. Each client gets an IPv4 socket of its own, so that replies find it and the kernel keeps it at one task.

A datagram that cannot be passed on at once is dropped.
"""

import asyncio
import contextlib
import socket
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, NamedTuple

from agent.network.ipv6.listeners import source_for

MAX_FLOWS = 4_096  # of all ports together; a further one replaces the one that was idle longest
IDLE_TIMEOUT = 120.0  # seconds, as in the kernel's connection tracking
_LARGEST = 65_535  # bytes of a datagram
_PACKET_INFO = socket.CMSG_SPACE(20)  # struct in6_pktinfo: an address and an interface
_MULTICAST = 0xFF  # the first byte of such an address


class _Key(NamedTuple):
    listening: socket.socket
    client: Any
    called: bytes  # the host's address, from which the client expects replies


@dataclass
class _Flow:
    server: socket.socket
    used_at: float = 0.0


class Datagrams:
    """The flows of all ports."""

    def __init__(self, limit: int = MAX_FLOWS) -> None:
        self._limit = limit
        self._loop = asyncio.get_running_loop()
        self._flows: OrderedDict[_Key, _Flow] = OrderedDict()  # the one that was idle longest comes first

    async def serve(self, listening: socket.socket, target: tuple[str, int]) -> None:
        """Relays until it is cancelled."""
        self._loop.add_reader(listening, self._forward, listening, target)
        try:
            await asyncio.Event().wait()
        finally:
            self._loop.remove_reader(listening)
            for key in [key for key in self._flows if key.listening is listening]:
                self._close(key)

    def expire(self, now: float) -> None:
        """Closes the idle flows. `now`: the loop's time."""
        for key in [key for key, flow in self._flows.items() if now - flow.used_at >= IDLE_TIMEOUT]:
            self._close(key)

    def _forward(self, listening: socket.socket, target: tuple[str, int]) -> None:
        with contextlib.suppress(OSError):
            data, [(_, _, info)], _, client = listening.recvmsg(_LARGEST, _PACKET_INFO)
            if info[0] == _MULTICAST:
                return
            key = _Key(listening, client, info[:16])
            if key not in self._flows:
                self._open(key, target)
            self._use(key).send(data)

    def _reply(self, key: _Key) -> None:
        with contextlib.suppress(OSError):
            data = self._use(key).recv(_LARGEST)
            source = socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, key.called + bytes(4)  # through any interface
            key.listening.sendmsg([data], [source], 0, key.client)

    def _use(self, key: _Key) -> socket.socket:
        self._flows.move_to_end(key)
        flow = self._flows[key]
        flow.used_at = self._loop.time()
        return flow.server

    def _open(self, key: _Key, target: tuple[str, int]) -> None:
        if len(self._flows) >= self._limit:
            self._close(next(iter(self._flows)))
        with contextlib.ExitStack() as undo:
            server = undo.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            server.bind((source_for(key.client[0]), 0))
            server.connect(target)
            self._loop.add_reader(server, self._reply, key)
            undo.pop_all()
        self._flows[key] = _Flow(server)

    def _close(self, key: _Key) -> None:
        with self._flows.pop(key).server as server:
            self._loop.remove_reader(server)
