"""The resolver's listening sockets, on the running asyncio loop.

asyncio's own servers open and close over several turns of the loop. An update from the agent must take effect in one step,
and a closed socket must release its network namespace at once. So these listeners use `add_reader`.
"""

import asyncio
import contextlib
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

DATAGRAM_BYTES = 65535  # the largest datagram

type ServeStream = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
type ServeDatagram = Callable[[bytes, Any], Coroutine[Any, Any, None] | None]

log = logging.getLogger("swarm.resolver")


class SocketListener:
    """Calls `accept` whenever the socket is readable: once in each turn of the loop, so that no client starves the others."""

    def __init__(self, sock: socket.socket, accept: Callable[[], object], retry_delay: float) -> None:
        sock.setblocking(False)
        self._socket, self._accept, self._retry_delay = sock, accept, retry_delay
        self._loop = asyncio.get_running_loop()
        self._listen()

    def close(self) -> None:
        """Closes the socket. Clients that were accepted are still served."""
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _listen(self) -> None:
        if self._socket.fileno() != -1:  # it may have been closed during a pause
            self._loop.add_reader(self._socket, self._on_readable)

    def _on_readable(self) -> None:
        try:
            self._accept()
        except BlockingIOError, ConnectionError:
            return  # the client has left
        except OSError as error:
            log.warning("a client must wait: %s", error)
            self._loop.remove_reader(self._socket)
            self._loop.call_later(self._retry_delay, self._listen)


class Clients:
    """Runs a task for each connection, and for each datagram that must wait. If one fails, the others continue."""

    def __init__(self, retry_delay: float) -> None:
        self._retry_delay = retry_delay
        self._tasks: set[asyncio.Task[None]] = set()

    def serve_connections(self, sock: socket.socket, serve: ServeStream) -> SocketListener:
        """Calls `serve` for each connection to the socket, and closes the connection when it returns."""

        async def serve_one(client: socket.socket) -> None:
            async with streams(client) as (reader, writer):
                await serve(reader, writer)

        def accept() -> None:
            client, _ = sock.accept()
            # A task that is cancelled before its first step cannot close the socket itself.
            self.start(serve_one(client)).add_done_callback(lambda _: client.close())

        return SocketListener(sock, accept, self._retry_delay)

    def serve_datagrams(self, sock: socket.socket, serve: ServeDatagram) -> SocketListener:
        """Calls `serve` with each datagram and its sender's address. It answers at once, or returns the work for a task."""

        def accept() -> None:
            if work := serve(*sock.recvfrom(DATAGRAM_BYTES)):
                self.start(work)

        return SocketListener(sock, accept, self._retry_delay)

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs the work until it ends, or until `cancel`."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled() and task.exception() is not None:
            log.error("a task of the resolver failed", exc_info=task.exception())


@contextlib.asynccontextmanager
async def streams(sock: socket.socket) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """The streams of a connected socket. `drain` waits until the kernel has all data, so closing never waits for the peer."""
    reader, writer = await asyncio.open_connection(sock=sock)
    writer.transport.set_write_buffer_limits(0)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()
