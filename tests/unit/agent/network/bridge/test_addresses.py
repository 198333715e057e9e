"""Which addresses standalone containers get after a boot, and while others are stopped."""

import random
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.v1 import containers_pb2 as containers

from agent.network.bridge.networks import StandaloneNetworks
from tests.support.clock import ManualClock


@pytest.fixture
async def networks(tmp_path: Path) -> StandaloneNetworks:
    """The network `shop` has the addresses 2 to 6."""
    plane = AsyncMock(overlays=Mock(return_value=[]), attachments=Mock())
    plane.used_subnets.return_value = set()
    made = StandaloneNetworks(tmp_path, plane, ManualClock(), random.Random(1))
    ipv6 = containers.AddressPool(subnet="fd00::/64")
    await made.create(containers.LocalNetworkSpec(name="shop", subnet="172.30.0.0/29", ipv6=ipv6))
    return made


def record(name: str, network: str = "shop", address: str = "", address6: str = "") -> containers.LocalContainer:
    made = containers.LocalContainer(id=name.ljust(64, "0"), name=name)
    made.spec.endpoints.add(network=network, address=address, address6=address6)
    return made


async def start(networks: StandaloneNetworks, container: containers.LocalContainer) -> tuple[str, str]:
    networks.remember(container)
    attached = await networks.attach(container.id, name=container.name, hostname="", endpoints=container.spec.endpoints)
    return attached.endpoints[0].address, attached.endpoints[0].cidr6


@pytest.mark.parametrize("by_id", [False, True])
async def test_fixed_addresses_are_kept_for_containers_that_do_not_run(
    networks: StandaloneNetworks, by_id: bool
) -> None:
    fixed = record("f", networks.get("shop").id if by_id else "shop", "172.30.0.2", "fd00:0::2")
    networks.remember(fixed)
    networks.remember(record("e", address="nonsense"))
    assert await start(networks, record("a")) == ("172.30.0.3", "fd00::3/64")
    assert await start(networks, fixed) == ("172.30.0.2", "fd00::2/64")


async def test_a_fixed_address_is_the_last_choice_until_its_container_is_removed(networks: StandaloneNetworks) -> None:
    first, second = record("e", address="172.30.0.2"), record("f", address="172.30.0.3")
    networks.remember(first)
    networks.remember(second)
    networks.forget(second.id)
    given = [(await start(networks, record(f"a{number}")))[0][-1] for number in range(1, 6)]
    assert given == ["3", "4", "5", "6", "2"]


async def test_a_container_gets_its_last_addresses_again(networks: StandaloneNetworks) -> None:
    before = record("a")
    before.endpoints.add(network_id=networks.get("shop").id, address="172.30.0.5", cidr6="fd00::5/64")
    networks.remember(before)
    assert await start(networks, record("a")) == ("172.30.0.5", "fd00::5/64")


async def test_the_empty_default_network_leaves_a_subnet_that_the_host_got_later(tmp_path: Path) -> None:
    plane = AsyncMock(overlays=Mock(return_value=[]), attachments=Mock())
    plane.used_subnets.return_value, plane.link_mtu.return_value = set(), 1500
    plane.restore_bridge_networks.return_value = {}
    networks = StandaloneNetworks(tmp_path, plane, ManualClock(), random.Random(1))
    await networks.start()
    plane.used_subnets.return_value = {"172.17.9.0/24"}
    assert await start(networks, record("a", "bridge")) == ("172.18.0.2", "")
    plane.used_subnets.return_value = {"172.18.9.0/24"}
    assert await start(networks, record("b", "bridge")) == ("172.18.0.3", "")
