"""The requests of route checks, against an HAProxy that plays the task in both protocols."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.v1.types_pb2 import Listener, RouteCheck

from agent.tasks.route_checks import address_inside_task, send_route_check
from tests.support.https.haproxy_task import haproxy_task

LONG = "/" + "a" * 300
TASK = f"""
global
  maxconn 50
frontend task
  mode http
  bind fd@0
  http-request return status 421 unless {{ req.hdr(host) shop.test }} {{ req.hdr(x-forwarded-proto) https }}
  http-request return status 404 if {{ path / }} {{ req.hdr(x-forwarded-prefix) /api }}
  http-request return status 503 if {{ path /api }}
  http-request return status 500 if {{ path {LONG} }}
  http-request return status 200 if {{ path / }}
"""


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    with haproxy_task(tmp_path, TASK) as port:
        yield port


@pytest.mark.parametrize("h2c", [False, True])
async def test_a_task_is_asked_as_a_proxy_would(port: int, h2c: bool) -> None:
    for path, strips, status in (("", False, 200), ("/api", False, 503), ("/api", True, 404), (LONG, False, 500)):
        check = RouteCheck(host="shop.test", path=path, strip_path=strips, h2c=h2c)
        assert await send_route_check("127.0.0.1", port, check, 30) == status


@pytest.mark.parametrize("h2c", [False, True])
async def test_a_task_that_is_silent_has_no_status(h2c: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert await send_route_check(*listener.getsockname(), RouteCheck(host="shop.test", h2c=h2c), 0.05) == 0


@pytest.mark.parametrize("answer", [b"HTTP/1.1 400 Bad Request\r\n\r\n", bytes.fromhex("000001010400000001ff")])
async def test_an_answer_that_is_not_http2_has_no_status(answer: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(4096)
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        assert await send_route_check(*server.sockets[0].getsockname(), RouteCheck(host="shop.test", h2c=True), 30) == 0


@pytest.mark.parametrize(("bound", "asked"), [("::", "127.0.0.1"), ("10.0.1.5", "10.0.1.5"), ("127.0.0.1", "")])
def test_a_rehearsal_asks_a_task_only_where_others_reach_it(bound: str, asked: str) -> None:
    assert address_inside_task([Listener(address=bound, port=80), Listener(address="0.0.0.0", port=81)], 80) == asked
