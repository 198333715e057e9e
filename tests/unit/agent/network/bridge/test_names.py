"""A bridge of this host and an overlay that have the same name."""

import random
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import AlreadyExists, NotFound
from swarm.v1 import containers_pb2 as containers

from agent.network.bridge.networks import StandaloneNetworks
from tests.support.clock import ManualClock

OVERLAY_ID = "o" * 25
SHOP = containers.LocalNetworkSpec(name="shop")


@pytest.fixture
def plane() -> AsyncMock:
    made = AsyncMock(overlays=Mock(return_value=[]), attachments=Mock(obtain=AsyncMock(side_effect=NotFound("gone"))))
    made.used_subnets.return_value = set()
    return made


@pytest.fixture
def networks(tmp_path: Path, plane: AsyncMock) -> StandaloneNetworks:
    return StandaloneNetworks(tmp_path, plane, ManualClock(), random.Random(1))


def set_up_overlay(plane: AsyncMock) -> None:
    overlay = Mock(network_id=OVERLAY_ID)
    overlay.name = "shop"
    plane.overlays.return_value = [overlay]


async def attach(networks: StandaloneNetworks, reference: str, before: str = "") -> str:
    had = [containers.LocalEndpoint(network="shop", network_id=before)] if before else []
    wanted = [containers.LocalEndpointSpec(network=reference)]
    attached = await networks.attach("c" * 64, name="web", hostname="web", endpoints=wanted, before=had)
    return attached.endpoints[0].network_id


async def test_a_bridge_does_not_take_the_name_of_an_overlay_here(
    networks: StandaloneNetworks, plane: AsyncMock
) -> None:
    set_up_overlay(plane)
    with pytest.raises(AlreadyExists):
        await networks.create(SHOP)


@pytest.mark.parametrize("is_set_up", [False, True])
@pytest.mark.parametrize(("reference", "before"), [("shop", OVERLAY_ID), (OVERLAY_ID, "")])
async def test_a_container_of_an_overlay_does_not_get_the_bridge(
    networks: StandaloneNetworks, plane: AsyncMock, reference: str, before: str, is_set_up: bool
) -> None:
    await networks.create(SHOP)
    if is_set_up:
        set_up_overlay(plane)
    with pytest.raises(NotFound):
        await attach(networks, reference, before)
    assert plane.attachments.obtain.call_args.args[1] == OVERLAY_ID


async def test_a_container_follows_a_bridge_that_was_made_again(networks: StandaloneNetworks) -> None:
    bridge = await networks.create(SHOP)
    assert await attach(networks, "shop", before="b" * 64) == bridge.id
