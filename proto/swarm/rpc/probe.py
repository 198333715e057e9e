"""Distinguishes a slow process on another host from a dead one, by opening a TCP connection to it.

The kernel accepts connections for a process that listens, even if the process itself gets no CPU time. So a silent
process whose port accepts is only slow. If its host has died or was cut off, nothing answers. If its process has exited,
the kernel refuses.
"""

import asyncio
import errno
import select
import socket
from collections.abc import Callable

from swarm.network.addresses import split_address

_REPEAT = 0.25  # seconds between two attempts


class Probe:
    """Attempts to connect to one address. Never blocks: each call starts an attempt, or polls the running one."""

    def __init__(self, address: str, clock: Callable[[], float]) -> None:
        self._address = address
        self._clock = clock
        self._began = float("-inf")
        self._connection: socket.socket | None = None
        self._lives: bool | None = None
        self.refused = False  # whether the host of the last attempt was up, but nothing listened

    def lives(self, timeout: float) -> bool | None:
        """Whether a process listens there; None if that is not known yet.

        No response within `timeout` seconds means no. A result holds until the next attempt has one.
        """
        now, period = self._clock(), max(_REPEAT, timeout)
        if now - self._began >= 2 * period:  # left from an earlier silence
            self.close()
            self._lives = None
        if self._connection is None and now - self._began >= period:
            self._began, self._connection = now, _connect(self._address)
        if self._connection is None:
            return self._lives
        poll = select.poll()
        poll.register(self._connection, select.POLLOUT)
        if poll.poll(0) or now - self._began >= timeout:
            self._lives = _is_connected(self._connection)
            self.refused = self._connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED
            self.close()
        return self._lives

    def close(self) -> None:
        """Ends the running attempt."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


async def answers(address: str, timeout: float) -> bool:
    """Whether a process listens at the address, and its host says so within `timeout` seconds."""
    try:
        async with asyncio.timeout(timeout):
            _, writer = await asyncio.open_connection(*split_address(address))
    except OSError:  # also the timeout
        return False
    writer.transport.abort()
    return True


def _connect(address: str) -> socket.socket:
    """Begins to connect. Failures show later, as a connection that is not there."""
    host, port = split_address(address)
    connection = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    connection.setblocking(False)
    connection.connect_ex((host, port))
    return connection


def _is_connected(connection: socket.socket) -> bool:
    try:
        connection.getpeername()
    except OSError:
        return False
    return True
