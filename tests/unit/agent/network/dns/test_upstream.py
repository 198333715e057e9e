"""Real name servers on loopback: the next one is asked if one cannot answer."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest
from dnslib import RCODE, RR, DNSRecord

from agent.network.dns import upstream
from agent.network.dns.upstream import Forwarder

QUERY = bytes(DNSRecord.question("example.org").pack())


class Server(asyncio.DatagramProtocol):
    def __init__(self, rcode: int) -> None:
        self.rcode = rcode

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, address: object) -> None:
        reply = DNSRecord.parse(data).reply()
        reply.header.rcode = self.rcode
        if self.rcode == RCODE.NOERROR:
            reply.add_answer(*RR.fromZone("example.org 60 A 192.0.2.7"))
        self.transport.sendto(bytes(reply.pack()), address)


@contextlib.asynccontextmanager
async def servers(*rcodes: int) -> AsyncIterator[tuple[tuple[str, ...], int]]:
    loop, port, started = asyncio.get_running_loop(), 0, []
    addresses = tuple(f"127.0.0.{number + 2}" for number in range(len(rcodes)))
    try:
        for address, rcode in zip(addresses, rcodes, strict=True):
            transport, _ = await loop.create_datagram_endpoint(lambda rcode=rcode: Server(rcode), (address, port))
            started.append(transport)
            port = transport.get_extra_info("sockname")[1]
        yield addresses, port
    finally:
        for transport in started:
            transport.close()


@pytest.mark.parametrize(
    ("rcodes", "expected"),
    [
        ((RCODE.SERVFAIL, RCODE.NOERROR), RCODE.NOERROR),
        ((RCODE.REFUSED, RCODE.SERVFAIL, RCODE.NOERROR), RCODE.NOERROR),
        ((RCODE.NXDOMAIN, RCODE.NOERROR), RCODE.NXDOMAIN),  # this is an answer
        ((RCODE.REFUSED, RCODE.SERVFAIL), RCODE.REFUSED),  # if no server can answer, the first reason counts
    ],
)
async def test_the_next_server_is_asked_if_one_fails(rcodes: tuple[int, ...], expected: int, monkeypatch) -> None:
    async with servers(*rcodes) as (addresses, port):
        monkeypatch.setattr(upstream, "PORT", port)
        reply = await Forwarder(asyncio.create_task).forward(QUERY, addresses, stream=False)
    assert reply is not None and DNSRecord.parse(reply).header.rcode == expected


@pytest.mark.parametrize("answers", [True, False])
async def test_a_question_over_tcp_is_forwarded_over_tcp_or_else_over_udp(answers: bool, monkeypatch) -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            question = await reader.readexactly(2 + len(QUERY))
            writer.write(question if answers else question[:5])

    async with contextlib.AsyncExitStack() as stack:
        while True:  # the port of the UDP server may be taken for TCP
            addresses, port = await stack.enter_async_context(servers(RCODE.NXDOMAIN))
            with contextlib.suppress(OSError):
                await stack.enter_async_context(await asyncio.start_server(echo, addresses[0], port))
                break
        monkeypatch.setattr(upstream, "PORT", port)
        reply = await Forwarder(asyncio.create_task).forward(QUERY, addresses, stream=True)
    assert reply is not None and DNSRecord.parse(reply).header.rcode == (RCODE.NOERROR if answers else RCODE.NXDOMAIN)
