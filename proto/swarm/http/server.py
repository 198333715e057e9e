"""A small HTTP/1 server on asyncio: for metrics, the dashboard and Docker's API."""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import SwarmError
from swarm.concurrency.pulse import Pulse
from swarm.http.messages import DEFAULT, PIECE, Document, HttpError, Limits, Request

if TYPE_CHECKING:
    import ssl

    from swarm.http.connection import Connection

log = logging.getLogger(__name__)

type Handler = Callable[[Request], Awaitable[Document]]

BACKLOG = 1024  # clients that may wait until they are accepted


class HttpServer:
    """Passes each request to `handler`."""

    def __init__(self, handler: Handler, limits: Limits = DEFAULT) -> None:
        self.handler = handler
        self._limits = limits
        self._server: asyncio.Server | None = None
        self.connections = 0  # that are being served
        self._used = Pulse()  # beats when a connection begins or ends
        # Python frees a task that waits if only the loop knows it.
        self._tasks: dict[asyncio.Task[None] | None, Connection] = {}

    async def start(self, host: str, port: int) -> None:
        """Begins to listen. Port 0 picks a free one. Raises OSError if the address is taken."""
        self._server = await asyncio.start_server(self.serve, host, port, limit=PIECE)

    async def start_unix(self, path: Path) -> None:
        """Starts to serve on a Unix socket.

        Only the user of this process can connect. Replaces a socket without a listener. Raises OSError."""
        if path.is_socket():
            with socket.socket(socket.AF_UNIX) as probe:
                if probe.connect_ex(str(path)) == 0:
                    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            path.unlink()
        listening = socket.socket(socket.AF_UNIX)
        before = os.umask(0o177)
        try:
            listening.bind(str(path))
        except OSError:
            listening.close()
            raise
        finally:
            os.umask(before)
        await self.start_socket(listening)

    async def start_socket(self, listening: socket.socket, context: ssl.SSLContext | None = None) -> None:
        """Uses a socket that is bound already, and closes it at the end."""
        self._server = await asyncio.start_server(self.serve, sock=listening, ssl=context, limit=PIECE, backlog=BACKLOG)

    @property
    def port(self) -> int:
        """The bound port."""
        assert self._server is not None
        return int(self._server.sockets[0].getsockname()[1])

    async def stop(self) -> None:
        """Accepts no more connections. Requests in progress continue."""
        if self._server is not None:
            self._server.close()
        for task, connection in self._tasks.items():
            if connection.is_idle and task is not None:
                task.cancel()

    async def used(self) -> None:
        """Waits until a connection begins or ends."""
        await self._used.wait()

    async def unused(self, seconds: float) -> None:
        """Waits until there has been no connection for so long."""
        while True:
            await self._used.wait_until(lambda: not self.connections)
            if not await self._used.wait_until(self._used.upcoming.is_set, seconds):
                return

    async def serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, handler: Handler | None = None
    ) -> None:
        """Answers the requests of one connection, until a side closes it. `handler` overrides the server's."""
        from swarm.http.connection import Connection  # many daemons are never asked for their metrics

        here = asyncio.current_task()
        self._tasks[here] = connection = Connection(reader, writer, handler or self.handler, self._limits)
        try:
            if self.connections >= self._limits.connections:
                await connection.refuse(HttpError("503 Service Unavailable", "too many connections"))
                return
            self.connections += 1
            self._used.beat()
            try:
                await connection.serve()
            finally:
                self.connections -= 1
                self._used.beat()
        except TimeoutError, OSError:
            pass  # the client is too slow, or gone
        except asyncio.CancelledError:
            pass  # the process exits; asyncio would print a traceback
        except SwarmError as error:
            log.warning("a response was interrupted: %s", error)
        except Exception:
            log.exception("an HTTP request failed unexpectedly")
        finally:
            del self._tasks[here]
            writer.close()
