"""Reads the output of a running container from its monitor, and writes to its standard input.

A client that does not read blocks the container. So this client always reads, into a buffer. It disconnects if the buffer
stays full for `stall_timeout` seconds.
"""

import asyncio
import socket
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.host import attaching
from swarm.host.attaching import INPUT_BYTES, STALL_TIMEOUT

BUFFER_BYTES = 8 << 20
MAX_PIECE = 1 << 18  # bytes that `read` returns at once


class Attachment:
    """A connection with the monitor of one container. Use it as a context, or call `close`."""

    def __init__(self, connection: socket.socket, stall_timeout: float) -> None:
        self._connection = connection
        self._stall_timeout = stall_timeout
        self._loop = asyncio.get_running_loop()
        self._pieces = attaching.Output()
        self._size = 0
        self._arrived = asyncio.Event()
        self._over = False  # nothing more will arrive
        self._dropped = False
        self._stall_timer: asyncio.TimerHandle | None = None  # set while the buffer is full
        self._loop.add_reader(connection, self._receive)

    def __enter__(self) -> Attachment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._stall_timer is not None:
            self._stall_timer.cancel()
        if self._connection.fileno() >= 0:
            self._loop.remove_reader(self._connection)
            self._loop.remove_writer(self._connection)  # `write` may still wait for the container
            self._connection.close()
        self._over = True
        self._arrived.set()

    def _receive(self) -> None:
        count, self._over = attaching.receive(self._connection, self._pieces, MAX_PIECE)
        self._size += count
        if self._over:
            self._loop.remove_reader(self._connection)
        elif self._size >= BUFFER_BYTES:
            self._loop.remove_reader(self._connection)
            self._stall_timer = self._loop.call_later(self._stall_timeout, self._drop)
        self._arrived.set()

    def _drop(self) -> None:
        self._dropped = True
        self.close()

    async def read(self) -> tuple[int, bytearray] | None:
        """Returns what the container wrote next, with 1 for standard output and 2 for standard error. None: it has exited.

        Raises DeadlineExceeded if the caller did not read for too long, so that output was lost."""
        while not self._pieces:
            if self._dropped:
                raise DeadlineExceeded(
                    f"the container's output was not read for {self._stall_timeout:g} s, so the rest of it was dropped"
                )
            if self._over:
                return None
            self._arrived.clear()
            await self._arrived.wait()
        stream, data = self._pieces.popleft()
        self._size -= len(data)
        if self._stall_timer is not None and not self._over:
            self._stall_timer.cancel()
            self._stall_timer = None
            if self._size < BUFFER_BYTES:
                self._loop.add_reader(self._connection, self._receive)
            else:
                self._stall_timer = self._loop.call_later(self._stall_timeout, self._drop)
        return stream, data

    async def write(self, data: bytes) -> None:
        """Sends bytes to the container's standard input. Waits while the container does not read them.

        Raises FailedPrecondition if the container has exited."""
        view = memoryview(data)
        try:
            for start in range(0, len(data), INPUT_BYTES):
                await self._loop.sock_sendall(self._connection, view[start : start + INPUT_BYTES])
        except OSError as error:
            raise FailedPrecondition("the container has exited and reads no more input") from error

    def end_input(self) -> None:
        attaching.close_input(self._connection)


def resize_terminal(control: Path, rows: int, columns: int) -> None:
    """Sets the size of the terminal of the container whose monitor listens at `control`.

    Raises FailedPrecondition if it does not run."""
    try:
        attaching.resize(control, rows, columns)
    except OSError as error:
        raise FailedPrecondition(
            f"the container does not run, so its terminal has no size: {error.strerror}"
        ) from error


async def connect(path: str | Path, *, stall_timeout: float = STALL_TIMEOUT) -> Attachment:
    """Connects with a container's monitor. Raises FailedPrecondition if the container has exited."""
    return Attachment(await attaching.open_socket(path), stall_timeout)
