"""Connections to log servers. Each one opens on first use, and again after a failure."""

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, Any

from swarm.basics.names import NEXT_ADDRESS_DELAY

if TYPE_CHECKING:
    import ssl

MAX_RESPONSE = 64 * 1024


class Stream:
    """A TCP or Unix stream. If `port` is 0, `host` is a path."""

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        self._host, self._port, self._tls = host, port, tls
        self._open: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def send(self, data: bytes) -> None:
        """Sends the data, and connects first if necessary. Raises OSError."""
        if self._open is not None and self._open[0].at_eof():  # the server has closed it
            self.close()
        if self._open is None:
            self._open = (
                await asyncio.open_connection(
                    self._host, self._port, ssl=self._tls, happy_eyeballs_delay=NEXT_ADDRESS_DELAY
                )
                if self._port
                else await asyncio.open_unix_connection(self._host)
            )
        self._open[1].write(data)
        await self._open[1].drain()

    async def receive(self) -> bytes:
        """The server's response. Raises OSError."""
        data = await self._open[0].read(MAX_RESPONSE) if self._open is not None else b""
        if not data:
            raise ConnectionResetError("the server closed the connection")
        return data

    def close(self) -> None:
        if self._open is not None:
            self._open[1].close()
            self._open = None


class Datagrams:
    """A UDP or Unix datagram socket. If `port` is 0, `host` is a path."""

    def __init__(self, host: str, port: int) -> None:
        self._host, self._port = host, port
        self._socket: socket.socket | None = None

    async def send(self, message: bytes) -> None:
        """Sends the message as one datagram. Raises OSError."""
        loop = asyncio.get_running_loop()
        if self._socket is None:
            family = socket.AddressFamily.AF_UNIX
            address: str | tuple[Any, ...] = self._host
            if self._port:
                family, _, _, _, address = (await loop.getaddrinfo(self._host, self._port, type=socket.SOCK_DGRAM))[0]
            made = socket.socket(family, socket.SOCK_DGRAM)
            made.setblocking(False)
            try:
                made.connect(address)
            except OSError:
                made.close()
                raise
            self._socket = made
        await loop.sock_sendall(self._socket, message)

    def send_descriptor(self, descriptor: int) -> None:
        """Passes an open file to the server, in a message without any bytes: journald ignores others. Raises OSError."""
        assert self._socket is not None
        socket.send_fds(self._socket, [b""], [descriptor])

    def close(self) -> None:
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.close()
            self._socket = None
