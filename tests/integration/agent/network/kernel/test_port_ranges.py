"""The kernel takes a range of published ports as one rule, and lists it as it was written."""

from types import SimpleNamespace

import pytest

from agent.network.bridge.rules import bridge_table
from agent.network.host.published import PublishedPort, joined, relayed_ports
from agent.network.host.rules import host_table
from agent.network.host.verification import differing_parts
from agent.network.kernel.nft import NftContexts
from agent.network.kernel.ruleset import difference
from agent.network.wiring import OpenPort

pytestmark = pytest.mark.root


@pytest.mark.parametrize("shift", [0, 5])
@pytest.mark.parametrize("backends", [("10.0.0.2",), ("10.0.0.2", "10.0.0.3")])
def test_a_range_is_programmed_cut_and_verified(namespace, shift, backends):
    table = None
    with NftContexts().open() as nft:
        for missing, count in (((), 1), ((15_000,), 2), ((10_000,), 1)):
            numbers = (number for number in range(10_000, 20_001) if number not in missing)
            ports = joined((number, PublishedPort("udp", number, number + shift, backends)) for number in numbers)
            old, table = table, host_table(ports, (), {}, "node")
            nft.run(difference(old, table))
            assert differing_parts(nft, table) == []
            assert nft.run("list ruleset").count("dnat to") == count
            assert not list(relayed_ports(ports))


def test_the_ports_of_a_standalone_container_are_joined(namespace):
    ports = [OpenPort("udp", number, number) for number in range(10_000, 20_001)]
    ports += [OpenPort("tcp", 8080, 80), OpenPort("tcp", 8081, 81)]
    table = bridge_table((), [SimpleNamespace(ports=ports, host_port_address="172.17.0.2")])
    with NftContexts().open() as nft:
        nft.run(difference(None, table))
        assert differing_parts(nft, table) == []
        assert nft.run("list ruleset").count("dnat to") == 2
