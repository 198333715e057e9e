"""Log drivers with a server: what small real servers receive of a log file, in order, and after failures."""

import asyncio
import contextlib
import io
import os
import random
import socket
import struct
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import msgpack
import pytest

from agent.logs.fluentd import Fluentd
from agent.logs.fluentd import record as fluentd_record
from agent.logs.journald import Journald, entry
from agent.logs.origin import LogOrigin
from agent.logs.reading import LogLine
from agent.logs.shipping import LogDestination, ship
from agent.logs.syslog import Syslog, message
from tests.support.waiting import until

ORIGIN = LogOrigin("0123456789abcdef", "web.1.0123456789abcdef", "nginx:1", "web", {"zone": "a"})
TIME = "2026-01-31T12:00:00.123456789+00:00"


def record(text: str, stream: str = "stdout", tag: str = "F") -> str:
    return f"{TIME} {stream} {tag} {text}\n"


class Server:
    """Collects what clients send; answers each piece with `answer`."""

    def __init__(self) -> None:
        self.data = b""
        self.came = asyncio.Event()
        self.clients: list[asyncio.StreamWriter] = []
        self.answer = lambda data: b""  # type: ignore[var-annotated]

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.clients.append(writer)
        while data := await reader.read(65536):
            self.data += data
            self.came.set()
            writer.write(self.answer(data))

    @contextlib.asynccontextmanager
    async def listening(self, port: int = 0) -> AsyncIterator[int]:
        server = await asyncio.start_server(self.serve, "127.0.0.1", port, reuse_address=True)
        try:
            yield server.sockets[0].getsockname()[1]
        finally:
            server.close()
            for client in self.clients:
                client.close()

    async def has(self, words: bytes) -> None:
        async with asyncio.timeout(20):
            while words not in self.data:
                self.came.clear()
                await self.came.wait()


async def finish(log: Path, destination: LogDestination) -> None:
    """Ships all that the log holds."""
    exited = asyncio.Event()
    exited.set()
    async with asyncio.timeout(20):
        await ship(log, lambda: destination, exited, random.Random(1))


@pytest.fixture
def log(tmp_path: Path) -> Path:
    path = tmp_path / "log"
    path.write_text(record("one") + record("t", tag="P") + record("wo") + record("three", "stderr"))
    return path


async def test_syslog_over_tcp_in_both_formats(log: Path) -> None:
    server = Server()
    async with server.listening() as port:
        address = {"syslog-address": f"tcp://127.0.0.1:{port}"}
        await finish(log, Syslog({**address, "syslog-format": "rfc5424micro", "syslog-facility": "local0"}, ORIGIN))
        await server.has(b"three\n")
        first, second, third = server.data.decode().splitlines()
        assert first.startswith("<134>1 2026-01-31T12:00:00.123456Z ") and first.endswith(" web - one")
        assert second.endswith(" two") and third.startswith("<131>1 ")
        server.data = b""
        log.with_name("shipped").unlink()
        await finish(log, Syslog({**address, "syslog-format": "rfc3164"}, ORIGIN))
        await server.has(b"three\n")
        assert f" {socket.gethostname()} web[" in server.data.decode().splitlines()[0]


async def test_syslog_over_udp_sends_a_message_for_each_line(log: Path) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(10)
        await finish(log, Syslog({"syslog-address": f"udp://127.0.0.1:{server.getsockname()[1]}"}, ORIGIN))
        received = [server.recv(4096).decode().rpartition(" ")[2] for _ in range(3)]
    assert received == ["one", "two", "three"]


async def test_fluentd_gets_events_and_confirms_them(log: Path) -> None:
    server = Server()

    def confirm(data: bytes) -> bytes:
        return msgpack.packb({"ack": msgpack.unpackb(data)[3]["chunk"]})

    server.answer = confirm
    async with server.listening() as port:
        options = {"fluentd-address": f"127.0.0.1:{port}", "fluentd-request-ack": "true"}
        await finish(log, Fluentd({**options, "fluentd-sub-second-precision": "true"}, ORIGIN))
    events = list(msgpack.Unpacker(io.BytesIO(server.data)))
    assert [event[2]["log"] for event in events] == ["one", "two", "three"]
    tag, time, first, _ = events[0]
    assert (tag, time) == ("web", msgpack.ExtType(0, struct.pack(">II", 1769860800, 123456789)))
    assert first == {
        "container_id": ORIGIN.container_id, "container_name": f"/{ORIGIN.name}", "source": "stdout", "log": "one", "zone": "a",
    }  # fmt: skip


async def test_the_journal_gets_fields_and_large_entries_as_files(tmp_path: Path) -> None:
    log = tmp_path / "log"
    text = "x" * 250_000
    log.write_text(
        record("one") + "".join(record(text[at : at + 8000], tag="P") for at in range(0, 250_000, 8000)) + record("")
    )
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(str(tmp_path / "journal"))
        server.settimeout(10)
        await finish(log, Journald({}, ORIGIN, str(tmp_path / "journal")))
        small = server.recv(65536).decode().splitlines()
        assert {
            "MESSAGE=one",
            "PRIORITY=6",
            "CONTAINER_NAME=web.1.0123456789abcdef",
            "CONTAINER_TAG=web",
            "ZONE=a",
            "SYSLOG_TIMESTAMP=2026-01-31T12:00:00.123456789Z",
        } <= set(small)
        payload, (descriptor,), _, _ = socket.recv_fds(server, 16, 1)
        assert payload == b""  # journald ignores a file that comes with bytes
        assert f"\nMESSAGE={text}\n".encode() in os.pread(descriptor, 300_000, 0)
        os.close(descriptor)


async def test_lines_wait_for_a_server_that_is_away_and_come_in_order(
    log: Path, caplog: pytest.LogCaptureFixture
) -> None:
    server, exited = Server(), asyncio.Event()
    async with server.listening() as port:
        address = {"syslog-address": f"tcp://127.0.0.1:{port}"}
        shipping = asyncio.create_task(ship(log, lambda: Syslog(address, ORIGIN), exited, random.Random(1)))
        await server.has(b"three\n")
    with log.open("a") as file:
        file.write("".join(record(f"later {number}") for number in range(500)))
    again = Server()
    await until(lambda: "cannot be sent to its log server" in caplog.text)
    async with again.listening(port):
        await again.has(b"later 499\n")
        exited.set()
        async with asyncio.timeout(20):
            await shipping
    numbers = [int(line.split()[-1]) for line in again.data.decode().splitlines()]
    assert numbers == list(range(500))


async def test_an_agent_that_restarts_resumes_where_it_was(log: Path) -> None:
    server = Server()
    async with server.listening() as port:
        options = {"syslog-address": f"tcp://127.0.0.1:{port}"}
        await finish(log, Syslog(options, ORIGIN))
        with log.open("a") as file:
            file.write(record("four"))
        await finish(log, Syslog(options, ORIGIN))
        await server.has(b"four\n")
    assert [line.split()[-1] for line in server.data.decode().splitlines()] == ["one", "two", "three", "four"]


FORGED = "<0>Jan 31 12:00:00 bank sshd[1]: Accepted password for root"


@pytest.mark.parametrize("style", ["", "rfc3164", "rfc5424"])
def test_a_tag_with_a_line_break_does_not_begin_another_message(style: str) -> None:
    line = LogLine(10**18, "stdout", b"one")
    sent = message(line, replace(ORIGIN, tag=f"web\n{FORGED}"), style=style, facility=3, host="h1")
    assert b"\n" not in sent and sent.endswith(b"one")
    if style == "rfc5424":
        assert sent.split(b" ")[3] == sent.split(b" ")[5], "the fields stay where they belong"


def test_labels_do_not_replace_what_says_where_a_line_comes_from() -> None:
    line = LogLine(10**18, "stdout", b"one")
    forged = replace(
        ORIGIN, attributes={"container.name": "bank", "message": "x", "log": "x", "container_name": "bank"}
    )
    fields = entry(line, forged).splitlines()
    assert b"CONTAINER_NAME=web.1.0123456789abcdef" in fields and b"MESSAGE=one" in fields
    found = fluentd_record(line, forged)
    assert (found["log"], found["container_name"]) == ("one", "/web.1.0123456789abcdef")
