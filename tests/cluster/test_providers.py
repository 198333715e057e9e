"""Hosts as cloud providers deliver them: behind 1:1 NAT, and with routes to private networks."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.hosts import join, run_in
from tests.support.labs.secret_page import project
from tests.support.labs.wire import Pair
from tests.support.nat import one_to_one
from tests.support.waiting import eventually

# Each task is healthy only after it has reached the other service.
STACK = """
x-meeting: &meeting
  image: shop
  healthcheck: {test: [CMD, test, -s, /met], interval: 500ms, start_period: 120s, start_interval: 500ms}
services:
  one:
    <<: *meeting
    command: [sh, -c, 'httpd -h /www; until timeout 3 wget -qO /met two; do sleep 0.3; done; exec sleep 600']
    deploy: {mode: global, update_config: {monitor: 100ms}}
  two:
    <<: *meeting
    command: [sh, -c, 'httpd -h /www; until timeout 3 wget -qO /met one; do sleep 0.3; done; exec sleep 600']
    deploy: {endpoint_mode: dnsrr, update_config: {monitor: 100ms}}
"""


@pytest.fixture
def cloud() -> Iterator[TestLab]:
    """Two hosts in no swarm. Their addresses in the lab are now their public ones."""
    with ExitStack() as routers, temporary_lab(1, 1, with_registry=False) as lab:
        for host, private in zip(reversed(lab.layout.hosts), ("172.31.5.5", "10.0.0.77"), strict=True):
            lab.swarmctl("swarm", "leave", "--force", node=host.name)
            subprocess.run(["ip", "netns", "add", host.router_namespace], check=True)
            routers.callback(subprocess.run, ["ip", "netns", "delete", host.router_namespace], capture_output=True)
            run_in(host.namespace, "sh", "-ec", f"router={host.router_namespace}{one_to_one(host.address, private)}")
        yield lab


def status(lab: TestLab) -> str:
    return " ".join(lab.run("status").stdout.split())


def test_a_swarm_across_two_clouds(cloud: TestLab, tmp_path: Path) -> None:
    lab, (first, second) = cloud, cloud.layout.hosts
    run_in(first.namespace, "ip", "route", "add", "10.1.0.0/16", "dev", "eth0", "table", "52")
    init = ("swarm", "init", "--firewall", "--allow-from", second.address, "--dispatcher-heartbeat=5s")
    assert "not an address of this host" in lab.refused(*init, "--advertise-addr=10.0.0.78", node="m1")[1]
    init = (*init, "--advertise-addr", first.address, "--no-encrypted")
    lab.swarmctl(*init, node="m1")
    assert "listen at all" in " ".join(
        join(lab, "w1", "--advertise-addr", second.address, "--listen-addr=172.31.5.5").stderr.split()
    )
    done = join(lab, "w1", "--advertise-addr", second.address)
    assert done.returncode == 0 and "warning" not in done.stderr, done.stderr
    assert {"10.2.0.0/20", "10.2.16.0/20"} <= {one.get("subnet") for one in lab.json("network", "ls")}

    lab.swarmctl("image", "build", "-t", "shop", project(tmp_path))
    (tmp_path / "compose.yaml").write_text(STACK)
    lab.swarmctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "pair", timeout=180)
    pair = Pair(lab, "pair_one", "m1", "w1")
    pair.wait_connected()
    lab.swarmctl("swarm", "update", "--encrypted", "--allow-from-rm", second.address)
    pair.wait_connected()
    lab.swarmctl("node", "promote", "w1")
    eventually(lambda: lab.nodes()["w1"].get("manager_status") in ("Leader", "Reachable"), timeout=90)
    eventually(lambda: lab.run("doctor").returncode == 0, timeout=90, period=1)

    # Routes that come later.
    lab.swarmctl("run", "-d", "--name=alone", "shop", node="m1")
    run_in(first.namespace, "ip", "route", "add", "172.17.9.0/24", "dev", "eth0")
    run_in(second.namespace, "ip", "route", "add", "10.2.0.0/16", "dev", "eth0")
    for text in ("overlaps the host network 10.2.0.0/16 on w1", "overlaps with its route to 172.17.9.0/24"):
        eventually(lambda text=text: text in status(lab), timeout=60, period=0.5)
    lab.swarmctl("restart", "alone", node="m1")
    eventually(lambda: "172.17.9.0/24" not in status(lab), timeout=60, period=0.5)

    lab.swarmctl("swarm", "leave", "--force", node="w1")
    run_in(second.namespace, "sh", "-c", f"! ip route show table local | grep -F {second.address}")
