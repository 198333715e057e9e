"""Reads the metrics that a container exports, for Prometheus.

The agent connects inside the container's network namespace, so Prometheus needs no network in common with it. It reaches
only the given port there, whatever the exporter responds. It does not parse the page, so types and help texts stay.
"""

import asyncio
import gzip
import io
import socket
import zlib
from collections.abc import AsyncIterator
from contextlib import suppress
from urllib.parse import quote, urljoin, urlsplit

from swarm.basics.errors import FailedPrecondition
from swarm.monitoring.scrapes import EXPORTER_TIMEOUT, MAX_COMPRESSED_MIB, MAX_PAGE_MIB
from swarm.network.listeners import ANY_ADDRESS, where_listening
from swarm.v1.monitoring_pb2 import ScrapeTaskResponse

from agent.containers.listeners import read_listeners
from agent.containers.url_checks import get_response, reason_of, socket_beside

MAX_REDIRECTS = 3  # many frameworks lead from /metrics to /metrics/
_REDIRECTS = (301, 302, 303, 307, 308)
_HEADERS = (
    ("User-Agent", "Prometheus (through swarmd)"),
    ("Accept", "text/plain;version=0.0.4,*/*;q=0.1"),
    ("Accept-Encoding", "identity"),
    ("X-Prometheus-Scrape-Timeout-Seconds", f"{EXPORTER_TIMEOUT:g}"),
)
_GZIP = 16 + zlib.MAX_WBITS
_HTTP_PORT = 80


async def scrape(pid: int, port: int, path: str) -> ScrapeTaskResponse:
    """The page in the network of the process, or why there is none."""
    try:
        async with asyncio.timeout(EXPORTER_TIMEOUT):
            return await _page(pid, await _address_of(pid, port), port, path)
    except TimeoutError:
        return ScrapeTaskResponse(problem=f"no complete response within {EXPORTER_TIMEOUT:g} s")
    except OSError as error:
        return ScrapeTaskResponse(problem=reason_of(error))
    except FailedPrecondition as error:
        return ScrapeTaskResponse(problem=str(error))


async def _address_of(pid: int, port: int) -> str:
    """The address at which the process serves this port.

    Exporters may listen on all addresses, on loopback, or on one address of the task. Raises FailedPrecondition."""
    listeners = await asyncio.to_thread(read_listeners, pid) or []
    address = next((each.address for each in listeners if each.port == port), None)
    if address is None:
        raise FailedPrecondition(f"the port is closed, and the task listens {where_listening(listeners)}")
    return "127.0.0.1" if address in ANY_ADDRESS else address


async def _page(pid: int, address: str, port: int, path: str) -> ScrapeTaskResponse:
    for _ in range(1 + MAX_REDIRECTS):
        path = quote(path, safe="/?&=%:,+;@")
        with await socket_beside(pid, socket.AF_INET6 if ":" in address else socket.AF_INET) as connection:
            connection.bind((address, 0))  # fails for an address of another host, on which a task may listen too
            await asyncio.get_running_loop().sock_connect(connection, (address, port))
            head, parts = await get_response(connection, path, [("Host", f"localhost:{port}"), *_HEADERS])
            headers = dict(head.headers)
            if head.status_code == 200:
                is_open_metrics = headers.get(b"content-type", b"").startswith(b"application/openmetrics-text")
                page = await _as_gzip(parts, headers.get(b"content-encoding", b"").lower())
                return ScrapeTaskResponse(page=page, is_open_metrics=is_open_metrics)
        if head.status_code not in _REDIRECTS:
            raise FailedPrecondition(f"HTTP status {head.status_code} for {path.partition('?')[0]}")
        path = _redirected(address, port, path, headers.get(b"location", b"").decode("latin-1"))
    raise FailedPrecondition(f"more than {MAX_REDIRECTS} redirects")


def _redirected(address: str, port: int, path: str, location: str) -> str:
    """The path to which a redirect leads. Raises FailedPrecondition if it is not on the same port."""
    with suppress(ValueError):
        url = urlsplit(urljoin(f"http://localhost:{port}{path}", location))
        if url.scheme == "http" and url.hostname in ("localhost", address) and (url.port or _HTTP_PORT) == port:
            return (url.path or "/") + (f"?{url.query}" if url.query else "")
    raise FailedPrecondition("a redirect to another host or port, or to HTTPS")


async def _as_gzip(parts: AsyncIterator[bytes], encoding: bytes) -> bytes:
    """The page, compressed once. Some exporters compress it unasked. Raises FailedPrecondition."""
    if encoding in (b"", b"identity"):
        return await _compressed(parts)
    if encoding not in (b"gzip", b"x-gzip"):
        raise FailedPrecondition("the page has a Content-Encoding other than gzip")
    page = bytearray()
    async for part in parts:
        page += part
        _check_sizes(0, len(page))
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(page)) as file:  # seeking decompresses, but keeps nothing
            _check_sizes(await asyncio.to_thread(file.seek, (MAX_PAGE_MIB << 20) + 1), len(page))
    except gzip.BadGzipFile, EOFError, zlib.error:
        raise FailedPrecondition("the page's Content-Encoding is gzip, but its data is not") from None
    return bytes(page)


async def _compressed(parts: AsyncIterator[bytes]) -> bytes:
    """Compresses a page as it arrives, so that only the compressed one is in memory.

    Raises FailedPrecondition if it is too large."""
    compressor, page, size = zlib.compressobj(1, wbits=_GZIP), bytearray(), 0
    async for part in parts:
        size += len(part)
        page += compressor.compress(part)
        _check_sizes(size, len(page))
    return bytes(page + compressor.flush())


def _check_sizes(plain: int, compressed: int) -> None:
    if plain > MAX_PAGE_MIB << 20 or compressed > MAX_COMPRESSED_MIB << 20:
        raise FailedPrecondition(f"the page has over {MAX_PAGE_MIB} MiB, or {MAX_COMPRESSED_MIB} MiB compressed")
