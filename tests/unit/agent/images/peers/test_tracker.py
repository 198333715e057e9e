"""The agent's calls to the leader's image tracker."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import Unavailable
from swarm.v1.image_peers_pb2 import ResolveImageNameResponse

from agent.images.peers import tracker

pytestmark = pytest.mark.virtual_time


async def test_a_name_is_resolved_although_the_node_is_reopening_its_session(monkeypatch: pytest.MonkeyPatch) -> None:
    own, now = ResolveImageNameResponse(digest="sha256:1"), asyncio.get_running_loop().time
    monkeypatch.setattr(tracker, "open_channel", Mock())
    monkeypatch.setattr(tracker, "ImageTrackerStub", lambda _: Mock(ResolveName=AsyncMock(return_value=own)))
    back_at = now() + 0.5
    client = tracker.TrackerClient(lambda: "m1:2378" if now() >= back_at else "", Mock())
    assert await client.resolve("web") == own


async def test_a_node_without_a_manager_stops_waiting() -> None:
    with pytest.raises(Unavailable, match="no session"):
        await tracker.TrackerClient(lambda: "", Mock()).resolve("web")
