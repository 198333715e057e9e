"""A swarm that is created and joined by hand is encrypted, and a host that cannot take part is told why."""

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import VXLAN_PORT, WIREGUARD_PORTS

from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.echo_calls import UDP, socket_on
from tests.support.labs.hosts import drop_incoming, isolate, join
from tests.support.labs.secret_page import run_everywhere
from tests.support.labs.wire import Pair, capture


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestLab]:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab)
        yield lab


@pytest.fixture
def lab(hosts: TestLab) -> TestLab:
    """Two hosts that are in no swarm."""
    for name in ("w1", "m1"):
        drop_incoming(hosts, name)
        hosts.run("swarm", "leave", "--force", node=name)  # it may be in none
    return hosts


def init(lab: TestLab, *flags: str) -> tuple[str, ...]:
    return "swarm", "init", "--advertise-addr", lab.host("m1").address, *flags


@contextlib.contextmanager
def without_wireguard(lab: TestLab, host: str) -> Iterator[None]:
    """Takes its ports, which stops both the kernel's WireGuard and wireguard-go."""
    with contextlib.ExitStack() as stack:
        for port in WIREGUARD_PORTS:
            stack.enter_context(socket_on(lab.host(host), socket.AF_INET, UDP)).bind(("", port))
        yield


def test_a_new_swarm_is_encrypted_and_a_joining_host_learns_which_ports_to_open(lab: TestLab, tmp_path: Path) -> None:
    assert "UDP ports 7947 and 7948" in lab.swarmctl(*init(lab), node="m1")
    done = join(lab, "w1")
    assert (done.returncode, done.stderr) == (0, "")

    lab.swarmctl("swarm", "leave", node="w1")
    lab.swarmctl("node", "rm", "--force", "w1")
    drop_incoming(lab, "m1", *(f"udp dport {port}" for port in WIREGUARD_PORTS))
    done = join(lab, "w1")
    assert done.returncode == 0 and "open 7947/udp and 7948/udp between all hosts" in " ".join(done.stderr.split())

    drop_incoming(lab, "m1")
    run_everywhere(lab, tmp_path)
    lab.wait_running("web", 2)
    pair = Pair(lab, "web", "m1", "w1")
    pair.wait_connected()
    with capture(lab) as seen, pair.connection() as exchange:
        exchange()
    assert (seen.plain, seen.vxlan) == (0, 0) and seen.ports


def test_a_host_that_cannot_encrypt_creates_only_a_swarm_that_is_plain_on_request(lab: TestLab) -> None:
    with without_wireguard(lab, "m1"):
        code, words = lab.refused(*init(lab), node="m1")
        assert code == FailedPrecondition.exit_code and "--no-encrypted" in words
        assert "not part of a swarm" in lab.refused("node", "ls", node="m1")[1]
        assert "encrypted" not in lab.swarmctl(*init(lab, "--no-encrypted"), node="m1")
    assert "Traffic between hosts: not encrypted" in lab.swarmctl("info", node="m1")

    drop_incoming(lab, "m1", f"udp dport {VXLAN_PORT}")
    assert "open 4789/udp between all hosts" in " ".join(join(lab, "w1").stderr.split())


def test_a_joining_host_that_cannot_encrypt_is_told_so(lab: TestLab) -> None:
    lab.swarmctl(*init(lab), node="m1")
    with without_wireguard(lab, "w1"):
        done = join(lab, "w1")
    assert done.returncode == 0 and "this host cannot encrypt" in " ".join(done.stderr.split())
