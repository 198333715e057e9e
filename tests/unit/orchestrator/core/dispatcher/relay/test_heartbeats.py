"""How often a follower and its leader tell each other that they are alive."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.liveness import relay_interval
from orchestrator.core.dispatcher.relay import client
from orchestrator.core.dispatcher.relay.server import SILENT_TICKS
from tests.unit.orchestrator.core.dispatcher.relay.test_cancelled import hub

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


async def test_a_follower_relays_nodes_soon_and_is_otherwise_quiet(monkeypatch) -> None:
    gap = 1.0
    beats: list[tuple[float, list[str]]] = []
    monkeypatch.setattr(client, "start_call", lambda method, requests: Leader(method, requests, beats))
    monkeypatch.setattr(client, "DispatcherRelayStub", Mock())
    relay = client.RelayClient(hub(), MagicMock(), rng=random.Random(1))
    running = asyncio.create_task(relay.run())
    await asyncio.sleep(5.1)
    gaps = [later[0] - earlier[0] for earlier, later in itertools.pairwise(beats[1:])]
    assert gaps and gaps == pytest.approx([gap] * len(gaps), abs=0.01)
    assert gap < SILENT_TICKS * INTERVAL
    relay.alive("n1")
    await asyncio.sleep(INTERVAL)
    assert beats[-1][1] == ["n1"]
    await cancel_and_wait(running)
