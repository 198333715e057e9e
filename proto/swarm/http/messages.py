"""Requests and answers of our HTTP servers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarm.http.connection import RawStream

MAX_BODY_BYTES = 64 << 10
PIECE = 256 << 10  # bytes that are read at once


class HttpError(Exception):
    """A request that the server refuses, with the status of the answer. `str(error)` is the sentence for the client."""

    def __init__(self, status: str, sentence: str) -> None:
        super().__init__(sentence)
        self.status = status


class Pairs(dict[str, str]):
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
    query: Pairs = field(default_factory=Pairs)
    headers: Pairs = field(default_factory=Pairs)  # the names are in lower case
    body: AsyncIterator[bytes] = field(default_factory=sent)  # as it arrives; it can be read once

    async def content(self, limit: int = MAX_BODY_BYTES) -> bytes:
        """The whole body. Raises HttpError if it is longer than `limit`."""
        found = bytearray()
        async for part in self.body:
            found += part
            if len(found) > limit:
                raise HttpError("413 Request Entity Too Large", f"the request's body is longer than {limit} bytes")
        return bytes(found)


Takeover = Callable[["RawStream"], Awaitable[None]]


@dataclass(frozen=True)
class Document:
    """An answer. The parts of a body that is a generator are sent as they come, without a time limit.

    With `takeover` the answer has no body. The connection then carries raw bytes in both directions until `takeover`
    returns, or until the client is gone."""

    body: bytes | AsyncGenerator[bytes, None]
    content_type: str = "text/plain; version=0.0.4; charset=utf-8"  # Prometheus' text format; empty: no such header
    status: str = "200 OK"
    headers: Mapping[str, str] = field(default_factory=dict)
    takeover: Takeover | None = None


def plain(status: str, sentence: str, **headers: str) -> Document:
    """A short answer in plain text."""
    return Document(f"{sentence}\n".encode(), "text/plain; charset=utf-8", status, headers)


@dataclass(frozen=True)
class Limits:
    """What clients may use. Times are in seconds; None: no limit."""

    connections: int = 16
    head_bytes: int = 16 << 10  # of a request line and its headers
    patience: float = 5.0  # for a client to send the head of a request, and to take a short answer
    answer: float | None = 5.0  # until an answer begins; the request's body must arrive in this time too
    idle: float = 0.0  # until the next request on the same connection; 0: each answer closes it


DEFAULT = Limits()
