"""A careless member meets the limits of the team, and harms nobody else.

Addresses on the manager's loopback interface stand in for the networks around the swarm.
"""

import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import faults
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.teams import Member, member_of
from tests.support.waiting import eventually

PUBLIC, DENIED, PRIVATE = "198.51.100.1", "203.0.113.1", "192.168.213.1"
PORT = 8300
QUICK = "--quiet --update-monitor 100ms --stop-signal KILL"
SLEEP = "base /bin/busybox sleep 1d"


def on_host(lab: TestLab, name: str, line: str) -> list[str]:
    return ["nsenter", f"--net={lab.host(name).namespace_path}", *shlex.split(line)]


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestLab]:
    (pages := tmp_path_factory.mktemp("pages")).joinpath("index.html").write_text("reached\n")
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        lab.import_busybox("base", "busybox")
        for address in (PUBLIC, DENIED, PRIVATE):
            subprocess.run(on_host(lab, "m1", f"ip address add {address}/32 dev lo"), check=True)
            subprocess.run(on_host(lab, "w1", f"ip route add {address} via {lab.host('m1').address}"), check=True)
        serve = f"busybox httpd -f -p 0.0.0.0:{PORT} -h {pages}"
        servers = [subprocess.Popen(on_host(lab, name, serve)) for name in ("m1", "w1")]
        try:
            yield lab
        finally:
            for server in servers:
                server.kill()
                server.wait()


def limited_member(lab: TestLab, team: str, directory: Path, flags: str = "") -> Member:
    member = member_of(lab, team, directory)
    lab.swarmctl("team", "update", "--constraint-add", "node.role == worker", *shlex.split(flags), team)
    return member


def reached(lab: TestLab, service: str, *places: str) -> list[str]:
    urls = " ".join(place if ":" in place else f"{place}:{PORT}" for place in places)
    script = (
        f"for url in {urls}; do /bin/busybox wget -q -O /dev/null http://$url/ 2>/dev/null && echo $url; done; true"
    )
    return lab.swarmctl("exec", service, "/bin/busybox", "sh", "-c", script).replace(f":{PORT}", "").split()


def test_a_task_reaches_only_what_its_team_may(swarm: TestLab, tmp_path: Path) -> None:
    ann = limited_member(swarm, "shop", tmp_path, f"--deny-add {DENIED}/24 --port-add 8301")
    serve = "base /bin/busybox sh -c 'echo > /index.html; exec /bin/busybox httpd -f -p 80 -h /'"
    ann.run(f"service create {QUICK} --name shop-web --publish 8301:80 --replicas 2 {serve}")
    tasks = swarm.running("shop-web")
    assert {task.node for task in tasks} == {"w1"}
    swarm.shell(f"service create {QUICK} --name other --network shop-default --constraint node.role==worker {SLEEP}")
    hosts = [swarm.host(name).address for name in ("m1", "w1")]
    places = [PUBLIC, DENIED, PRIVATE, hosts[1]]
    always = ["shop-web:80", *(f"{host}:8301" for host in hosts)]
    assert reached(swarm, "other", *places) == places
    assert reached(swarm, "shop-web", *places, *always) == [PUBLIC, *always]
    pids = ann.run(
        "exec shop-web /bin/busybox sh -c '/bin/busybox cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max; true'"
    )
    assert "4096" in pids.split()

    for address in (PRIVATE, hosts[1]):  # the node may have reported between the two attempts
        eventually(lambda address=address: f"{address}:{PORT}" in ann.run("status"))
    (note,) = (each for each in json.loads(ann.run("status --format json"))["findings"] if each["name"] == "shop-web")
    swarm.shell(note["advice"].partition("allow it: swarmctl ")[2])
    eventually(lambda: reached(swarm, "shop-web", *places) == [PUBLIC, PRIVATE, hosts[1]])
    eventually(lambda: "could not connect" not in ann.run("status"))
    swarm.shell("team update --allow-add egress --allow-add egress=0.0.0.0/0 shop")
    swarm.shell(f"team update --deny-add {PUBLIC} shop")
    eventually(lambda: reached(swarm, "shop-web", *places) == [PRIVATE, hosts[1]])
    swarm.shell(f"team update --allow-add egress={DENIED}:{PORT} shop")
    eventually(lambda: reached(swarm, "shop-web", *places) == [DENIED, PRIVATE, hosts[1]])
    assert {task.id for task in swarm.running("shop-web")} == {task.id for task in tasks}

    subprocess.run(on_host(swarm, "w1", "nft delete table ip swarm"), check=True)
    eventually(lambda: reached(swarm, "shop-web", *places) == [DENIED, PRIVATE, hosts[1]])
    swarm.shell("service rm shop-web other")
    eventually(lambda: b"egress" not in subprocess.check_output(on_host(swarm, "w1", "nft list ruleset")))


def test_a_build_has_the_limits_of_its_team(swarm: TestLab, tmp_path: Path) -> None:
    bob = limited_member(swarm, "blog", tmp_path, f"--deny-add {DENIED} --limit-build-memory 32m")

    def build(command: str, *, fails: bool = False) -> str:
        run = f'RUN ["/bin/busybox", "sh", "-c", "{command}"]'
        (tmp_path / "blog" / "context").mkdir(exist_ok=True)
        (tmp_path / "blog" / "context" / "Dockerfile").write_text(f"FROM base\n{run}\n")
        return bob.run(f"image build -t blog/app {tmp_path}/blog/context", fails=fails)

    fetch = f"/bin/busybox wget -O - http://%s:{PORT}/"
    assert "reached" in build(fetch % PUBLIC)
    assert all("No route to host" in build(fetch % address, fails=True) for address in (DENIED, PRIVATE))
    swarm.shell(f"team update --allow-add egress={PRIVATE} blog")
    assert "reached" in build(fetch % PRIVATE)
    assert "team's limit" in build("x=x; for n in $(/bin/busybox seq 28); do x=$x$x; done", fails=True)


def test_a_volume_above_the_limit_is_a_problem_of_its_team(swarm: TestLab, tmp_path: Path) -> None:
    member = limited_member(swarm, "wiki", tmp_path, "--limit-volume-size 2m")
    member.run(f"service create {QUICK} --name wiki-db --mount src=wiki-rows,dst=/rows {SLEEP}")
    member.run("exec wiki-db /bin/busybox dd if=/dev/zero of=/rows/big bs=1M count=3")
    eventually(lambda: "volume wiki-rows has reached the size limit" in swarm.run("status").stdout, timeout=120)
    assert "wiki-rows" in member.run("status", fails=True)
    member.run("exec wiki-db /bin/busybox rm /rows/big")
    eventually(lambda: "size limit" not in swarm.run("status").stdout, timeout=120)
    member.run("service rm wiki-db")


def test_the_only_manager_takes_writes_while_its_disk_is_full(tmp_path: Path) -> None:
    (file := tmp_path / "page").write_bytes(b"x" * 400_000)
    with (
        temporary_lab(1, 0, with_registry=False) as lab,
        lab.small_disk("m1", 400 << 20) as disk,
        faults.full_disk(disk),
    ):
        for number in range(24):  # more than a segment
            lab.swarmctl("config", "create", f"page-{number}", str(file))
        with faults.killed(lab, "m1"):
            pass
        eventually(lambda: len(lab.run("config", "ls", "--quiet").stdout.split()) == 24)
        lab.swarmctl("config", "rm", "page-0")
