"""How often a follower and its leader tell each other that they are alive."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest
from swarm.basics.ids import id_source
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.call_priority import CallPriority
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.consensus import Leadership
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.liveness import BEAT_MARGIN, FOLLOWER_BEAT, LEADER_BEAT, relay_interval
from orchestrator.core.dispatcher.relay import client, server
from orchestrator.core.dispatcher.relay.server import SILENT_TICKS
from orchestrator.core.store import Store
from tests.support.managers.dispatchers import hub

pytestmark = pytest.mark.virtual_time

INTERVAL = relay_interval(1.0)


class Leader:
    """The other end of a relay. It notes when each heartbeat arrives, and its nodes."""

    def __init__(self, _: object, requests: AsyncIterator[dispatcher.RelayUp], beats: list[Any]) -> None:
        self._reading = asyncio.create_task(self._take(requests, beats))
        self.cancel = self._reading.cancel

    async def _take(self, requests: AsyncIterator[dispatcher.RelayUp], beats: list[Any]) -> None:
        async for message in requests:
            if message.HasField("alive"):
                beats.append((asyncio.get_running_loop().time(), list(message.alive.node_ids)))

    async def read(self) -> dispatcher.RelayDown:
        await asyncio.sleep(0.01)
        return dispatcher.RelayDown()


@pytest.fixture
def beats(monkeypatch: pytest.MonkeyPatch) -> list[tuple[float, list[str]]]:
    beats: list[tuple[float, list[str]]] = []
    monkeypatch.setattr(client, "start_call", lambda method, requests: Leader(method, requests, beats))
    monkeypatch.setattr(client, "DispatcherRelayStub", Mock())
    return beats


async def test_a_follower_relays_nodes_soon_and_is_otherwise_quiet(beats) -> None:
    gap = 1.0
    relay = client.RelayClient(hub(), MagicMock(), rng=random.Random(1))
    running = asyncio.create_task(relay.run())
    await asyncio.sleep(5.1)
    gaps = [later[0] - earlier[0] for earlier, later in itertools.pairwise(beats[2:])]
    assert gaps and gaps == pytest.approx([gap] * len(gaps), abs=0.01)
    assert gap < SILENT_TICKS * INTERVAL
    relay.heartbeat_received("n1")
    await asyncio.sleep(INTERVAL + 0.01)
    assert beats[-1][1] == ["n1"]
    await cancel_and_wait(running)


@pytest.mark.parametrize(("heard", "delay"), [(["n1", "n2"], 0.0), (["n1"], INTERVAL), ([], FOLLOWER_BEAT - 0.5)])
async def test_a_follower_sends_one_message_when_it_has_heard_its_nodes(beats, heard: list[str], delay: float) -> None:
    follower = hub()
    follower.session_count = 2
    relay = client.RelayClient(follower, MagicMock(), rng=random.Random(1))
    running = asyncio.create_task(relay.run())
    await asyncio.sleep(0.5)
    beats.clear()
    began = asyncio.get_running_loop().time()
    for node_id in heard:
        relay.heartbeat_received(node_id)
    await asyncio.sleep(1.0)
    assert beats == [(pytest.approx(began + delay, abs=0.01), heard)]
    await cancel_and_wait(running)


async def test_a_follower_has_raft_check_a_leader_whose_heartbeat_is_late() -> None:
    check = Mock()
    follower = Dispatcher(
        Store(),
        node_id="m2",
        leadership=lambda: Leadership(1, "m1", False, False),
        make_leader_link=lambda *_: None,
        election_timeout=lambda: 0.6,
        is_current=lambda: True,
        check_leader=check,
        call_priority=CallPriority(),
        clock=Mock(monotonic=asyncio.get_running_loop().time),
        ids=id_source(),
    )
    watching = asyncio.create_task(follower.loops()["leader contact"]())
    await asyncio.sleep(0.1)
    for _ in range(10):
        follower.record_leader_heartbeat()
        await asyncio.sleep(LEADER_BEAT)
    check.assert_not_called()
    await asyncio.sleep(BEAT_MARGIN + 0.01)
    check.assert_called_once()
    await cancel_and_wait(watching)


async def test_a_leader_notices_a_silent_follower_until_its_relay_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async def requests() -> AsyncIterator[dispatcher.RelayUp]:
        yield dispatcher.RelayUp(hello={"manager_id": "m2"})
        for _ in range(5):
            await asyncio.sleep(FOLLOWER_BEAT)
            yield dispatcher.RelayUp(alive={})
        await asyncio.Event().wait()

    monkeypatch.setattr(server, "current_peer", lambda: SimpleNamespace(name="m2"))
    own, leader = hub(), Mock(period=1.0)
    own.check_leader = Mock()
    serving = asyncio.ensure_future(anext(server.RelayServicer(own, lambda: leader).Relay(requests(), Mock())))

    async def counts_after(seconds: float) -> tuple[int, int]:
        await asyncio.sleep(seconds)
        return own.check_leader.call_count, leader.relay_fell_silent.call_count

    assert await counts_after(6 * FOLLOWER_BEAT + 0.01) == (0, 0)
    assert await counts_after(BEAT_MARGIN) == (1, 0)
    assert await counts_after(SILENT_TICKS * INTERVAL) == (1, 1)
    assert await counts_after(SILENT_TICKS * INTERVAL) == (1, 2)
    await cancel_and_wait(serving)
    assert await counts_after(10) == (1, 2)
