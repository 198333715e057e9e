"""One connection of an HTTP/1 client.

h11 reads and writes the protocol, and tracks its state. This module moves the bytes. Bodies are passed on as they
arrive, in both directions, and a side that reads slowly slows down the other.
"""

import asyncio
import fcntl
import logging
import select
import socket
import struct
import termios
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import cached_property
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl, unquote

import h11

from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import PIECE, Document, HttpError, Limits, MultiMap, RawStream, Request, plain, sent

log = logging.getLogger(__name__)

MAX_BUFFERED_BODY = 64 << 10  # bytes of a body that is read before the request is answered
MAX_SKIPPED = 1 << 20  # bytes of a body that the handler did not read; for longer ones, the connection is closed
MAX_PARAMETERS = 10_000  # of a query
HEAD_READ_DELAY = 1.0  # seconds for a client to read the head of a response whose end it could not find otherwise
HANG_UP_PERIOD = 1.0  # seconds between checks whether a client has disconnected


class Connection:
    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        handler: Callable[[Request], Awaitable[Document]],
        limits: Limits,
    ) -> None:
        self._reader, self._writer = reader, writer
        self._handle = handler
        self._limits = limits
        self._wire = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.head_bytes)
        self._received = asyncio.Event()  # the whole request
        self.is_idle = False  # nothing happens until the client sends another request

    async def serve(self) -> None:
        """Answers requests until a side closes the connection. Raises OSError or TimeoutError if the client is too slow
        or gone."""
        timeout = self._limits.client_timeout
        while True:
            try:
                async with asyncio.timeout(timeout):
                    head = await self._event()
                self.is_idle = False
                if not isinstance(head, h11.Request):
                    return  # the client closed the connection
                if head.target.count(b"&") > MAX_PARAMETERS:
                    raise h11.RemoteProtocolError(f"the URL has more than {MAX_PARAMETERS} parameters", 414)
            except h11.RemoteProtocolError as error:
                status = HTTPStatus(error.error_status_hint)
                await self.refuse(HttpError(f"{status.value} {status.phrase}", str(error)))
                return
            if not await self._serve(await self._request(head)):
                return
            timeout, self.is_idle = self._limits.idle, True
            self._wire.start_next_cycle()
            self._received.clear()

    async def refuse(self, error: HttpError) -> None:
        """Answers with an error, whatever the client asks for, and closes the connection."""
        await self._send(plain(error.status, str(error), Connection="close"), "GET")
        await self._closed()

    async def _serve(self, request: Request) -> bool:
        """Responds to one request, and returns whether another may follow."""
        document = await self._document(request)
        if document.takeover is not None:
            await self._hand_over(document, document.takeover)
            return False
        body_withheld = self._wire.they_are_waiting_for_100_continue  # h11 forgets this when we respond
        await self._send(document, request.method)
        with suppress(h11.RemoteProtocolError):
            if self._wire.their_state is h11.SEND_BODY and not body_withheld:
                await self._skip_body()
        if self._wire.our_state is h11.DONE and self._wire.their_state is h11.DONE:
            return True
        # With TLS, a client that has sent everything learns of the end only if we close first.
        if self._wire.their_state is not h11.DONE and (self._writer.can_write_eof() or not self._received.is_set()):
            await self._closed()
        return False

    # ------------------------------------------------------------------------------------------------------- requests

    async def _event(self) -> Any:
        """The next part of what the client sends. Raises RemoteProtocolError."""
        while (event := self._wire.next_event()) is h11.NEED_DATA:
            self._wire.receive_data(await self._reader.read(PIECE))
        return event

    async def _request(self, head: h11.Request) -> Request:
        path, _, query = head.target.decode("ascii").partition("?")
        headers = MultiMap((name.decode("ascii"), value.decode("latin-1")) for name, value in head.headers)
        body = await self._body_of(None if "transfer-encoding" in headers else int(headers.get("content-length", "0")))
        return Request(
            head.method.decode("ascii"), unquote(path), MultiMap(parse_qsl(query)), headers, body, uid=self._uid
        )

    async def _body_of(self, length: int | None) -> AsyncIterator[bytes]:
        """The request's body. A short one has arrived when this returns."""
        if length == 0:
            self._wire.next_event()  # the end of the message
            self._received.set()
            return sent()
        if length is None or length > MAX_BUFFERED_BODY:
            return self._body()
        async with asyncio.timeout(self._limits.client_timeout):
            return sent(b"".join([part async for part in self._body()]))

    @cached_property
    def _uid(self) -> int | None:
        connection = self._writer.get_extra_info("socket")
        if not hasattr(socket, "SO_PEERCRED") or connection is None or connection.family != socket.AF_UNIX:
            return None
        _pid, uid, _gid = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        return int(uid)

    async def _body(self) -> AsyncIterator[bytes]:
        """Yields the request's body in parts. Raises ConnectionError if the client stops in the middle."""
        if self._wire.they_are_waiting_for_100_continue:
            interim = h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue")
            self._writer.write(self._wire.send(interim) or b"")
        while not self._received.is_set():
            chunks = []  # all that have arrived, because each part costs its reader a call
            try:
                event = await self._event()
                while isinstance(event, h11.Data):
                    chunks.append(event.data)
                    event = self._wire.next_event()
            except h11.RemoteProtocolError as error:
                raise ConnectionError(f"the request was cut off: {error}") from error
            if event is not h11.NEED_DATA:
                self._received.set()
            if chunks:
                yield b"".join(chunks)

    async def _skip_body(self) -> None:
        """Reads the rest of a short body, so that the connection can be reused."""
        left = MAX_SKIPPED
        async with asyncio.timeout(self._limits.client_timeout):
            while left > 0 and isinstance(event := await self._event(), h11.Data):
                left -= len(event.data)

    # ------------------------------------------------------------------------------------------------------ responses

    async def _document(self, request: Request) -> Document:
        seconds = self._limits.response
        try:
            async with asyncio.timeout(seconds) as limit:
                return await self._handle(request)
        except HttpError as error:
            return plain(error.status, str(error))
        except TimeoutError:
            if limit.expired():
                return plain("504 Gateway Timeout", f"there was no answer within {seconds:.0f} s")
            raise

    async def _send(self, document: Document, method: str) -> None:
        body, status = document.body, int(document.status[:3])
        headers = {"Content-Type": document.content_type} if document.content_type else {}
        headers |= document.headers
        if not self._limits.idle:
            headers["Connection"] = "close"
        if isinstance(body, bytes) and status not in (204, 304):
            headers["Content-Length"] = str(len(body))
        lines = [*headers.items(), *(("Set-Cookie", cookie) for cookie in document.cookies)]
        head = h11.Response(status_code=status, reason=document.status[4:], headers=lines)
        start = self._wire.send(head) or b""
        if isinstance(body, bytes):
            content = self._wire.send(h11.Data(data=body)) or b"" if method != "HEAD" and body else b""
            self._writer.write(start + content + (self._wire.send(h11.EndOfMessage()) or b""))
            if self._writer.transport.get_write_buffer_size() or self._writer.is_closing():
                async with asyncio.timeout(self._limits.client_timeout):
                    await self._writer.drain()
            return
        self._writer.write(start)
        if method == "HEAD":
            await body.aclose()
        else:
            if self._wire.our_state is h11.SEND_BODY and self._wire.their_http_version == b"1.0":
                await self._head_taken()
            await self._while_connected(self._stream(body), self._left())
        if self._wire.our_state is h11.SEND_BODY:
            self._writer.write(self._wire.send(h11.EndOfMessage()) or b"")

    async def _stream(self, parts: AsyncGenerator[bytes]) -> None:
        async with aclosing(parts):
            connection = self._writer.get_extra_info("socket")
            if connection is not None and connection.family == socket.AF_UNIX:  # TCP enlarges its buffer by itself
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * PIECE)
            async for part in parts:
                self._writer.write(self._wire.send(h11.Data(data=part)) or b"")
                await self._writer.drain()

    async def _hand_over(self, document: Document, takeover: Callable[[RawStream], Awaitable[None]]) -> None:
        headers = {"Content-Type": document.content_type, **document.headers}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._writer.write(f"HTTP/1.1 {document.status}\r\n{lines}\r\n".encode("latin-1"))
        await self._head_taken()
        stream = RawStream(self._reader, self._writer, self._wire.trailing_data[0])
        await self._while_connected(takeover(stream), self._hung_up())
        stream.end()
        await self._closed()

    # --------------------------------------------------------------------------------------- what the client does meanwhile

    async def _while_connected(self, work: Awaitable[None], gone: Awaitable[None]) -> None:
        """Cancels `work` when `gone` returns. Without this, a response that has nothing to send would never end."""
        working, leaving = asyncio.ensure_future(work), asyncio.ensure_future(gone)
        try:
            await asyncio.wait((working, leaving), return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                raise ConnectionError("the client is gone")
            working.result()
        finally:
            await cancel_and_wait(working, leaving)

    async def _left(self) -> None:
        """Returns when the client closes the connection. Keeps the next request, which it may already send."""
        await self._received.wait()
        while len(self._wire.trailing_data[0]) <= self._limits.head_bytes:
            part = await self._reader.read(PIECE)
            self._wire.receive_data(part)
            if not part:
                return

    async def _hung_up(self) -> None:
        """Returns when the client has closed both directions. It may have ended only its own."""
        poll = select.poll()
        poll.register(self._writer.get_extra_info("socket").fileno(), 0)
        while not poll.poll(0):  # noqa: ASYNC110 – asyncio has no event for it
            await asyncio.sleep(HANG_UP_PERIOD)

    async def _head_taken(self) -> None:
        """Waits until the client has read what we sent, so that the body is not in the same piece. Some clients would lose
        it. This works with Unix sockets; others say only what is on its way."""
        pause = 0.0
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(HEAD_READ_DELAY):
                await self._writer.drain()
                descriptor = self._writer.get_extra_info("socket").fileno()
                while struct.unpack("i", fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)))[0]:
                    await asyncio.sleep(pause)
                    pause = min(0.02, 2 * pause + 0.0001)

    async def _closed(self) -> None:
        """Waits until the client closes the connection too. If we closed it while the client still sends, the client
        would report an error and could lose the response."""
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(self._limits.client_timeout):
                if self._writer.can_write_eof():
                    self._writer.write_eof()
                while await self._reader.read(PIECE):
                    pass
