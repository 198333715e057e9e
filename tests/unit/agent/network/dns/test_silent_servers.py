"""A name server that has timed out is asked last, and gets its place back as soon as it answers."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from dnslib import DNSRecord

from agent.network.dns import upstream
from agent.network.dns.server_order import HEAD_START, PROBE_INTERVAL
from agent.network.dns.sockets import Clients
from agent.network.dns.upstream import TIMEOUT, Forwarder

pytestmark = pytest.mark.virtual_time
INTERNAL, PUBLIC = "192.0.2.1", "192.0.2.2"
ROUND_TRIP = 0.01


class Network:
    """Two name servers without sockets. A reply ends with the address of its server."""

    def __init__(self, clients: Clients) -> None:
        self.now = asyncio.get_running_loop().time
        self.forwarder = Forwarder(clients.start, now=self.now)
        self.drops = lambda server, name: False
        self.asked: list[tuple[str, str]] = []

    async def ask(self, query: bytes, server: str, *_: object) -> bytes:
        name = str(DNSRecord.parse(query).q.qname).rstrip(".")
        self.asked.append((server, name))
        await asyncio.sleep(3600 if self.drops(server, name) else ROUND_TRIP)
        return query + server.encode()

    async def lookup(self, name: str, *, stream: bool = False) -> tuple[str | None, bool]:
        """Returns the server that answered, and whether the lookup waited for a timeout."""
        query, began = bytes(DNSRecord.question(name).pack()), self.now()
        reply = await self.forwarder.forward(query, (INTERNAL, PUBLIC), stream=stream)
        return reply and reply.removeprefix(query).decode(), self.now() - began > 2 * (HEAD_START + ROUND_TRIP)


@pytest.fixture
async def network(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Network]:
    clients = Clients(0)
    made = Network(clients)
    monkeypatch.setattr(upstream, "_ask", made.ask)
    yield made
    clients.cancel()


@pytest.mark.parametrize("stream", [False, True])
@pytest.mark.parametrize("pause", [0, 0.3, 3600])
async def test_only_the_first_lookup_is_slow_and_a_server_that_returns_is_first_again(
    network: Network, pause: float, stream: bool
) -> None:
    network.drops = lambda server, name: server == INTERNAL
    assert await network.lookup("a", stream=stream) == (PUBLIC, True)
    for _ in range(20):
        await asyncio.sleep(pause)
        assert await network.lookup("a", stream=stream) == (PUBLIC, False)
    network.drops = lambda server, name: False
    await asyncio.sleep(max(pause, PROBE_INTERVAL))
    network.asked.clear()
    assert await network.lookup("wiki.corp", stream=stream) == (INTERNAL, False)
    assert (PUBLIC, "wiki.corp") not in network.asked


@pytest.mark.parametrize("is_lost_once", [True, False], ids=["one lost packet", "one silent name"])
async def test_one_timeout_sends_no_other_name_to_the_next_server(network: Network, is_lost_once: bool) -> None:
    network.drops = lambda server, name: (server, name) == (INTERNAL, "a") and not (is_lost_once and network.asked[1:])
    first = asyncio.create_task(network.lookup("a"))
    await asyncio.sleep(TIMEOUT + ROUND_TRIP / 2)  # it is demoted, and its probe is on the way
    assert await asyncio.gather(network.lookup("b"), network.lookup("c")) == [(INTERNAL, False)] * 2
    assert await first == (PUBLIC, True)


async def test_a_server_that_answers_other_names_meanwhile_is_not_demoted(network: Network) -> None:
    network.drops = lambda server, name: name == "a"
    first = asyncio.create_task(network.lookup("a"))
    await asyncio.sleep(TIMEOUT / 2)
    await network.lookup("b")
    await first
    assert [name for server, name in network.asked if server == INTERNAL] == ["a", "b"]


async def test_a_server_that_answers_only_its_own_zone_is_restored_by_such_a_name(network: Network) -> None:
    network.drops = lambda server, name: server == INTERNAL and not name.endswith(".corp")
    await network.lookup("example.org")
    await asyncio.sleep(PROBE_INTERVAL)
    assert await network.lookup("wiki.corp") == (INTERNAL, False)


async def test_concurrent_lookups_share_a_probe_and_none_is_sent_without_lookups(network: Network) -> None:
    network.drops = lambda server, name: server == INTERNAL
    for _ in range(2):
        await asyncio.gather(*(network.lookup("a") for _ in range(100)))
        await asyncio.sleep(3600)
    assert network.asked.count((INTERNAL, "localhost")) == 2


async def test_after_an_outage_of_all_servers_the_written_order_holds(network: Network) -> None:
    network.drops = lambda server, name: True
    assert await network.lookup("a") == (None, True)
    await asyncio.sleep(60)
    network.drops = lambda server, name: False
    network.asked.clear()
    assert await network.lookup("b") == (INTERNAL, False)
    assert network.asked == [(INTERNAL, "b")]
