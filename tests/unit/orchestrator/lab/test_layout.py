"""The lab's plan: names, addresses, and that labs keep out of each other's way."""

import ipaddress
import re

import pytest
from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted

from orchestrator.lab.layout import LabOptions, plan, subnet_of
from tests import ROOT


def test_a_plan_names_managers_first_and_counts_addresses_from_one() -> None:
    layout = plan("t", 3, 2, [])
    assert [(host.name, host.role) for host in layout.hosts] == [
        ("m1", "manager"), ("m2", "manager"), ("m3", "manager"), ("w1", "worker"), ("w2", "worker"),
    ]  # fmt: skip
    assert [host.address for host in layout.hosts] == [f"198.18.0.{n}" for n in range(1, 6)]
    assert layout.registry == "198.18.0.253:5000"


def test_a_host_with_a_new_address_keeps_its_first_one_reserved() -> None:
    first = plan("t", 1, 2, [], LabOptions(nat=1))
    layout = first
    for name in ("w2", "w1", "w1"):
        layout = layout.with_address(name, layout.free_address())
    assert [host.switch_address for host in layout.hosts] == ["198.18.0.1", "198.18.0.6", "198.18.0.4"]
    assert layout.host("w2").address == first.host("w2").address, "its router got the address"
    assert layout.with_host("w3").host("w3").address == "198.18.0.7"
    for host in layout.hosts[1:]:
        layout = layout.with_address(host.name, host.first_address)
    assert layout == first


def test_the_tour_shows_the_addresses_of_a_first_lab() -> None:
    shown = re.findall(r"198\.18\.\d+\.\d+", (ROOT / "docs/guides/lab.md").read_text())
    subnet = plan("t", 3, 2, []).subnet
    assert shown
    assert [address for address in shown if ipaddress.IPv4Address(address) not in subnet] == []


def test_a_second_lab_takes_the_next_free_subnet() -> None:
    taken = [ipaddress.IPv4Network("198.18.0.0/24"), ipaddress.IPv4Network("198.18.1.128/25")]
    assert str(plan("t", 1, 0, taken).subnet) == "198.18.2.0/24"


def test_no_subnet_left_is_said() -> None:
    with pytest.raises(ResourceExhausted, match="take a lab down"):
        plan("t", 1, 0, [ipaddress.IPv4Network("198.18.0.0/15")])


@pytest.mark.parametrize(
    ("name", "managers", "workers"), [("Bad_Name", 1, 0), ("t", 0, 1), ("t", 1, -1), ("t", 100, 101)]
)
def test_impossible_labs_are_refused(name: str, managers: int, workers: int) -> None:
    with pytest.raises(InvalidArgument):
        plan(name, managers, workers, [])


def test_an_unknown_host_is_answered_with_the_known_ones() -> None:
    with pytest.raises(NotFound, match="m1, w1"):
        plan("t", 1, 1, []).host("x")


def test_interface_names_fit_the_kernel_even_for_the_last_subnet() -> None:
    layout = plan("t", 1, 0, [subnet_of(number) for number in range(511)])
    assert layout.number == 511
    assert len(layout.uplink) <= 15


@pytest.mark.parametrize(
    ("managers", "workers", "size"),
    [(3, 2, "3 managers and 2 workers"), (1, 0, "1 manager and 0 workers"), (1, 1, "1 manager and 1 worker")],
)
def test_a_size_in_words(managers: int, workers: int, size: str) -> None:
    assert plan("t", managers, workers, []).size == size


def test_the_last_workers_share_one_address_behind_their_routers() -> None:
    layout = plan("t", 1, 3, [], LabOptions(encrypted=True, nat=2))
    assert [host.name for host in layout.reachable] == ["m1", "w1"]
    assert [(host.address, host.outer_address) for host in layout.hosts[2:]] == [
        ("192.168.213.2", "198.18.0.3"), ("192.168.213.2", "198.18.0.4"),
    ]  # fmt: skip


@pytest.mark.parametrize("options", [LabOptions(nat=2), LabOptions(nat=-1), LabOptions(random_ports=True)])
def test_only_existing_workers_can_be_behind_nat(options: LabOptions) -> None:
    with pytest.raises(InvalidArgument, match="--nat"):
        plan("t", 3, 1, [], options)


def test_an_added_host_takes_the_address_of_a_removed_one_last() -> None:
    added = plan("t", 3, 2, [], LabOptions(nat=1)).without_host("m2").with_host("m4").host("m4")
    assert (added.role, added.address) == ("manager", "198.18.0.6")
    assert plan("t", 1, 0, [], LabOptions(ipv6=True)).with_host("w1").host("w1").address == "fd53:574d::2"
    full = plan("t", 1, 199, [])
    assert full.without_host("w1").with_host("w200").host("w200").address == "198.18.0.2"
    with pytest.raises(ResourceExhausted):
        full.with_host("w200")
