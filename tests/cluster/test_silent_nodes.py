"""Hosts with a wrong clock, and a network that drops large packets.

`tests/support/simulations/swarm/clocks.py` has the schedules.
"""

import re
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from swarm.identity.peers import TlsFiles

from tests.support.faketime import faked_clock
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.waiting import eventually

DROP_LARGE = """table bridge mtu { chain drops { type filter hook forward priority 0
iifname w1 ip length > 1420 drop; oifname w1 ip length > 1420 drop; }; }"""


@dataclass
class Clock:
    """Of the hosts that `boot` has started."""

    file: Path
    variables: dict[str, str]

    def set(self, offset: str) -> None:
        self.file.with_suffix(".new").write_text(offset)
        self.file.with_suffix(".new").replace(self.file)

    def boot(self, lab: TestLab, host: str, offset: str) -> None:
        lab.kill(host)
        self.set(offset)
        self.variables["FAKETIME_TIMESTAMP_FILE"] = str(self.file)
        lab.start(host)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Clock]:
    with faked_clock(monkeypatch, tmp_path) as variables:
        variables |= {"FAKETIME_CACHE_DURATION": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0", "NO_FAKE_STAT": "1"}
        yield Clock(tmp_path / "offset", variables)


def assert_named(lab: TestLab, host: str, cause: str, on_host: str) -> None:
    eventually(lambda: cause in lab.run("status", node="m1").stdout, timeout=90)
    assert cause in lab.run("doctor", host, node="m1").stdout
    eventually(lambda: on_host in lab.run("info", node=host).stdout)


def created(lab: TestLab) -> str:
    """The day on which the network `early` was created."""
    return re.findall(r"(\d{4}-\d\d-\d\d)T", lab.swarmctl("network", "inspect", "early"))[0]


def test_a_manager_with_a_wrong_clock_hands_over_is_named_and_returns(clock: Clock) -> None:
    with temporary_lab(3, 0, with_registry=False) as lab:
        clock.boot(lab, "m3", "-400d")
        assert_named(lab, "m3", "the clock of that host is 400 days behind", "400 days ahead of that of this host")
        clock.set("+0")
        lab.wait_ready()
        lab.lead("m3")
        clock.set("+2d")
        eventually(lambda: lab.leader("m1") != "m3")
        clock.set("+0")

        def keeps_lead() -> bool:
            lab.lead("m3")  # libfaketime keeps the wrong time for another second, and m3 then hands over again
            return lab.leader("m1") == "m3"

        eventually(keeps_lead, period=1)


def test_a_single_manager_replaces_the_certificates_that_it_signed_in_the_future(clock: Clock) -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        files = [TlsFiles(lab.host(name).state_directory / "certificates") for name in ("m1", "w1")]
        for name in "m1", "w1":
            clock.boot(lab, name, "+60d")  # their renewals are due
        eventually(lambda: all(each.read().peer.is_premature(time.time()) for each in files), timeout=90)
        lab.swarmctl("network", "create", "early")
        wrong = created(lab)
        clock.set("+0")
        eventually(lambda: not any(each.read().peer.is_premature(time.time()) for each in files), timeout=120)
        lab.kill_daemon("w1")
        lab.start_daemon("w1")
        lab.wait_ready()
        assert created(lab) < wrong


def test_a_path_that_drops_large_packets_is_named() -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        for host in lab.layout.hosts:  # the kernel would pass several segments through the switch as one packet
            command = "nsenter", f"--net={host.namespace_path}", "ip", "link", "set", "eth0", "gso_max_segs", "1"
            subprocess.run(command, check=True, timeout=30)
        nft = "nsenter", f"--net=/run/netns/{lab.layout.switch_namespace}", "nft"
        subprocess.run([*nft, "-f", "-"], input=DROP_LARGE, text=True, check=True, timeout=30)
        lab.kill_daemon("w1")
        lab.start_daemon("w1")
        assert_named(lab, "w1", "drops large ones", "drops large ones")
        subprocess.run([*nft, "delete", "table", "bridge", "mtu"], check=True, timeout=30)
        lab.wait_ready()
