"""HTTP, gRPC and TCP checks against a server of the test, on loopback."""

import asyncio
import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
import pytest

from agent.containers.url_checks import check_url
from tests.support.grpc_health import health_service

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


@contextmanager
def grpc_server(*services: grpc.GenericRpcHandler) -> Iterator[int]:
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, services)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield port
        finally:
            server.stop(0).wait()


async def grpc_check(port: int, path: str = "") -> tuple[int, str]:
    result = await check_url(os.getpid(), f"grpc://localhost:{port}{path}")
    return result.exit_code, result.output.decode().removeprefix(f"port {port}: ")


ANSWERS: dict[str, str | grpc.StatusCode | bytes] = {
    "": "SERVING",
    "shop.Orders": "NOT_SERVING",
    "é/ b": "SERVING",
    "x" * 4000: "SERVING",
    "starting": "UNKNOWN",
    "broken": grpc.StatusCode.INTERNAL,
    "garbled": b"\xff",
    "endless": b"\x08\x01" * 100_000,
}


@pytest.mark.parametrize(
    ("path", "code", "text"),
    [
        ("", 0, "gRPC health status SERVING"),
        ("/", 0, "gRPC health status SERVING"),
        ("/%C3%A9%2F%20b", 0, "gRPC health status SERVING"),
        pytest.param("/" + "x" * 4000, 0, "gRPC health status SERVING", id="long"),
        ("/shop.Orders", 1, "gRPC health status NOT_SERVING"),
        ("/starting", 1, "gRPC health status UNKNOWN"),
        ("/typo", 1, 'the health service has no status for "typo"'),
        ("/broken", 1, "gRPC error INTERNAL: 100% broken"),
        ("/garbled", 1, "the gRPC response has no health status"),
        ("/endless", 1, "no gRPC response; the check needs gRPC without TLS"),
    ],
)
async def test_a_grpc_check_passes_only_if_its_service_is_serving(path: str, code: int, text: str) -> None:
    with grpc_server(health_service(lambda name: ANSWERS.get(name, grpc.StatusCode.NOT_FOUND))) as port:
        assert await grpc_check(port, path) == (code, text)


async def test_a_grpc_check_names_the_service_that_the_server_lacks() -> None:
    with grpc_server() as port:
        code, text = await grpc_check(port)
    assert code == 1 and text.startswith("the server lacks the service grpc.health.v1.Health")


@pytest.mark.parametrize("response", [b"HTTP/1.1 200 OK\r\n\r\n", b""])
async def test_a_grpc_check_fails_on_another_protocol(response: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        writer.write_eof()
        await reader.read()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        code, text = await grpc_check(server.sockets[0].getsockname()[1])
    assert code == 1 and text.startswith("no gRPC response")
