"""HTTP and TCP checks against a server of the test, on loopback."""

import asyncio
import os
import socket

import pytest

from agent.containers.url_checks import check_url

pytestmark = pytest.mark.root


@pytest.mark.parametrize(
    ("response", "code", "text"),
    [
        (b"HTTP/1.1 204 No Content\r\n\r\n", 0, "HTTP status 204"),
        (b"HTTP/1.1 103 Early\r\n\r\nHTTP/1.0 302 Found\r\nLocation: /login\r\n\r\n", 0, "HTTP status 302"),
        (b"HTTP/1.0 200 OK\r\n\r\n" + b"x" * 100_000, 0, "HTTP status 200"),
        (b"HTTP/1.0 400 Bad\r\n\r\nwhy", 1, "HTTP status 400"),
        (b"-ERR unknown command\r\n", 1, "no HTTP response"),
        (b"", 1, "no HTTP response"),
    ],
    ids=["empty", "redirect", "long", "error", "another protocol", "silence"],
)
async def test_the_status_decides(response: bytes, code: int, text: str) -> None:
    requests = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        result = await check_url(os.getpid(), f"http://shop.localhost:{port}/up?deep=1")
    assert (result.exit_code, result.output.decode()) == (code, f"port {port}: {text}")
    assert requests[0].startswith(b"GET /up?deep=1 HTTP/1.1\r\nHost: shop.localhost:")


async def test_a_tcp_check_passes_once_the_port_listens() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        url = f"tcp://localhost:{server.getsockname()[1]}"
        assert (await check_url(os.getpid(), url)).output.endswith(b"connection refused")
        server.listen()
        assert (await check_url(os.getpid(), url)).exit_code == 0
