"""The client side of conmon's attach protocol, which carries the standard streams of a container.

conmon, the container's monitor, serves a packet socket. The first byte of a packet names the stream that the rest came from.
What clients send goes unchanged to the standard input. A FIFO takes the size of the terminal. While a client does not read,
conmon blocks, and so does the container.
"""

import contextlib
import os
import socket
from collections import deque

STDOUT, STDERR = 2, 3  # the first byte of a packet
INPUT_BYTES = 1 << 15  # conmon truncates longer packets
STALL_TIMEOUT = 30.0  # seconds for which a client that does not read may block the container
_PACKET_BYTES = 1 << 16  # more than conmon sends at once
_PACKETS = 32  # to read in one call

Output = deque[tuple[int, bytearray]]  # 1 for standard output or 2 for standard error, and the bytes


async def open_socket(path: str | os.PathLike[str]) -> socket.socket:
    """A non-blocking connection with a container's monitor. Raises FailedPrecondition if the container has exited."""
    import asyncio

    from swarm.basics.errors import FailedPrecondition

    parent, name = os.path.split(path)
    with contextlib.ExitStack() as cleanup, contextlib.ExitStack() as on_failure:
        connection = on_failure.enter_context(
            socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        )
        try:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)  # large input then seldom has to wait
            directory = os.open(parent, os.O_PATH | os.O_DIRECTORY)  # the path of a socket is limited to 108 bytes
            cleanup.callback(os.close, directory)
            await asyncio.get_running_loop().sock_connect(connection, f"/proc/self/fd/{directory}/{name}")
        except OSError as error:
            raise FailedPrecondition(f"the container does not run: {error.strerror}") from error
        on_failure.pop_all()
    return connection


def receive(connection: socket.socket, output: Output, piece_bytes: int) -> tuple[int, bool]:
    """Appends the packets that have arrived to `output`, joined to pieces of up to `piece_bytes`.

    Returns the number of bytes, and whether the output has ended."""
    count = 0
    for _ in range(_PACKETS):
        try:
            packet = connection.recv(_PACKET_BYTES)
        except BlockingIOError:
            break
        except OSError:  # the monitor was killed
            packet = b""
        if not packet:
            return count, True
        stream, data = (2 if packet[0] == STDERR else 1), memoryview(packet)[1:]
        if output and output[-1][0] == stream and len(output[-1][1]) + len(data) <= piece_bytes:
            output[-1][1].extend(data)
        else:
            output.append((stream, bytearray(data)))
        count += len(data)
    return count, False


def close_input(connection: socket.socket) -> None:
    """Closes the container's standard input. Its output continues. Does nothing if the container has exited."""
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_WR)


def resize(control: str | os.PathLike[str], rows: int, columns: int) -> None:
    """Sets the size of a container's terminal. Raises OSError if the container does not run."""
    descriptor = os.open(control, os.O_WRONLY | os.O_NONBLOCK)
    try:
        os.write(descriptor, f"1 {rows} {columns}\n".encode())
    finally:
        os.close(descriptor)
