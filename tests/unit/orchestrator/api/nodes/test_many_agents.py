"""Commands that ask thousands of nodes."""

import asyncio
import socket

import grpc
import pytest
from swarm.basics.errors import Unavailable
from swarm.identity.peers import TlsMaterial
from swarm.v1.types_pb2 import Node

from orchestrator.api.forwarding import channels
from orchestrator.api.nodes.agents import MAX_CONCURRENT, call_agent, map_limited


async def test_only_some_calls_are_under_way_and_the_answers_keep_their_order():
    under_way, most = set(), []

    async def call(number):
        under_way.add(number)
        for _ in range(number % 7):
            await asyncio.sleep(0)
        most.append(len(under_way))
        under_way.remove(number)
        return -number

    assert await map_limited(range(1000), call, slot_timeout=600) == [-number for number in range(1000)]
    assert MAX_CONCURRENT / 2 < max(most) <= MAX_CONCURRENT


async def test_slow_calls_hold_up_no_others():
    all_began = asyncio.Barrier(4 * MAX_CONCURRENT)
    async with asyncio.timeout(60):
        assert (
            len(set(await map_limited(range(4 * MAX_CONCURRENT), lambda _: all_began.wait(), slot_timeout=0.001)))
            == 4 * MAX_CONCURRENT
        )


async def test_a_connection_that_makes_room_for_others_stays_until_its_calls_end(monkeypatch, tmp_path):
    """Otherwise `service logs --follow` would connect to the nodes of a large service again and again."""
    monkeypatch.setattr(channels, "open_channel", lambda address, *_, **__: grpc.aio.insecure_channel(address))
    address, may_answer = f"unix:{tmp_path}/agent", asyncio.Event()

    async def answer(request, context):
        await may_answer.wait()
        return b"late"

    server, methods = grpc.aio.server(), {"Ask": grpc.unary_unary_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Agent", methods)])
    server.add_insecure_port(address)
    await server.start()
    peers = channels.PeerChannels(lambda: TlsMaterial(b"", b"", b""), max_channels=1, closing_grace=0.001)
    try:
        first = peers.to(address, "first")
        call = first.unary_unary("/Agent/Ask")(b"", timeout=60)
        peers.to(address, "second")
        await asyncio.sleep(0.1)
        may_answer.set()
        assert await call == b"late"
        with pytest.raises(grpc.aio.UsageError):
            first.unary_unary("/Agent/Ask")(b"")
    finally:
        await peers.close()
        await server.stop(0)


async def test_the_manager_and_the_agent_of_one_node_keep_their_connections(monkeypatch):
    monkeypatch.setattr(channels, "open_channel", lambda address, *_, **__: grpc.aio.insecure_channel(address))
    peers, node = channels.PeerChannels(lambda: TlsMaterial(b"", b"", b"")), Node(id="m1")
    node.description.address = "127.0.0.1"
    first, second = [(peers.to_agent(node), peers.to("127.0.0.1:0", "m1")) for _ in range(2)]
    await peers.close()
    assert first == second


async def test_a_node_whose_connection_was_replaced_between_two_calls_does_not_answer():
    channel, node = grpc.aio.insecure_channel("127.0.0.1:0"), Node(id="w1", status={"state": "NODE_STATE_READY"})
    ask = channel.unary_unary("/Agent/Ask")
    await channel.close()
    with pytest.raises(Unavailable, match="was replaced"):
        await call_agent(node, lambda _: ask(b""), Unavailable)


async def test_the_first_call_reaches_a_node_that_has_returned(monkeypatch):
    backoff = [("grpc.initial_reconnect_backoff_ms", 60_000), ("grpc.use_local_subchannel_pool", 1)]
    monkeypatch.setattr(channels, "open_channel", lambda address, *_, **__: grpc.aio.insecure_channel(address, backoff))
    server, peers = grpc.aio.server(), channels.PeerChannels(lambda: TlsMaterial(b"", b"", b""))

    def ask():
        return peers.to_agent(node).unary_unary("/Agent/Ask")(b"", timeout=60).code()

    try:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            node = Node(id="w1", description={"address": "127.0.0.1", "agent_port": closed.getsockname()[1]})
            assert await ask() == grpc.StatusCode.UNAVAILABLE
        server.add_insecure_port(channels.agent_address(node))
        await server.start()
        node.status.since.seconds = 1
        assert await ask() == grpc.StatusCode.UNIMPLEMENTED
    finally:
        await peers.close()
        await server.stop(0)


async def test_no_call_reaches_a_barred_node(monkeypatch):
    monkeypatch.setattr(channels, "open_channel", lambda address, *_, **__: grpc.aio.insecure_channel(address))
    server, barred = grpc.aio.server(), {"w1"}
    node = Node(id="w1", description={"address": "127.0.0.1", "agent_port": server.add_insecure_port("127.0.0.1:0")})
    await server.start()
    peers = channels.PeerChannels(lambda: TlsMaterial(b"", b"", b""), is_barred=lambda each: each.id in barred)
    try:
        for expected in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNIMPLEMENTED):
            assert await peers.to_agent(node).unary_unary("/Agent/Ask")(b"", timeout=60).code() == expected
            barred.clear()
    finally:
        await peers.close()
        await server.stop(0)
