"""Requests and responses of our HTTP servers."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    import asyncio

MAX_BODY_BYTES = 64 << 10
PIECE = 256 << 10  # bytes that are read at once


class HttpError(Exception):
    """A request that the server refuses, with the status of the response. `str(error)` is the message for the client."""

    def __init__(self, status: str, message: str) -> None:
        super().__init__(message)
        self.status = status


class MultiMap(dict[str, str]):
    """Headers, or the parameters of a query. If a name is repeated, the first value counts, and `every` returns all."""

    def __init__(self, pairs: Mapping[str, str] | Iterable[tuple[str, str]] = ()) -> None:
        self._pairs = list(pairs.items() if isinstance(pairs, Mapping) else pairs)
        super().__init__(reversed(self._pairs))

    def every(self, name: str) -> list[str]:
        return [value for key, value in self._pairs if key == name]


async def sent(content: bytes = b"") -> AsyncIterator[bytes]:
    """The body of a request that is already complete."""
    yield content


@dataclass(frozen=True)
class Request:
    """What a client asks for."""

    method: str
    path: str  # decoded
    query: MultiMap = field(default_factory=MultiMap)
    headers: MultiMap = field(default_factory=MultiMap)  # the names are in lower case
    body: AsyncIterator[bytes] = field(default_factory=sent)  # as it arrives; it can be read once
    uid: int | None = None  # of the client's process, on a Unix socket of Linux

    async def content(self, limit: int = MAX_BODY_BYTES) -> bytes:
        """The whole body. Raises HttpError if it is longer than `limit`."""
        found = bytearray()
        async for part in self.body:
            found += part
            if len(found) > limit:
                raise HttpError("413 Request Entity Too Large", f"the request's body is longer than {limit} bytes")
        return bytes(found)


class Stream(Protocol):
    async def read(self) -> bytes:
        """The next bytes. Empty at the end."""
        ...

    async def write(self, data: bytes) -> None: ...


class RawStream:
    """A connection that carries raw bytes in both directions. Each side can end its own direction first."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, begun: bytes = b"") -> None:
        """`begun`: the first bytes, which were read with the request."""
        self._reader, self._writer, self._begun = reader, writer, begun

    async def read(self) -> bytes:
        """The next bytes. Empty when the client has ended its direction."""
        if self._begun:
            begun, self._begun = self._begun, b""
            return begun
        try:
            return await self._reader.read(PIECE)
        except OSError:
            return b""

    async def write(self, data: bytes) -> None:
        """Waits while the client reads slowly. Raises OSError if it is gone."""
        self._writer.write(data)
        await self._writer.drain()

    def end(self) -> None:
        """Ends our direction, if the connection can do that (TLS cannot)."""
        with suppress(OSError, RuntimeError):
            if self._writer.can_write_eof():
                self._writer.write_eof()


type Takeover = Callable[[RawStream], Awaitable[None]]


@dataclass(frozen=True)
class Document:
    """A response. The parts of a body that is a generator are sent as they come, without a time limit.

    With `takeover` the response has no body. The connection then carries raw bytes in both directions until `takeover`
    returns, or until the client is gone."""

    body: bytes | AsyncGenerator[bytes]
    content_type: str = "text/plain; version=0.0.4; charset=utf-8"  # Prometheus' text format; empty: no such header
    status: str = "200 OK"
    headers: Mapping[str, str] = field(default_factory=dict)
    takeover: Takeover | None = None
    cookies: tuple[str, ...] = ()  # each needs a header `Set-Cookie` of its own


def plain(status: str, message: str, **headers: str) -> Document:
    """A short response in plain text."""
    return Document(f"{message}\n".encode(), "text/plain; charset=utf-8", status, headers)


@dataclass(frozen=True)
class Limits:
    """What clients may use. Times are in seconds; None: no limit."""

    connections: int = 16
    head_bytes: int = 16 << 10  # of a request line and its headers
    client_timeout: float = 5.0  # for a client to send the head of a request, and to read a short response
    response: float | None = 5.0  # until a response begins; the request's body must arrive in this time too
    idle: float = 0.0  # until the next request on the same connection; 0: each response closes it


DEFAULT = Limits()
