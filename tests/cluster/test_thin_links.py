"""Copies, moves and images cross a link of 8 Mbit/s that has a gap every 25 s. No byte may be sent much more than once.

The swarm has the default heartbeat, so each gap also takes the host down.
"""

import json
import os
import random
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path

import pytest
from swarm.rpc.keepalive import GAP_TIMEOUT
from swarm.specs.images.platforms import architecture_of

from orchestrator.lab.quickstart import BUSYBOX
from tests.support import commands
from tests.support.image_archives import SmallImage, classic_archive, tar_of
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.waiting import eventually

pytestmark = pytest.mark.exclusive

SIZE, MAX_RATIO = 30_000_000, 1.2
GAPS, PERIOD = (10, 3, 6), 25  # seconds
TIMEOUT = 200.0
BASE = tar_of({"busybox": BUSYBOX.read_bytes()})


def run_in(namespace: str, command: str, stdin: str = "") -> str:
    words = ["nsenter", f"--net=/run/netns/{namespace}", *command.split()]
    return subprocess.run(words, input=stdin, text=True, capture_output=True, check=True, timeout=30).stdout


@contextmanager
def gap(lab: TestLab, host: str) -> Iterator[None]:
    hooks = ("prerouting", "iifname"), ("postrouting", "oifname")
    chains = "".join(f"chain {at} {{ type filter hook {at} priority 0; {key} {host} drop; }}\n" for at, key in hooks)
    run_in(lab.layout.switch_namespace, "nft -f -", f"table bridge gap {{\n{chains}}}\n")
    try:
        yield
    finally:
        run_in(lab.layout.switch_namespace, "nft delete table bridge gap")


@contextmanager
def bad_link(lab: TestLab, host: str, *, sends: bool) -> Iterator[None]:
    """Checks at the end how much the host has sent, or else received."""
    place, device = (lab.host(host).namespace, "eth0") if sends else (lab.layout.switch_namespace, host)
    ended = threading.Event()

    def make_gaps() -> None:
        pause = PERIOD / 2
        for seconds in cycle(GAPS):
            if ended.wait(pause):
                return
            with gap(lab, host):
                ended.wait(seconds)
            pause = PERIOD - seconds

    run_in(place, f"tc qdisc add dev {device} root tbf rate 8mbit burst 32k latency 50ms")
    thread = threading.Thread(target=make_gaps)
    thread.start()
    try:
        yield
        ratio = json.loads(run_in(place, f"tc -s -j qdisc show dev {device}"))[0]["bytes"] / SIZE
        print(f"the link has carried {ratio:.3f} times the size")
        assert 1 < ratio <= MAX_RATIO
    finally:
        ended.set()
        thread.join()
        run_in(place, f"tc qdisc del dev {device} root")
    lab.wait_ready()


def archive_of(name: str, directory: Path, *, large: bool = True) -> str:
    """A new image. Only the layer with busybox is shared."""
    layers = [BASE, tar_of({"large": random.randbytes(SIZE if large else 1)})]
    image = SmallImage(layers, architecture_of(os.uname().machine), command=("/busybox", "sleep", "1000"))
    (directory / "image.tar").write_bytes(classic_archive({f"{name}:1": image}))
    return str(directory / "image.tar")


def create(lab: TestLab, name: str, image: str, host: str, *flags: str) -> None:
    placement = f"--constraint=node.hostname=={host}"
    lab.swarmctl("service", "create", "-d", f"--name={name}", "--stop-grace-period=0s", placement, *flags, image)


@pytest.fixture(scope="module")
def two_hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestLab]:
    with temporary_lab(1, 1) as lab:
        isolate(lab, "m1", "w1")
        lab.use_default_heartbeat()
        lab.swarmctl("swarm", "update", "--default-registry=")
        lab.swarmctl("image", "load", "-i", archive_of("base", tmp_path_factory.mktemp("base"), large=False), node="m1")
        lab.swarmctl("image", "push", "base:1", node="m1")
        lab.swarmctl("image", "pull", "base:1", "--node", "w1")
        yield lab


@pytest.fixture
def lab(two_hosts: TestLab) -> Iterator[TestLab]:
    yield two_hosts
    two_hosts.wait_ready()
    two_hosts.remove_services()
    two_hosts.swarmctl("swarm", "update", "--default-registry=")


def fill_volume(lab: TestLab, name: str, host: str) -> bytes:
    create(lab, name, "base:1", host, f"--mount=source={name},target=/data")
    lab.wait_running(name, 1)
    content = random.randbytes(SIZE)
    (lab.host(host).state_directory / "volumes" / name / "large").write_bytes(content)
    lab.swarmctl("service", "update", f"--constraint-rm=node.hostname=={host}", "--update-monitor=1s", name)
    return content


@pytest.mark.parametrize("restarted", [False, True])
def test_a_first_copy(lab: TestLab, restarted: bool) -> None:
    name = f"copied{restarted:d}"
    content, place = fill_volume(lab, name, "w1"), lab.host("m1").state_directory / "volumes/.copies" / name
    with bad_link(lab, "w1", sends=True):
        lab.swarmctl("volume", "create", "--copies=1", name)
        if restarted:
            eventually(lambda: any(each.stat().st_size > SIZE / 4 for each in place.glob("incoming/content/.l*")))
            lab.kill("m1")
            lab.start("m1")
        eventually((place / "complete").exists, timeout=TIMEOUT)
    assert (place / "complete/content/large").read_bytes() == content


@pytest.mark.parametrize(("source", "target"), [("w1", "m1"), ("m1", "w1")])
def test_a_move(lab: TestLab, source: str, target: str) -> None:
    name = f"from-{source}"
    content = fill_volume(lab, name, source)
    with bad_link(lab, "w1", sends=source == "w1"):
        lab.swarmctl("service", "move", name, target, node="m1", timeout=TIMEOUT)
    assert [task.node for task in lab.wait_running(name, 1)] == [target]
    assert (lab.host(target).state_directory / "volumes" / name / "large").read_bytes() == content


@pytest.mark.parametrize("restarted", [False, True])
def test_an_image_from_a_peer(lab: TestLab, tmp_path: Path, restarted: bool) -> None:
    name = f"own{restarted:d}"
    partial = lab.host("w1").state_directory / "images-partial"
    lab.swarmctl("image", "load", "-i", archive_of(name, tmp_path), node="m1")
    with bad_link(lab, "w1", sends=False):
        lab.swarmctl("image", "push", "--from=node", f"{name}:1", node="m1")
        create(lab, name, f"{name}:1", "w1")
        if restarted:
            eventually(lambda: any(each.stat().st_size > SIZE / 4 for each in partial.glob("*/*/files/large")))
            lab.kill_daemon("w1")
            lab.start_daemon("w1")
        lab.wait_running(name, 1, timeout=TIMEOUT)
    assert not list(partial.iterdir())


def test_an_image_from_a_registry(lab: TestLab, tmp_path: Path) -> None:
    lab.swarmctl("swarm", "update", f"--default-registry={lab.layout.registry}")
    lab.swarmctl("image", "load", "-i", archive_of("pulled", tmp_path), node="m1")
    lab.swarmctl("image", "push", "pulled:1", node="m1")
    with bad_link(lab, "w1", sends=False):
        create(lab, "pulled", "pulled:1", "w1")
        lab.wait_running("pulled", 1, timeout=TIMEOUT)


@pytest.mark.parametrize("host", ["m1", "w1"])
def test_an_upload_through_a_manager(lab: TestLab, tmp_path: Path, host: str) -> None:
    words = "image", "push", "-i", archive_of(f"via-{host}", tmp_path), f"via-{host}:1"
    laptop = lab.outside(tmp_path / f"laptop-{host}", "m1")
    with bad_link(lab, host, sends=False):
        done = commands.swarmctl(words, laptop, "", TIMEOUT)
        assert done.returncode == 0 and "to node w1" in done.stderr, done.stderr


def test_a_dead_node_does_not_delay_the_other_copy(lab: TestLab) -> None:
    lab.add("w2")
    isolate(lab, "w2")
    fill_volume(lab, "twice", "m1")
    run_in(lab.layout.switch_namespace, "tc qdisc add dev w2 root tbf rate 8mbit burst 32k latency 50ms")
    lab.swarmctl("volume", "create", "--copies=2", "twice")
    fast, slow = (lab.host(name).state_directory / "volumes/.copies/twice" for name in ("w1", "w2"))
    eventually(lambda: list(slow.glob("incoming/content/.large.*")))
    with gap(lab, "w2"):
        eventually((fast / "complete").exists, timeout=GAP_TIMEOUT / 2)
