"""Whom the leader acknowledges relayed statuses to."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.identity.peers import Peer, Role
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.leader.hub import reporter_name_of_relay
from orchestrator.core.dispatcher.relay import server
from orchestrator.core.dispatcher.relay.server import RelayServicer


async def test_no_connection_is_taken_for_an_earlier_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower was restarted while nothing could be written, and counts its batches from one again: what its connection
    before had sent counted for this one, and statuses were acknowledged that no manager had written."""
    monkeypatch.setattr(server, "current_peer", lambda: Peer("m2", Role.MANAGER, "c1"))
    reporters: list[str] = []

    def opened(connection: Any) -> None:
        reporters.append(reporter_name_of_relay(connection))
        connection.send_heartbeat(1.0, 0.0)

    hub: Any = SimpleNamespace(period=1.0, election_timeout=lambda: 0.6, check_leader=lambda: None)
    leader: Any = SimpleNamespace(relay_opened=opened, relay_closed=lambda _: None, period=1.0)
    servicer = RelayServicer(hub, lambda: leader)

    async def hello() -> AsyncIterator[dispatcher.RelayUp]:
        yield dispatcher.RelayUp(hello=dispatcher.RelayHello(manager_id="m2"))

    for _ in range(20):
        async with aclosing(servicer.Relay(hello(), SimpleNamespace())) as answers:  # type: ignore[type-var, arg-type]
            await anext(answers)
    assert len(set(reporters)) == 20
