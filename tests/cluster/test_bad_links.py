"""`lab break` makes a host's link bad, or changes its address."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator

import pytest

from orchestrator.lab import wiring
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.waiting import eventually

SILENCE = 0.5  # seconds after which a datagram counts as dropped
UDP_SEGMENT = 103  # a socket option, with which the kernel sends several datagrams as one large packet
HEADERS = 28  # bytes of IPv4 and UDP


@pytest.fixture(scope="module")
def small_lab() -> Iterator[TestLab]:
    with temporary_lab(1, 0, with_registry=False) as lab:
        lab.add("w1", "--no-join")
        isolate(lab, "m1", "w1")
        yield lab


def arriving(lab: TestLab, sender: str, receiver: str, count: int = 1, size: int = 100) -> int:
    """How many of these IP packets arrive. They leave in one burst, as those of TCP do."""
    with (
        wiring.socket_in(lab.host(sender).namespace, socket.AF_INET, socket.SOCK_DGRAM) as sending,
        wiring.socket_in(lab.host(receiver).namespace, socket.AF_INET, socket.SOCK_DGRAM) as receiving,
    ):
        receiving.bind((lab.host(receiver).address, 0))
        receiving.settimeout(SILENCE)
        sending.setsockopt(socket.SOL_UDP, UDP_SEGMENT, size - HEADERS)
        sending.sendto(bytes(count * (size - HEADERS)), receiving.getsockname())
        found = 0
        with contextlib.suppress(TimeoutError):
            while found < count and receiving.recv(size):
                found += 1
        return found


def both_ways(lab: TestLab, count: int = 1, size: int = 100) -> set[int]:
    return {arriving(lab, "m1", "w1", count, size), arriving(lab, "w1", "m1", count, size)}


def faults(lab: TestLab) -> dict[str, list[str]]:
    return {each["name"]: each["faults"] for each in lab.json("lab", "status") if each["faults"]}


def shown(namespace: str, command: str) -> str:
    return subprocess.check_output(["nsenter", f"--net=/run/netns/{namespace}", *command.split()], text=True)


def test_a_gap_ends_by_itself_or_when_it_is_healed(small_lab: TestLab) -> None:
    lab = small_lab
    lab.swarmctl("lab", "break", "gap=600s", "all")
    assert (both_ways(lab), faults(lab)) == ({0}, {"m1": ["gap"], "w1": ["gap"]})
    lab.swarmctl("lab", "heal", "all")
    eventually(lambda: both_ways(lab) == {1})
    lab.break_hosts("gap=600s", "w1")
    lab.gap(0.5, "w1")
    eventually(lambda: both_ways(lab) == {1})
    assert not faults(lab)
    lab.heal("w1")


def test_loss_and_a_small_mtu_hit_single_packets_of_a_burst(small_lab: TestLab) -> None:
    lab = small_lab
    lab.break_hosts("small-mtu=1400", "w1")
    assert (both_ways(lab, 10, 1400), both_ways(lab, 10, 1401)) == ({10}, {0})
    lab.break_hosts("loss=50%", "w1")
    eventually(lambda: both_ways(lab, 60) <= set(range(15, 46)))
    assert faults(lab) == {"w1": ["loss", "small-mtu"]}
    lab.heal("w1")
    eventually(lambda: both_ways(lab, 40, 1500) == {40})


def test_a_thin_link_drops_what_its_queue_cannot_hold(small_lab: TestLab) -> None:
    lab = small_lab
    lab.break_hosts("thin-link=0.01mbit", "w1")
    assert both_ways(lab, 44, 1450) <= set(range(1, 30))
    lab.heal("w1")
    assert both_ways(lab, 44, 1450) == {44}


def test_only_a_new_address_survives_a_reboot(small_lab: TestLab) -> None:
    lab, first = small_lab, small_lab.host("w1")
    new = lab.new_address("w1")
    assert new != first.address
    assert both_ways(lab) == {1}
    assert not shown(first.namespace, f"ip address show to {first.address}")
    assert not shown(first.namespace, "ip route show default"), "the host had none"

    for fault in ("loss=100%", "thin-link"):
        lab.swarmctl("lab", "break", fault, "w1")
    lab.swarmctl("lab", "kill", "w1")
    assert shown(lab.layout.switch_namespace, "nft list tables") == "table bridge strays\n"  # the tests' own
    lab.swarmctl("lab", "start", "w1")
    eventually(lambda: both_ways(lab) == {1})
    assert faults(lab) == {"w1": ["new-address"]}
    assert new in lab.swarmctl("lab", "ls")

    lab.heal("w1")
    assert (lab.host("w1"), faults(lab)) == (first, {})
    assert lab.layout.gateway in shown(first.namespace, "ip route show default")
    isolate(lab, "w1")
    eventually(lambda: both_ways(lab) == {1})
