"""Which subnets, addresses and ports standalone containers get, and what is refused."""

import pytest
from swarm.basics.errors import InUse, InvalidArgument, NotFound, PermissionDenied, ResourceExhausted, SwarmError
from swarm.v1 import containers_pb2 as containers

from agent.network.bridge.allocation import (
    POOLS,
    check_mac,
    check_ports,
    check_spec,
    choose_address,
    choose_subnet,
    collide,
    refuse_port,
)
from agent.network.wiring import OpenPort

SPEC = containers.LocalNetworkSpec(name="shop", subnet="172.18.0.0/16", gateway="172.18.0.1")


def test_a_chosen_subnet_is_unused() -> None:
    assert str(choose_subnet("", (), ())) == "172.17.0.0/16"
    assert str(choose_subnet("", ["192.0.2.7/24", "172.17.3.0/24"], ["172.18.0.0/16"])) == "172.19.0.0/16"
    assert str(choose_subnet("", ["172.16.0.0/12"], ())) == "192.168.0.0/20"
    with pytest.raises(ResourceExhausted, match="all predefined address pools have been fully subnetted"):
        choose_subnet("", (), map(str, POOLS))


def test_a_subnet_that_a_user_asks_for_must_not_be_that_of_another_network() -> None:
    assert str(choose_subnet("192.0.2.0/24", ["192.0.2.7/24"], ())) == "192.0.2.0/24"
    with pytest.raises(PermissionDenied, match="Pool overlaps with other one on this address space"):
        choose_subnet("172.18.5.0/24", (), ["172.18.0.0/16"])


@pytest.mark.parametrize(
    ("spec", "error", "words"),
    [
        ({"name": "a/b"}, InvalidArgument, "invalid network name"),
        ({"name": "a", "driver": "macvlan"}, NotFound, 'plugin "macvlan" not found'),
        ({"name": "a", "subnet": "10.0.0.0/33"}, InvalidArgument, "invalid subnet 10.0.0.0/33"),
        ({"name": "a", "subnet": "fd00::/64"}, InvalidArgument, "only IPv4 subnets"),
        ({"name": "a", "subnet": "10.0.0.1/24"}, InvalidArgument, "it should be 10.0.0.0/24"),
        ({"name": "a", "subnet": "10.0.0.0/31"}, InvalidArgument, "no room for containers"),
        ({"name": "a", "subnet": "10.0.0.0/24", "gateway": "10.0.1.1"}, InvalidArgument, "invalid gateway 10.0.1.1"),
        ({"name": "a", "subnet": "10.0.0.0/24", "ip_range": "10.0.0.0/16"}, InvalidArgument, "invalid ip-range"),
        ({"name": "a", "gateway": "10.0.1.1"}, InvalidArgument, "needs a subnet"),
        ({"name": "a", "mtu": 14}, InvalidArgument, "invalid mtu 14"),
        ({"name": "a", "mtu": 1200, "ipv6": {}}, InvalidArgument, "at least 1280"),
    ],
)
def test_a_network_that_cannot_work_is_refused(spec: dict[str, str], error: type[SwarmError], words: str) -> None:
    with pytest.raises(error, match=words):
        check_spec(containers.LocalNetworkSpec(**spec))


def test_containers_get_the_lowest_free_address_or_the_one_that_they_had() -> None:
    assert choose_address(SPEC, ()) == "172.18.0.2"
    assert choose_address(SPEC, ["172.18.0.2", "172.18.0.4"]) == "172.18.0.3"
    assert choose_address(SPEC, ["172.18.0.2"], before="172.18.0.7") == "172.18.0.7"
    assert choose_address(SPEC, ["172.18.0.7"], before="172.18.0.7") == "172.18.0.2"
    assert choose_address(SPEC, (), before="10.0.0.7") == "172.18.0.2"  # the network was recreated


def test_addresses_come_from_the_range_of_the_network() -> None:
    small = containers.LocalNetworkSpec(name="s", subnet="10.0.0.0/24", gateway="10.0.0.8", ip_range="10.0.0.8/31")
    assert choose_address(small, ()) == "10.0.0.9"
    assert choose_address(small, ["10.0.0.9"], wanted="10.0.0.77") == "10.0.0.77"
    with pytest.raises(ResourceExhausted, match="no available IPv4 addresses"):
        choose_address(small, ["10.0.0.9"])


def test_an_address_that_a_user_asks_for_must_be_free_and_in_the_network() -> None:
    for wanted, error, words in (
        ("172.18.0.5", PermissionDenied, "Address already in use"),
        ("172.18.0.1", PermissionDenied, "Address already in use"),
        ("172.18.255.255", PermissionDenied, "Address already in use"),
        ("10.0.0.5", InvalidArgument, "It does not belong to any of this network's subnets"),
        ("five", InvalidArgument, "invalid address five"),
    ):
        with pytest.raises(error, match=words):
            choose_address(SPEC, ["172.18.0.5"], wanted=wanted)


def test_a_mac_address_must_be_one_of_a_single_host() -> None:
    assert (check_mac(""), check_mac("02-42-AC-11-00-02")) == ("", "02:42:ac:11:00:02")
    for text in ("02:42", "zz:42:ac:11:00:02", "01:42:ac:11:00:02"):
        with pytest.raises(InvalidArgument, match="is not a valid mac address"):
            check_mac(text)


def test_a_port_is_taken_at_its_address() -> None:
    everywhere, local, other = (OpenPort("tcp", 80, 80, address) for address in ("", "127.0.0.1", "192.0.2.1"))
    assert collide(everywhere, everywhere) and collide(everywhere, local) and collide(local, everywhere)
    assert not collide(local, other) and not collide(everywhere, OpenPort("udp", 80, 80))
    assert isinstance(refuse_port(local), InUse)
    assert str(refuse_port(local)) == "Bind for 127.0.0.1:80 failed: port is already allocated"


def test_ports_that_cannot_be_opened_are_refused() -> None:
    given = containers.LocalPort(container_port=53, protocol="udp", host_port=5353, host_ip="0.0.0.0")
    assert list(check_ports([given])) == [OpenPort("udp", 5353, 53, "0.0.0.0/0")]
    for port in ({"protocol": "sctp", "container_port": 1}, {}, {"container_port": 1, "host_ip": "fe80::1"}):
        with pytest.raises(InvalidArgument):
            list(check_ports([containers.LocalPort(**port)]))


@pytest.mark.parametrize("subnet", ["10.0.0.0/8", "fd00::1/64", "fd00::/127", "fd00::%eth0/64"])
def test_a_bad_ipv6_subnet_is_refused(subnet: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid subnet"):
        check_spec(containers.LocalNetworkSpec(name="six", ipv6=containers.AddressPool(subnet=subnet)))


def test_a_network_name_may_begin_with_an_underscore_but_not_a_dash() -> None:
    check_spec(containers.LocalNetworkSpec(name="_project_default"))
    with pytest.raises(InvalidArgument, match="invalid network name"):
        check_spec(containers.LocalNetworkSpec(name="-x"))
