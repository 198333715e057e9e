"""HTTP, gRPC and TCP checks. The agent connects from inside the container's network namespace, so the image needs no tools.

A check always goes to the container's own loopback address. The host of its URL is only the Host header.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition
from swarm.specs.containers.health import CheckUrl, parse_check_url

from agent.containers.check_requests import MAX_RESPONSE, USER_AGENT
from agent.network.kernel.namespaces import NamespaceThreads
from agent.runtime.interface import ExecResult

if TYPE_CHECKING:
    import h11


async def check_url(pid: int, text: str) -> ExecResult:
    """Runs the check of a URL in the network of the process.

    The result is that of a command with the same job. The caller sets the timeout. Raises OSError."""
    url = parse_check_url(text, "the check")
    with await socket_beside(pid) as connection:
        try:
            await asyncio.get_running_loop().sock_connect(connection, ("127.0.0.1", url.port))
            passed, text = await _ask(connection, url)
        except OSError as error:
            passed, text = False, reason_of(error)
    return ExecResult(0 if passed else 1, f"port {url.port}: {text}".encode())


async def get_body(pid: int, port: int, target: str, limit: int) -> bytes:
    """The body of a response of any status, up to `limit` bytes. The caller sets the timeout. Raises FailedPrecondition."""
    body = bytearray()
    try:
        with await socket_beside(pid) as connection:
            await asyncio.get_running_loop().sock_connect(connection, ("127.0.0.1", port))
            _, parts = await get_response(connection, target, [("Host", "localhost")])
            async for part in parts:
                body += part
                if len(body) > limit:
                    raise FailedPrecondition(f"port {port}: the response has more than {limit} bytes")
    except OSError as error:
        raise FailedPrecondition(f"port {port}: {reason_of(error)}") from None
    return bytes(body)


async def get_response(
    connection: socket.socket, target: str, headers: Iterable[tuple[str, str]]
) -> tuple[h11.Response, AsyncIterator[bytes]]:
    """The head of the response, and the parts of its body. Both raise OSError, also if the response is no HTTP."""
    import h11

    loop, http = asyncio.get_running_loop(), h11.Connection(h11.CLIENT)

    async def next_event() -> object:
        try:
            while (event := http.next_event()) is h11.NEED_DATA:
                await asyncio.sleep(0)  # `sock_recv` lets nothing else run while a fast server has more to send
                http.receive_data(await loop.sock_recv(connection, MAX_RESPONSE))
        except h11.RemoteProtocolError:
            raise OSError("no complete HTTP response") from None
        return event

    async def parts() -> AsyncIterator[bytes]:
        while isinstance(event := await next_event(), h11.Data):
            yield event.data

    request = h11.Request(method="GET", target=target, headers=[*headers, ("Connection", "close")])
    await loop.sock_sendall(connection, http.send(request) or b"")
    while not isinstance(head := await next_event(), h11.Response):
        pass  # an interim response, such as 103
    return head, parts()


def reason_of(error: OSError) -> str:
    return os.strerror(error.errno).lower() if error.errno else str(error)


async def socket_beside(pid: int, family: socket.AddressFamily = socket.AF_INET) -> socket.socket:
    def create() -> socket.socket:
        with threads.inside(Path(f"/proc/{pid}/ns/net")):
            return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

    with closing(NamespaceThreads(1)) as threads:
        return await threads.run(create)


async def _ask(connection: socket.socket, url: CheckUrl) -> tuple[bool, str]:
    if url.scheme == "tcp":
        return True, "accepts connections"
    if url.scheme == "grpc":
        from agent.containers.grpc_health import check_health  # most hosts never need its libraries

        return await check_health(connection, url.host, url.grpc_service)
    statuses = [status async for status in get_status(connection, url.host, url.target)]
    status = statuses[0] if statuses else 0
    return 200 <= status < 400, f"HTTP status {status}" if status else "no HTTP response"


async def get_status(
    connection: socket.socket, host: str, target: str, headers: Iterable[tuple[str, str]] = ()
) -> AsyncIterator[int]:
    """Yields the status of the response, if there is one. Follows no redirect. Raises OSError.

    It then reads the body, because servers log an error if a client hangs up early."""
    import h11  # most nodes never need it

    loop, http = asyncio.get_running_loop(), h11.Connection(h11.CLIENT)
    headers = [("Host", host), ("User-Agent", USER_AGENT), ("Accept", "*/*"), ("Connection", "close"), *headers]
    await loop.sock_sendall(connection, http.send(h11.Request(method="GET", target=target, headers=headers)) or b"")
    received = 0
    with suppress(h11.RemoteProtocolError):
        while received < MAX_RESPONSE and not isinstance(event := http.next_event(), h11.EndOfMessage):
            if isinstance(event, h11.Response):
                yield event.status_code
            elif event is h11.NEED_DATA:
                data = await loop.sock_recv(connection, 4096)
                received += len(data)
                http.receive_data(data)
