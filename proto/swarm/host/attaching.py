"""The client of a container's monitor: it reads the output of a running container, and writes to its standard input.

If a client does not read, conmon waits for it, and the container waits for conmon. So this client always reads, into a
buffer. If the buffer is full and nobody takes anything from it for `PATIENCE`, the client leaves.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from pathlib import Path

from swarm.errors import DeadlineExceeded, FailedPrecondition
from swarm.host.monitor_packets import INPUT_BYTES, PACKET_BYTES, STDERR, STDOUT, write_size

BUFFER_BYTES = 8 << 20
PATIENCE = 30.0  # seconds
MAX_PIECE = 1 << 18  # bytes that `read` returns at once, unless a packet is larger
_PACKETS = 32  # to read before other tasks may run
_STREAMS = {STDOUT: 1, STDERR: 2}  # conmon's number → file descriptor


class Attachment:
    """A connection with the monitor of one container. Use it as a context, or call `close`."""

    def __init__(self, connection: socket.socket, control: Path, patience: float = PATIENCE) -> None:
        self._connection = connection
        self._control = control
        self._patience = patience
        self._loop = asyncio.get_running_loop()
        self._pieces: deque[tuple[int, bytearray]] = deque()
        self._size = 0
        self._arrived = asyncio.Event()
        self._over = False  # nothing more will arrive
        self._dropped = False
        self._leaving: asyncio.TimerHandle | None = None  # set while the buffer is full
        self._loop.add_reader(connection, self._receive)

    def __enter__(self) -> Attachment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self._leaving is not None:
            self._leaving.cancel()
        if self._connection.fileno() >= 0:
            self._loop.remove_reader(self._connection)
            self._connection.close()
        self._over = True
        self._arrived.set()

    def _receive(self) -> None:
        for _ in range(_PACKETS):
            try:
                packet = self._connection.recv(PACKET_BYTES)
            except BlockingIOError:
                break
            except OSError:  # the monitor was killed
                packet = b""
            if not packet:
                self._loop.remove_reader(self._connection)
                self._over = True
                break
            self._add(_STREAMS.get(packet[0], 1), memoryview(packet)[1:])
        if self._size >= BUFFER_BYTES and not self._over:
            self._loop.remove_reader(self._connection)
            self._leaving = self._loop.call_later(self._patience, self._leave)
        self._arrived.set()

    def _add(self, stream: int, data: memoryview) -> None:
        if self._pieces and self._pieces[-1][0] == stream and len(self._pieces[-1][1]) < MAX_PIECE:
            self._pieces[-1][1].extend(data)
        else:
            self._pieces.append((stream, bytearray(data)))
        self._size += len(data)

    def _leave(self) -> None:
        self._dropped = True
        self.close()

    async def read(self) -> tuple[int, bytearray] | None:
        """Returns what the container wrote next, with 1 for standard output and 2 for standard error. None: it has ended.

        Raises DeadlineExceeded if nobody read for too long, so that output was lost."""
        while not self._pieces:
            if self._dropped:
                raise DeadlineExceeded(
                    f"nobody read the container's output for {self._patience:g} s, so the rest of it did not come"
                )
            if self._over:
                return None
            self._arrived.clear()
            await self._arrived.wait()
        stream, data = self._pieces.popleft()
        self._size -= len(data)
        if self._leaving is not None and not self._over:
            self._leaving.cancel()
            self._leaving = None
            if self._size < BUFFER_BYTES:
                self._loop.add_reader(self._connection, self._receive)
            else:
                self._leaving = self._loop.call_later(self._patience, self._leave)
        return stream, data

    async def write(self, data: bytes) -> None:
        """Sends bytes to the container's standard input. Waits while the container does not read them.

        Raises FailedPrecondition if the container has ended."""
        view = memoryview(data)
        try:
            for start in range(0, len(data), INPUT_BYTES):
                await self._loop.sock_sendall(self._connection, view[start : start + INPUT_BYTES])
        except OSError as error:
            raise FailedPrecondition("the container has ended and reads nothing any more") from error

    def end_input(self) -> None:
        """Tells the container that nothing more comes. Its output continues. Does nothing if the container has ended."""
        try:
            self._connection.shutdown(socket.SHUT_WR)
        except OSError:
            return

    def resize(self, rows: int, columns: int) -> None:
        """Sets the size of the container's terminal. See `resize`."""
        resize(self._control, rows, columns)


def resize(control: Path, rows: int, columns: int) -> None:
    """Sets the size of the terminal of the container whose monitor listens at `control`.

    Raises FailedPrecondition if it does not run."""
    try:
        write_size(control, rows, columns)
    except OSError as error:
        raise FailedPrecondition(
            f"the container does not run, so its terminal has no size: {error.strerror}"
        ) from error


async def connect(path: str | Path, control: str | Path, *, patience: float = PATIENCE) -> Attachment:
    """Connects with a container's monitor. Raises FailedPrecondition if it has ended."""
    return Attachment(await open_socket(path), Path(control), patience)


async def open_socket(path: str | Path) -> socket.socket:
    """A connection with a container's monitor. Raises FailedPrecondition if it has ended."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    try:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)  # large input then seldom has to wait
        await _connected(connection, Path(path))
        return connection
    except BaseException as error:
        connection.close()
        if isinstance(error, OSError):
            raise FailedPrecondition(f"the container does not run: {error.strerror}") from error
        raise


async def _connected(connection: socket.socket, path: Path) -> None:
    """Goes through the open directory, because the path of a socket is limited to 108 bytes."""
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
    try:
        await asyncio.get_running_loop().sock_connect(connection, f"/proc/self/fd/{directory}/{path.name}")
    finally:
        os.close(directory)
