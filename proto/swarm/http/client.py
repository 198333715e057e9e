"""The one HTTP client: registries, downloads, webhooks and Docker's socket. A thin layer on httpcore, the transport of httpx.

It sends exactly one request. It follows no redirect, reads no environment variable and decompresses nothing, so the caller
decides where credentials go. Its errors never quote the URL's path, a header or the response, which may hold secrets.

Import it late: httpcore takes about 5 MiB.

urllib3 blocks and has no Unix sockets. httpx adds only what we would turn off. aiohttp checks a proxy with the server's TLS
settings, which may accept any certificate. It also repeats a failed handshake at each address, and reports the last error.
"""

import asyncio
import os
import socket
import ssl
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterator,
    Mapping,
    Sequence,
)
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, zip_longest
from typing import Any
from urllib.parse import unquote, urlsplit

import httpcore

from swarm.basics.names import NEXT_ADDRESS_DELAY
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.tls import client_context
from swarm.text.host_names import in_ascii

# OpenSSL's error codes, in different versions, for a server that does not speak TLS
_PLAIN_TEXT = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
_UNKNOWN_CA = (18, 19, 20, 21)  # OpenSSL's codes for a certificate that no known CA has signed

# While DNS is down, lookups would occupy all of asyncio's default threads, which the daemons need for their files.
_dns_threads = ThreadPoolExecutor(4, "dns")


class HttpError(Exception):
    """The request got no usable response. The text is a short reason."""


class NotHttp(HttpError):
    """The server sent something else than a complete HTTP response."""


class NotTls(HttpError):
    """The server does not speak TLS."""


class BadCertificate(HttpError):
    """The server's certificate failed verification."""


class UnknownAuthority(BadCertificate):
    """No trusted CA has signed the server's certificate."""


class TooLarge(HttpError):
    """The body exceeds the caller's limit."""


@dataclass(frozen=True)
class Response:
    status: int
    headers: list[tuple[str, str]]  # with names in lower case
    body: bytes

    def all(self, header: str) -> list[str]:
        return [value for name, value in self.headers if name == header.lower()]

    def get(self, header: str) -> str:
        """The header's first value, or an empty string."""
        return next(iter(self.all(header)), "")


class Connections:
    """Keeps connections open for further requests with the same settings, until `aclose`."""

    def __init__(self) -> None:
        self._pools: dict[object, httpcore.AsyncConnectionPool] = {}

    async def pool(self, tls: ssl.SSLContext | None, proxy: str, uds: str | None) -> httpcore.AsyncConnectionPool:
        key = tls, proxy, uds
        if key not in self._pools:
            via = await _proxy(proxy) if proxy else None
            self._pools.setdefault(key, httpcore.AsyncConnectionPool(tls, via, uds=uds, network_backend=_Network()))
        return self._pools[key]

    async def aclose(self) -> None:
        for pool in self._pools.values():
            await pool.aclose()


async def fetch(
    method: str,
    url: str,
    headers: Mapping[str, str] | None = None,
    body: bytes | AsyncIterable[bytes] | None = None,
    *,
    max_body: int,
    receive: Callable[[Response, AsyncIterator[bytes]], Awaitable[None]] | None = None,
    idle_timeout: float | None = None,
    tls: ssl.SSLContext | None = None,
    tls_name: str = "",
    proxy: str = "",
    unix_socket: str | None = None,
    connections: Connections | None = None,
) -> Response:
    """Like `stream`, but reads the whole body. With a `max_body` of 0, it reads none.

    With `receive`, the body of a successful response goes there, whatever its size."""
    async with stream(
        method,
        url,
        headers,
        body,
        idle_timeout=idle_timeout,
        tls=tls,
        tls_name=tls_name,
        proxy=proxy,
        unix_socket=unix_socket,
        connections=connections,
    ) as (response, chunks):
        if receive is not None and 200 <= response.status < 300:
            await receive(response, chunks)
            return response
        return replace(response, body=await _read(chunks, max_body)) if max_body else response


@asynccontextmanager
async def stream(
    method: str,
    url: str,
    headers: Mapping[str, str] | None = None,
    body: bytes | AsyncIterable[bytes] | None = None,
    *,
    idle_timeout: float | None = None,
    tls: ssl.SSLContext | None = None,
    tls_name: str = "",
    proxy: str = "",
    unix_socket: str | None = None,
    connections: Connections | None = None,
) -> AsyncIterator[tuple[Response, AsyncIterator[bytes]]]:
    """Sends a request. Yields the response without a body, and the body in chunks. Raises HttpError.

    `idle_timeout` limits each connect, read and write; use `asyncio.timeout` for a total deadline. Without `tls`, the host's
    CAs are trusted. The URL `proxy` may hold a password. Without `connections`, the request gets one of its own.
    `tls_name` replaces the host of the URL in the handshake.
    """
    async with AsyncExitStack() as stack:
        with _http_errors():
            target, host = _parse(url)
            content = aiter(body) if isinstance(body, AsyncIterable) else body
            if tls is None and target.scheme == b"https":
                tls = await asyncio.to_thread(client_context)
            sent = {"Host": host, "User-Agent": "swarmctl", "Accept-Encoding": "identity", **(headers or {})}
            options = {"timeout": dict.fromkeys(("connect", "read", "write"), idle_timeout), "sni_hostname": tls_name}
            connections = connections or await stack.enter_async_context(aclosing(Connections()))
            pool = await connections.pool(tls, proxy, unix_socket)
            response = await stack.enter_async_context(
                pool.stream(method, target, headers=list(sent.items()), content=content, extensions=options)
            )
        received = [(name.decode().lower(), value.decode("latin-1")) for name, value in response.headers]
        yield Response(response.status, received, b""), await stack.enter_async_context(aclosing(_chunks(response)))


async def _chunks(response: httpcore.Response) -> AsyncGenerator[bytes]:
    with _http_errors():
        async for chunk in response.aiter_stream():
            yield chunk


@contextmanager
def _http_errors() -> Iterator[None]:
    try:
        yield
    except (httpcore.NetworkError, httpcore.ProxyError, OSError) as error:
        raise _network_error(error) from None
    except httpcore.TimeoutException:
        raise HttpError("timed out") from None
    except httpcore.RemoteProtocolError:
        raise NotHttp("it sent no valid HTTP response") from None
    except httpcore.LocalProtocolError, httpcore.UnsupportedProtocol, ValueError:
        raise HttpError("the URL or a header is invalid") from None


def _parse(url: str) -> tuple[httpcore.URL, str]:
    """The URL without credentials, and its Host header. Raises ValueError."""
    parts = urlsplit(url)
    if not parts.hostname:
        raise ValueError("no host")
    name = in_ascii(parts.hostname).encode("idna").decode()  # the codec checks the length of each part
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    host = (f"[{name}]" if ":" in name else name) + (f":{parts.port}" if parts.port else "")
    return httpcore.URL(scheme=parts.scheme, host=name, port=parts.port, target=target.encode("ascii")), host


async def _proxy(url: str) -> httpcore.Proxy:
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https"):
        raise HttpError("the proxy's URL must start with http:// or https://")
    auth = (unquote(parts.username).encode(), unquote(parts.password or "").encode()) if parts.username else None
    tls = await asyncio.to_thread(client_context) if parts.scheme == "https" else None
    return httpcore.Proxy(_parse(url)[0], auth, ssl_context=tls)


async def _read(chunks: AsyncIterator[bytes], limit: int) -> bytes:
    content = bytearray()
    async for chunk in chunks:
        content += chunk
        if len(content) > limit:
            raise TooLarge(f"its response has more than {limit >> 20} MiB")
    return bytes(content)


def _network_error(error: BaseException) -> HttpError:
    while cause := error.__cause__ or next((each for each in error.args if isinstance(each, BaseException)), None):
        error = cause  # httpcore and anyio wrap the errors of sockets
    if isinstance(error, ssl.SSLCertVerificationError):
        return (UnknownAuthority if error.verify_code in _UNKNOWN_CA else BadCertificate)(str(error))
    if isinstance(error, ssl.SSLError):
        return (NotTls if error.reason in _PLAIN_TEXT else HttpError)(str(error))
    if isinstance(error, OSError) and error.errno:
        return HttpError((os.strerror(error.errno) if error.errno > 0 else str(error.strerror)).lower())
    return HttpError(str(error) or "the connection was closed")


class _Network(httpcore.AnyIOBackend):
    """Resolves names on `_dns_threads`, and does not wait for a silent address before it tries the next."""

    async def connect_tcp(self, host: str, port: int, *arguments: Any, **options: Any) -> httpcore.AsyncNetworkStream:
        resolve = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
        addresses = [str(each[4][0]) for each in await asyncio.wrap_future(_dns_threads.submit(resolve))]
        connect = super().connect_tcp
        return await _first_connected(_alternating(addresses), lambda each: connect(each, port, *arguments, **options))


def _alternating(addresses: Sequence[str]) -> list[str]:
    """Orders the addresses so that IPv6 and IPv4 alternate, beginning with the first address."""
    preferred = [each for each in addresses if (":" in each) == (":" in addresses[0])]
    return list(filter(None, chain(*zip_longest(preferred, (each for each in addresses if each not in preferred)))))


async def _first_connected(
    addresses: list[str], connect: Callable[[str], Awaitable[httpcore.AsyncNetworkStream]]
) -> httpcore.AsyncNetworkStream:
    """Starts the next attempt when one fails or takes long. Raises the error of the one that fails last."""
    attempts: set[asyncio.Future[httpcore.AsyncNetworkStream]] = set()
    try:
        while True:
            if addresses:
                attempts.add(asyncio.ensure_future(connect(addresses.pop(0))))
            delay = NEXT_ADDRESS_DELAY if addresses else None
            ended, _ = await asyncio.wait(attempts, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
            for attempt in ended:
                attempts.remove(attempt)
                if attempt.exception() is None or not (addresses or attempts):
                    return attempt.result()
    finally:
        for spare in await cancel_and_wait(*attempts):
            if isinstance(spare, httpcore.AsyncNetworkStream):
                await spare.aclose()
