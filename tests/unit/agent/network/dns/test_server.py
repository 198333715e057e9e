"""The resolver over real sockets: its limits, its deadlines, and clients and servers that misbehave."""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from dnslib import QTYPE, RCODE, RR, DNSRecord

from agent.network.dns import server as module
from agent.network.dns import upstream as resolver_upstream
from agent.network.dns.protocol import encoded
from tests.support.agents.running_resolver import TEST_TIMEOUT, LocalContainer, LocalResolver

NAMES = {name: ["10.0.16.2"] for name in ("web", "tasks.web", "corp.test")}
NETWORK = {"name": "backend", "subnet": "10.0.16.0/20", "names": NAMES, "reverse": {}}
LARGE = {**NETWORK, "large": {"web": ["n/s"]}, "sampled": ["n/s"]}
TCP = socket.SOCK_STREAM


@pytest.fixture
def limits() -> dict[str, Any]:
    """The limits that a test changes."""
    return {}


@pytest.fixture
def resolver(tmp_path: Path, limits: dict[str, Any]) -> Iterator[LocalResolver]:
    chosen = module.Limits(**{"upstream_timeout": TEST_TIMEOUT, **limits})
    with contextlib.closing(LocalResolver(tmp_path, chosen)) as made:
        made.update({"networks": {"n": NETWORK}})
        yield made


@pytest.fixture
def upstream(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[socket.socket]:
    """The UDP socket of the host's name server. The resolver waits for it as long as the test takes."""
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(TEST_TIMEOUT)
        monkeypatch.setattr(resolver_upstream, "PORT", server.getsockname()[1])
        yield server


def question(name: str, kind: str = "A") -> bytes:
    return bytes(DNSRecord.question(name, kind).pack())


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(2, "big") + message


def received(client: socket.socket) -> DNSRecord:
    if client.type != TCP:
        return DNSRecord.parse(client.recv(4096))
    with client.makefile("rb", buffering=0) as stream:
        return DNSRecord.parse(stream.read(int.from_bytes(stream.read(2), "big")))


def addresses(client: socket.socket) -> set[str]:
    return {str(record.rdata) for record in received(client).rr}


def answer_one(server: socket.socket) -> None:
    query, sender = server.recvfrom(4096)
    server.sendto(bytes([query[0] ^ 1]) + query[1:], sender)  # the answer to another question
    server.sendto(DNSRecord.parse(query).reply().pack(), sender)


def answer_with(server: socket.socket, name: str, zone: str = "", code: int = RCODE.NOERROR) -> None:
    """Expects a question for `name`, and answers with the records of `zone`."""
    query, sender = server.recvfrom(4096)
    reply = DNSRecord.parse(query).reply()
    assert reply.q.qname == name
    reply.header.rcode = code
    reply.add_answer(*RR.fromZone(zone))
    server.sendto(reply.pack(), sender)


def test_an_alias_hides_only_the_records_that_lead_to_a_host(resolver: LocalResolver, upstream: socket.socket) -> None:
    container = LocalContainer(resolver, outside=True)
    with resolver.running(), container.client() as client:
        own = [("corp.test", kind) for kind in ("AAAA", "MX", "CNAME", "HTTPS")]
        for name, kind in (*own, ("web", "TXT"), ("tasks.web", "SRV"), ("web.backend", "SOA")):
            client.send(question(name, kind))
            reply = received(client)
            assert (reply.header.rcode, reply.rr) == (RCODE.NOERROR, [])
        client.send(question("corp.test", "TXT"))
        answer_with(upstream, "corp.test", 'corp.test 5 TXT "v=spf1"')
        assert addresses(client) == {'"v=spf1"'}
        client.send(question("corp.test", "SOA"))
        answer_with(upstream, "corp.test", code=RCODE.NXDOMAIN)
        assert received(client).header.rcode == RCODE.NOERROR, "the name exists here"


def test_short_names_are_searched_for_clients_that_do_not(resolver: LocalResolver, upstream: socket.socket) -> None:
    container = LocalContainer(resolver, outside=True, search=["x" * 64, "a.test", "b.test."])
    with resolver.running(), container.client() as client:
        client.send(question("web"))
        assert addresses(client) == {"10.0.16.2"}, "services come first, and no server hears of them"
        client.send(question("files"))
        answer_with(upstream, "files", code=RCODE.SERVFAIL)
        answer_with(upstream, "files.a.test", code=RCODE.NXDOMAIN)
        answer_with(upstream, "files.b.test", "files.b.test 5 A 192.0.2.7")
        reply = received(client)
        assert reply.q.qname == "files"
        assert [(QTYPE[one.rtype], str(one.rdata)) for one in reply.rr] == [
            ("CNAME", "files.b.test."),
            ("A", "192.0.2.7"),
        ]
        client.send(question("web.a.test"))
        answer_with(upstream, "web.a.test", code=RCODE.NXDOMAIN)
        assert received(client).header.rcode == RCODE.NXDOMAIN, "a whole name is neither searched nor hidden"
        client.send(question("nobody", "AAAA"))
        for name in ("nobody", "nobody.a.test", "nobody.b.test"):
            answer_with(upstream, name, code=RCODE.NXDOMAIN)
        assert received(client).header.rcode == RCODE.NXDOMAIN


def test_questions_over_tcp_may_come_in_pieces_and_together(resolver: LocalResolver) -> None:
    container, data = LocalContainer(resolver), framed(question("web"))
    with resolver.running(), container.client(TCP) as slow, container.client(TCP) as quick:
        slow.sendall(data[:1])
        quick.sendall(data * 2)
        assert addresses(quick) == addresses(quick) == {"10.0.16.2"}
        slow.sendall(data[1:])
        assert addresses(slow) == {"10.0.16.2"}
        slow.sendall(framed(b"no question"))
        assert slow.recv(1) == b""


@pytest.mark.parametrize("limits", [{"idle_timeout": 0.01}])
def test_an_idle_client_is_disconnected(resolver: LocalResolver) -> None:
    container = LocalContainer(resolver)
    with resolver.running(), container.client(TCP) as client:
        assert client.recv(1) == b""


@pytest.mark.parametrize("limits", [{"container_streams": 1, "idle_timeout": 2 * TEST_TIMEOUT}])
def test_a_container_has_a_limited_number_of_connections(resolver: LocalResolver) -> None:
    container = LocalContainer(resolver)
    with resolver.running(), container.client(TCP) as first, container.client(TCP) as second:
        assert second.recv(1) == b""
        first.shutdown(socket.SHUT_WR)
        assert first.recv(1) == b""
        with container.client(TCP) as third:
            third.sendall(framed(question("web")))
            assert addresses(third) == {"10.0.16.2"}


@pytest.mark.parametrize("limits", [{"outstanding": 1}, {"container_outstanding": 1}])
def test_questions_beyond_the_limit_fail_and_own_names_still_resolve(
    resolver: LocalResolver, upstream: socket.socket
) -> None:
    container = LocalContainer(resolver, outside=True)
    with resolver.running(), container.client() as client:
        for _ in range(2):  # an answer makes room again
            for name in ("first.example", "second.example", "web"):
                client.send(question(name))
            assert received(client).header.rcode == RCODE.SERVFAIL
            assert addresses(client) == {"10.0.16.2"}
            answer_one(upstream)
            reply = received(client)
            assert (str(reply.q.qname), reply.header.rcode) == ("first.example.", RCODE.NOERROR)


@pytest.mark.parametrize("limits", [{"upstream_timeout": 0.01}])
def test_a_silent_server_gives_a_failure(resolver: LocalResolver, upstream: socket.socket) -> None:
    container = LocalContainer(resolver, outside=True)
    with resolver.running(), container.client() as client:
        client.send(question("example.org"))
        assert received(client).header.rcode == RCODE.SERVFAIL


def test_an_answer_for_a_container_that_is_gone_is_dropped(
    resolver: LocalResolver, upstream: socket.socket, caplog: pytest.LogCaptureFixture
) -> None:
    gone, other = (LocalContainer(resolver, outside=True) for _ in range(2))

    with (
        resolver.connect(resolver.converse) as agent,
        resolver.running(),
        gone.client() as client,
        other.client() as later,
    ):
        client.send(question("example.org"))
        upstream.recv(1, socket.MSG_PEEK)
        agent.sendall(encoded({"op": "update", "containers": {gone.id: None}}))
        assert b'"ok": true' in agent.recv(4096)
        answer_one(upstream)
        later.send(question("example.org"))
        answer_one(upstream)
        assert received(later).header.rcode == RCODE.NOERROR
    assert caplog.text == ""


@pytest.mark.parametrize(
    ("whole", "limits"),
    [
        (whole, {"demand_period": TEST_TIMEOUT, "demand_timeout": TEST_TIMEOUT if whole else 0.01})
        for whole in (True, False)
    ],
)
def test_a_question_about_a_large_service_waits_for_its_tasks_but_not_for_ever(
    whole: bool, resolver: LocalResolver
) -> None:
    resolver.update({"networks": {"n": LARGE}})
    container = LocalContainer(resolver)
    with resolver.connect(resolver.converse) as agent, resolver.running(), container.client() as client:
        agent.sendall(encoded({"op": "asked"}))
        client.send(question("web"))
        assert b'"services": ["n/s"]' in agent.recv(4096)
        if whole:
            network = {**LARGE, "sampled": [], "names": {"web": ["10.0.16.2", "10.0.16.3"]}}
            agent.sendall(encoded({"op": "update", "networks": {"n": network}}))
        assert len(addresses(client)) == (2 if whole else 1)


def test_a_question_that_crashes_does_not_end_the_listener(
    resolver: LocalResolver, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def answer(container: object, query: bytes, **_: object) -> bytes:
        return b"%d" % (1 // int(query))

    monkeypatch.setattr(resolver, "answer", answer)
    container = LocalContainer(resolver)
    with resolver.running(), container.client() as client:
        client.send(b"0")
        client.send(b"1")
        assert client.recv(1) == b"1"
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("limits", [{"accept_delay": 0.01}])
def test_a_client_waits_while_the_resolver_lacks_descriptors(resolver: LocalResolver) -> None:
    errors = [OSError(errno.EMFILE, "Too many open files")]

    class Listener(socket.socket):
        def accept(self) -> Any:
            if errors:
                raise errors.pop()
            return super().accept()

    listener, long = Listener(), bytes(8 << 20)  # more than the socket's buffer holds
    listener.bind(("127.0.0.1", 0))
    listener.listen()

    async def send(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(long)
        await writer.drain()

    resolver.serve(listener, send)
    with resolver.running(), socket.create_connection(listener.getsockname(), TEST_TIMEOUT) as client:
        with client.makefile("rb") as stream:
            assert stream.read() == long
        assert not errors


async def test_wrong_answers_without_a_pause_do_not_outlast_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    class Flooded(socket.socket):
        def recv(self, *_: int) -> bytes:
            return b"\xff\xff"

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        monkeypatch.setattr(resolver_upstream, "PORT", server.getsockname()[1])
        forwarder = resolver_upstream.Forwarder(asyncio.create_task, timeout=0.01)
        reply = await forwarder.forward(bytes(12), ("127.0.0.1",), stream=False, opener=lambda _: Flooded)
    assert reply is None
