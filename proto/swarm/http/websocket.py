"""Carries a stream of bytes in a WebSocket, as browsers need it to attach to a container."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from wsproto import events
from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from swarm.basics.errors import InvalidArgument
from swarm.http.messages import Document, RawStream, Request


class WebSocket:
    """Reads and writes like `RawStream`."""

    def __init__(self, stream: RawStream) -> None:
        self._stream = stream
        self._wire = Connection(ConnectionType.SERVER)

    async def read(self) -> bytes:
        while self._wire.state is ConnectionState.OPEN:
            for event in self._wire.events():
                if isinstance(event, events.Message) and event.data:
                    return event.data.encode() if isinstance(event.data, str) else bytes(event.data)
                if isinstance(event, events.Ping):
                    await self._stream.write(self._wire.send(event.response()))
                if isinstance(event, events.CloseConnection):
                    await self.close()
                    return b""
            self._wire.receive_data(await self._stream.read() or None)
        return b""

    async def write(self, data: bytes) -> None:
        if self._wire.state is not ConnectionState.OPEN:
            raise ConnectionError("the WebSocket is closed")
        await self._stream.write(self._wire.send(events.BytesMessage(data)))

    async def close(self) -> None:
        if self._wire.state in (ConnectionState.OPEN, ConnectionState.REMOTE_CLOSING):
            with suppress(OSError):  # the client is gone
                await self._stream.write(self._wire.send(events.CloseConnection(CloseReason.NORMAL_CLOSURE)))
        self._stream.end()


def acceptance(request: Request, alternative: str) -> dict[str, str]:
    """The response headers. Raises InvalidArgument."""
    key = request.headers.get("sec-websocket-key", "")
    if not key:
        raise InvalidArgument(f"this endpoint is a WebSocket; other clients use {alternative}")
    token = generate_accept_token(key.encode()).decode()
    return {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Accept": token}


def carried(headers: dict[str, str], carry: Callable[[WebSocket], Awaitable[None]]) -> Document:
    async def take_over(stream: RawStream) -> None:
        socket = WebSocket(stream)
        await carry(socket)
        await socket.close()

    return Document(b"", "application/octet-stream", "101 Switching Protocols", headers, takeover=take_over)
