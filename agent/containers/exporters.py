"""Reads the metrics that a container exports, for Prometheus.

The agent connects inside the container's network namespace, so Prometheus needs no network in common with it. It reaches
only the given port there, whatever the exporter responds. It does not parse the page, so types and help texts stay.
"""

import asyncio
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
    host = f"localhost:{port}"
    for _ in range(1 + MAX_REDIRECTS):
        path = quote(path, safe="/?&=%:,+;@")
        with await socket_beside(pid, socket.AF_INET6 if ":" in address else socket.AF_INET) as connection:
            connection.bind((address, 0))  # fails for an address of another host, on which a task may listen too
            await asyncio.get_running_loop().sock_connect(connection, (address, port))
            head, parts = await get_response(connection, path, [("Host", host), *_HEADERS])
            headers = dict(head.headers)
            if head.status_code == 200:
                is_open_metrics = headers.get(b"content-type", b"").startswith(b"application/openmetrics-text")
                return ScrapeTaskResponse(page=await _compressed(parts), is_open_metrics=is_open_metrics)
        if head.status_code not in _REDIRECTS:
            raise FailedPrecondition(f"HTTP status {head.status_code} for {path.partition('?')[0]}")
        path = _redirected(host, path, headers.get(b"location", b"").decode("latin-1"))
    raise FailedPrecondition(f"more than {MAX_REDIRECTS} redirects")


def _redirected(host: str, path: str, location: str) -> str:
    """The path to which a redirect leads. Raises FailedPrecondition if it is not on the same port."""
    with suppress(ValueError):
        url = urlsplit(urljoin(f"http://{host}{path}", location))
        if (url.scheme, url.netloc) == ("http", host):
            return (url.path or "/") + (f"?{url.query}" if url.query else "")
    raise FailedPrecondition("a redirect to another host or port, or to HTTPS")


async def _compressed(parts: AsyncIterator[bytes]) -> bytes:
    """Compresses a page as it arrives, so that only the compressed one is in memory.

    Raises FailedPrecondition if it is too large."""
    compressor, page, size = zlib.compressobj(1, wbits=_GZIP), bytearray(), 0
    async for part in parts:
        size += len(part)
        page += compressor.compress(part)
        if size > MAX_PAGE_MIB << 20 or len(page) > MAX_COMPRESSED_MIB << 20:
            raise FailedPrecondition(f"the page has over {MAX_PAGE_MIB} MiB, or {MAX_COMPRESSED_MIB} MiB compressed")
    return bytes(page + compressor.flush())
