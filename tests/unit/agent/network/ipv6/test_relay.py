"""The relay's limits, on loopback sockets."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import pytest

from agent.network.ipv6 import datagrams
from agent.network.ipv6.datagrams import Datagrams
from agent.network.ipv6.listeners import PortListener
from agent.network.ipv6.relay import _bind
from agent.network.ipv6.streams import RelayedStreams
from tests.support.rights import has_ipv6_loopback
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(not has_ipv6_loopback(), reason="this host has no address ::1")


@contextlib.asynccontextmanager
async def relayed(relay: RelayedStreams | Datagrams, server: socket.socket) -> AsyncIterator[tuple[str, int]]:
    """Yields the address that leads to the server."""
    server.setblocking(False)
    server.bind(("127.0.0.1", 0))
    with _bind(PortListener("tcp" if isinstance(relay, RelayedStreams) else "udp", 0, "::1")) as listening:
        task = asyncio.create_task(relay.serve(listening, server.getsockname()))
        try:
            async with asyncio.timeout(60):
                yield listening.getsockname()[:2]
        finally:
            task.cancel()
            await asyncio.wait([task])


async def assert_reset(address: tuple[str, int]) -> None:
    with socket.socket(socket.AF_INET6) as client, pytest.raises(ConnectionResetError):
        client.setblocking(False)
        await asyncio.get_running_loop().sock_connect(client, address)
        await asyncio.get_running_loop().sock_recv(client, 1)


async def test_connections_are_reset_without_a_server_and_above_the_limit() -> None:
    streams, loop = RelayedStreams(limit=1), asyncio.get_running_loop()
    with socket.socket() as server:
        async with relayed(streams, server) as address:
            await assert_reset(address)
            await until(lambda: not streams.connections)
            server.listen()
            reader, writer = await asyncio.open_connection(*address)
            with (await loop.sock_accept(server))[0] as accepted, contextlib.closing(writer):
                await assert_reset(address)
                accepted.shutdown(socket.SHUT_WR)
                assert await reader.read() == b""
                writer.write(b"the other direction is still open")
                assert await loop.sock_recv(accepted, 9) == b"the other"
            await until(lambda: not streams.connections)


async def test_a_flow_keeps_its_socket_until_it_is_idle_or_the_oldest_of_too_many() -> None:
    flows, loop = Datagrams(limit=2), asyncio.get_running_loop()
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        clients = [stack.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)) for _ in range(3)]
        async with relayed(flows, server) as address:

            async def source_of(client: socket.socket) -> object:
                client.setblocking(False)
                client.sendto(b"", address)
                _, source = await loop.sock_recvfrom(server, 1)
                server.sendto(b"reply", source)
                assert await loop.sock_recv(client, 9) == b"reply"
                return source

            first, second, third = clients
            source = await source_of(first)
            assert await source_of(second) != source == await source_of(first)
            await source_of(third)
            assert [key.client[1] for key in flows._flows] == [one.getsockname()[1] for one in (first, third)]
            flows.expire(loop.time())
            assert await source_of(first) == source
            flows.expire(loop.time() + datagrams.IDLE_TIMEOUT + 1)
            assert not flows._flows
