"""The HTTP server: kept connections, bodies that flow, streamed responses, and connections that carry raw bytes."""

import asyncio
import gc
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from swarm.http.messages import DEFAULT, MAX_BODY_BYTES, Document, Limits, MultiMap, RawStream, Request
from swarm.http.server import HttpServer

from tests.support.raw_http import ask

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: x\r\n"
KEPT = Limits(idle=5.0)


@asynccontextmanager
async def serving(answer: Callable[[Request], Awaitable[Document]], limits: Limits = DEFAULT) -> AsyncIterator[int]:
    """Yields the port."""
    server = HttpServer(answer, limits)
    await server.start("127.0.0.1", 0)
    try:
        async with asyncio.timeout(20):
            yield server.port
    finally:
        await server.stop()


async def echo(request: Request) -> Document:
    return Document(await request.content() + request.path.encode(), headers={"X-Asked-By": request.headers["host"]})


async def test_a_form_arrives_whole_and_a_huge_one_is_refused() -> None:
    async with serving(echo) as port:
        answer = await ask(port, b"POST /a%20b HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nq=web")
        assert answer.endswith(b"\r\n\r\nq=web/a b") and b"X-Asked-By: x\r\n" in answer
        huge = MAX_BODY_BYTES + 1
        answer = await ask(port, POST + b"Content-Length: %d\r\n\r\n" % huge + bytes(huge))
        assert answer.startswith(b"HTTP/1.1 413 ")


async def test_a_slow_answer_is_reported() -> None:
    async def answer(_: Request) -> Document:
        await asyncio.Event().wait()
        raise AssertionError("too late")

    async with serving(answer, Limits(response=0.01)) as port:
        assert (await ask(port, GET)).startswith(b"HTTP/1.1 504 ")


async def test_a_client_that_does_not_speak_http_gets_an_error() -> None:
    async with serving(echo) as port:
        assert (await ask(port, b"\x16\x03\x01 hello\r\n\r\n")).startswith(b"HTTP/1.1 400 ")
        assert (await ask(port, b"GET /" + b"x" * 20_000 + b" HTTP/1.1")).startswith(b"HTTP/1.1 431 ")


async def test_a_connection_carries_several_requests_even_if_they_come_at_once() -> None:
    async with serving(echo, KEPT) as port:
        last = b"GET /c HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        answers = await ask(port, POST + b"Content-Length: 2\r\n\r\nhi" + GET + last)
        bodies = [answer.partition(b"\r\n\r\n")[2] for answer in answers.split(b"HTTP/1.1 200 OK")[1:]]
        assert bodies == [b"hi/", b"/", b"/c"]


async def test_one_client_too_many_gets_an_error() -> None:
    async with serving(echo, Limits(connections=1, idle=5.0)) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(GET)
        await reader.readuntil(b"\r\n\r\n/")
        assert (await ask(port, GET)).startswith(b"HTTP/1.1 503 ")
        writer.close()


async def test_an_upload_flows_and_waits_for_the_go_ahead() -> None:
    async def count(request: Request) -> Document:
        return Document(str(sum([len(part) async for part in request.body])).encode())

    async with serving(count, KEPT) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(POST + b"Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n")
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        for _ in range(50):
            writer.write(b"10000\r\n" + bytes(0x10000) + b"\r\n")
            await writer.drain()
        writer.write(b"0\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n3276800")
        writer.close()


@pytest.mark.slow
async def test_a_refused_upload_is_not_sent() -> None:
    async def refuse(_: Request) -> Document:
        return Document(b"no", status="403 Forbidden")

    async with serving(refuse, Limits(client_timeout=3600.0, idle=3600.0)) as port:  # it must not wait for the body
        answer = await ask(port, POST + b"Content-Length: 9999999\r\nExpect: 100-continue\r\n\r\n")
        assert answer.startswith(b"HTTP/1.1 403 ") and answer.endswith(b"no")


@pytest.mark.parametrize(
    ("request_line", "expected"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close", b"4\r\nsaid\r\n0\r\n\r\n"),
        (b"GET / HTTP/1.0", b"said"),
        (b"HEAD / HTTP/1.1\r\nHost: x\r\nConnection: close", b""),
    ],
)
async def test_a_stream_is_written_as_the_client_reads_it(request_line: bytes, expected: bytes) -> None:
    async def said() -> AsyncGenerator[bytes]:
        yield b""
        yield b"said"

    async def answer(_: Request) -> Document:
        return Document(said())

    async with serving(answer, KEPT) as port:
        answered = await ask(port, request_line + b"\r\n\r\n")
        assert answered.partition(b"\r\n\r\n")[2] == expected


@pytest.mark.parametrize("pause", [0.001, 60.0])
async def test_an_endless_answer_ends_when_the_client_leaves(pause: float) -> None:
    ended = asyncio.Event()

    async def ticks() -> AsyncGenerator[bytes]:
        try:
            while True:
                yield b"tick\n"
                await asyncio.sleep(pause)
        finally:
            ended.set()

    async def answer(_: Request) -> Document:
        return Document(ticks())

    async with serving(answer) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(GET)
        await reader.readuntil(b"tick\n")
        writer.close()
        await ended.wait()


# ----------------------------------------------------------------------------------------------------------- raw streams


def upgraded(takeover: Callable[[RawStream], Awaitable[None]]) -> Callable[[Request], Awaitable[Document]]:
    async def answer(_: Request) -> Document:
        headers = {"Connection": "Upgrade", "Upgrade": "tcp"}
        return Document(b"", status="101 UPGRADED", headers=headers, takeover=takeover)

    return answer


async def test_a_connection_that_was_taken_over_outlives_its_clients_end_of_input() -> None:
    """Afterwards the loop does not know the connection any more, and Python freed what still wrote to it."""
    near, far = socket.socketpair()

    async def carry(stream: RawStream) -> None:
        source, _ = await asyncio.open_unix_connection(sock=near)
        while typed := await stream.read():
            await stream.write(typed)
        await stream.write(await source.read(100))

    async with serving(upgraded(carry)) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(POST + b"Upgrade: tcp\r\nConnection: Upgrade\r\n\r\ntyped ")
        writer.write_eof()
        await reader.readuntil(b"typed ")
        gc.collect()
        far.send(b"said later")
        assert await reader.read() == b"said later"
    far.close()


async def test_a_client_may_still_send_when_a_connection_that_was_taken_over_ends() -> None:
    """Such as `docker exec -i web head -1 < large.file`."""

    async def carry(stream: RawStream) -> None:
        await stream.write(b"enough")

    async with serving(upgraded(carry)) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(POST + b"\r\n")
        await reader.readuntil(b"enough")
        for _ in range(10):
            writer.write(b"more" * 100_000)
            await writer.drain()
        assert await reader.read() == b""
        writer.close()


async def test_output_does_not_arrive_together_with_the_head(tmp_path: Path) -> None:
    """docker-py would lose it."""

    async def carry(stream: RawStream) -> None:
        await stream.write(b"output")

    async with raw_client(tmp_path / "socket", upgraded(carry)) as client:
        await asyncio.sleep(0.02)
        loop = asyncio.get_running_loop()
        assert (await loop.sock_recv(client, 10_000)).endswith(b"\r\n\r\n")
        assert await loop.sock_recv(client, 10_000) == b"output"


async def test_an_abandoned_connection_ends_what_took_it_over(tmp_path: Path) -> None:
    ended = asyncio.Event()

    async def carry(_: RawStream) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with raw_client(tmp_path / "socket", upgraded(carry)) as client:
        await asyncio.get_running_loop().sock_recv(client, 10_000)
        client.close()
        await ended.wait()


@asynccontextmanager
async def raw_client(path: Path, answer: Callable[[Request], Awaitable[Document]]) -> AsyncIterator[socket.socket]:
    """A client that sent a request and has not read the answer."""
    server = HttpServer(answer)
    await server.start_unix(path)
    with socket.socket(socket.AF_UNIX) as client:
        client.setblocking(False)
        client.connect(str(path))
        client.sendall(POST + b"\r\n")
        async with asyncio.timeout(20):
            yield client
    await server.stop()


def test_the_first_of_repeated_names_counts() -> None:
    names = MultiMap([("names", "a"), ("names", "b"), ("x", "c")])
    assert (names["names"], names.every("names"), names.every("y")) == ("a", ["a", "b"], [])


async def test_a_url_with_very_many_parameters_is_refused() -> None:
    async with serving(echo, Limits(head_bytes=1 << 20)) as port:
        answer = await ask(port, b"GET /?" + b"a=1&" * 20_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n")
        assert answer.startswith(b"HTTP/1.1 414 ")
