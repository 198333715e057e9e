"""Which ports of the host the standalone containers get."""

import asyncio
from collections.abc import Collection
from pathlib import Path

import pytest
from swarm.basics.errors import InUse, InvalidArgument, ResourceExhausted
from swarm.v1.containers_pb2 import LocalPort

from agent.network.bridge import ports as local_ports
from agent.network.bridge.allocation import EPHEMERAL_PORTS, collide
from agent.network.bridge.endpoints import Allocation, Allocations
from agent.network.bridge.ports import HostPorts
from agent.network.bridge.store import NetworkStore
from agent.network.wiring import OpenPort


class Host:
    """A program uses port 8001, or the ports in `used`."""

    def __init__(self, directory: Path, used: Collection[int] = (8001,)) -> None:
        self.questions = 0
        self._used = used
        self._allocations = Allocations(NetworkStore(directory))
        self._ports = HostPorts(self._allocations, self._users)

    async def _users(self, ports: Collection[OpenPort]) -> dict[OpenPort, str]:
        self.questions += 1
        await asyncio.sleep(0)
        return {port: "nginx uses it" for port in ports if port.number in self._used}

    async def start(self, *ports: LocalPort) -> list[int]:
        name = f"c{len(self._allocations.containers)}"
        held = self._allocations.containers[name] = Allocation(name, name)
        await self._ports.hold(held, ports)
        return [port.number for port in held.ports]


async def test_each_container_gets_the_first_free_port_of_a_range(tmp_path: Path) -> None:
    host, port = Host(tmp_path), LocalPort(container_port=80, host_port=8000, last_host_port=8002)
    assert [await host.start(port), await host.start(port)] == [[8000], [8002]]
    with pytest.raises(InUse, match="8000 failed: port is already allocated: so are all others up to 8002"):
        await host.start(port)


async def test_a_range_leaves_the_ports_that_the_container_names(tmp_path: Path) -> None:
    ranged = LocalPort(container_port=80, host_port=9000, last_host_port=9001)
    assert await Host(tmp_path).start(ranged, LocalPort(container_port=81, host_port=9000)) == [9000, 9001]


@pytest.mark.parametrize("last", [7999, 70000])
async def test_a_bad_range_is_refused(tmp_path: Path, last: int) -> None:
    with pytest.raises(InvalidArgument):
        await Host(tmp_path).start(LocalPort(container_port=80, host_port=8000, last_host_port=last))


async def test_a_port_for_both_versions_of_ip_does_not_collide_with_itself(tmp_path: Path) -> None:
    both = [LocalPort(container_port=80, host_port=80, host_ip=address) for address in ("0.0.0.0", "::")]
    assert await Host(tmp_path).start(*both) == [80]


@pytest.mark.parametrize("other", ["", "::", "0.0.0.0", "127.0.0.1"])
async def test_a_port_on_all_ipv4_addresses_collides_with_those_of_other_containers(tmp_path: Path, other: str) -> None:
    host = Host(tmp_path)
    await host.start(LocalPort(container_port=80, host_port=80, host_ip=other))
    with pytest.raises(InUse, match=r"Bind for 0\.0\.0\.0:80 failed"):
        await host.start(LocalPort(container_port=80, host_port=80, host_ip="0.0.0.0"))


async def test_chosen_ports_go_in_turn_and_taken_ones_are_refused(tmp_path: Path) -> None:
    host = Host(tmp_path)
    assert await host.start(LocalPort(container_port=80), LocalPort(container_port=81)) == [32768, 32769]
    with pytest.raises(InUse, match="nginx uses it"):
        await host.start(LocalPort(container_port=80, host_port=8001))


@pytest.mark.slow
async def test_a_container_holds_a_long_range_but_no_port_twice(tmp_path: Path) -> None:
    host, numbers = Host(tmp_path), list(range(10_000, 65_536))
    assert await host.start(*(LocalPort(container_port=number, host_port=number) for number in numbers)) == numbers
    with pytest.raises(InUse, match="20000 failed"):
        await host.start(LocalPort(container_port=80, host_port=20_000, host_ip="127.0.0.1"))
    with pytest.raises(InUse, match="9000 failed"):
        await host.start(LocalPort(container_port=80, host_port=9000), LocalPort(container_port=81, host_port=9000))


def exposed(count: int) -> list[LocalPort]:
    return [LocalPort(container_port=number + 1) for number in range(count)]


async def test_choosing_many_ports_takes_few_steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    compared: list[OpenPort] = []

    def counted(first: OpenPort, second: OpenPort) -> bool:
        compared.append(first)
        return collide(first, second)

    monkeypatch.setattr(local_ports, "collide", counted)
    host = Host(tmp_path, used={33_000})
    assert set(await host.start(*exposed(2000))) == set(EPHEMERAL_PORTS[:2001]) - {33_000}
    assert host.questions == 2 and len(compared) <= 2000


async def test_containers_that_start_together_get_different_ports(tmp_path: Path) -> None:
    host = Host(tmp_path, used={32768, 32771})
    first, second = await asyncio.gather(host.start(*exposed(3)), host.start(*exposed(3)))
    assert sorted(first + second) == [32769, 32770, 32772, 32773, 32774, 32775]


@pytest.mark.slow
async def test_the_search_ends_if_programs_use_the_last_ports(tmp_path: Path) -> None:
    with pytest.raises(ResourceExhausted, match="all ports of this host are in use"):
        await Host(tmp_path, used={40_000}).start(*exposed(len(EPHEMERAL_PORTS)))
