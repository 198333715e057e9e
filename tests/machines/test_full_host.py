"""A server with 2 GiB, on which a build and a leaking task each take all memory.

It has Debian 13, whose AppArmor also has a profile for crun.
"""

import re
from collections.abc import Iterator

import pytest

from tests.support.machines import disks, machine
from tests.support.machines.machine import Machine

MIB = 1 << 20
# The database is the largest process at any time, so without an order the kernel would choose it.
# dd keeps its buffer, because nothing reads it.
STACK = b"""
services:
  db:
    image: box
    command: [sh, -c, "dd if=/dev/zero bs=900M count=1 | sleep 1d"]
    volumes: ["data:/data"]
    deploy: {labels: {swarm.database: "true"}, resources: {reservations: {memory: 256M}}}
  web:
    image: box
    command: [httpd, -f, -h, /www]
    ports: ["8080:80"]
    security_opt: ["no-new-privileges:true"]
volumes: {data: {}}
"""
BOX = b"""FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox --install -s /bin && mkdir /www && echo hello >/www/index.html"]
"""
SETTINGS = "cat /proc/self/oom_score_adj /sys/fs/cgroup/cpu.weight /sys/fs/cgroup/io.weight"
GREEDY = "dd if=/dev/zero of=/dev/null bs=1800M count=1"
# Everything that must survive.
PROCESSES = "pgrep -f '[b]s=900M|[h]ttpd -f|[o]rchestrator.manager'; systemctl show -p MainPID swarmd"


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with machine.running([disks.installed("trixie")], tmp_path_factory.mktemp("machines"), memory=2048) as [host]:
        host.wait("swarmctl ps")
        host.run("swarmctl swarm init --dispatcher-heartbeat=20s --advertise-addr eth1")
        host.run(
            "mkdir box && cp /bin/busybox box && cat >box/Dockerfile && swarmctl image build -t box box", stdin=BOX
        )
        host.run("cat >compose.yaml && swarmctl stack deploy -c compose.yaml shop", stdin=STACK)
        host.wait(f"test $(ps -o rss= -C dd) -gt {900 << 10}")
        yield host


def of_process(host: Machine, pid: str, script: str) -> list[str]:
    """The words that the script prints. The command `pid` finds a process: `$p` is its directory in /proc, `$g` its cgroup."""
    find = f"p=/proc/$({pid}); g=/sys/fs/cgroup$(cut -d: -f3 $p/cgroup)"
    return host.run(f"{find}; {script}").split()


def test_the_database_and_the_node_survive_a_build_and_a_leak(host: Machine) -> None:
    before = host.run(PROCESSES)
    dockerfile = f"FROM box\nRUN {SETTINGS}; {GREEDY}\n".encode()
    said = host.run("mkdir big && cat >big/Dockerfile && ! swarmctl image build --progress plain big", stdin=dockerfile)
    print(said)
    host.run(f"swarmctl service create --detach --name leak --restart-max-attempts 2 box {GREEDY}")
    host.wait("test $(dmesg | grep -c oom-kill:) -ge 4")
    host.wait("swarmctl status | grep -q 'service leak ran out'")
    status = host.run("swarmctl status || true")
    print(status, host.run("swarmctl service ps --no-trunc leak; dmesg | grep oom-kill:; free -m"))

    assert host.run(PROCESSES) == before
    assert "exit code 137; it may have needed more memory than the node had free" in said
    status = " ".join(status.split())
    assert host.run(f"curl -sf http://{host.address}:8080/").strip() == "hello"
    assert "machine1 ran out of memory: the kernel killed dd in leak.1, dd in a build" in status
    assert "service leak ran out of memory on machine1" in status and "shop_db ran out" not in status
    assert "its host ran out of memory" in host.run("swarmctl service ps --no-trunc leak")
    events = host.run("swarmctl events --since 1h --until $(date +%s) --filter type=node; swarmctl node ls")
    assert "Ready" in events and "state.new=down" not in events, events
    assert re.findall(r"(?m)^#\d+ (?:[\d.]+ )?(?:default )?(\d+)$", said)[:3] == ["1000", "10", "10"], (
        "score and weights"
    )
    assert "global_oom" not in host.run("dmesg"), "the host had its reserve all the time"


def test_the_kernel_knows_the_order(host: Machine) -> None:
    total, limit, low = host.run(
        "free -b | awk '/^Mem/ {print $2}'; cd /sys/fs/cgroup/swarm; cat memory.max memory.low"
    ).split()
    assert 400 * MIB < int(total) - int(limit) < 500 * MIB and int(low) == 256 * MIB
    settings = "cat $p/oom_score_adj $g/cpu.weight $g/memory.low $g/io.weight"
    assert of_process(host, "pgrep -ox dd", settings) == ["-900", "400", str(256 * MIB), "default", "400"]
    assert of_process(host, "pgrep -ox httpd", settings) == ["0", "100", "0", "default", "100"]
    for daemon in ("systemctl show --value -p MainPID swarmd", "pgrep -of '[o]rchestrator.manager'"):
        assert of_process(host, daemon, "cat $p/oom_score_adj") == ["-999"]


def test_a_running_task_that_is_declared_a_database_gets_its_rank(host: Machine) -> None:
    host.run("swarmctl service create --name store --reserve-cpu 0.5 --mount src=rows,dst=/rows box sleep 1234")
    pid, settings = "pgrep -f '^sleep 1234'", "cat $p/oom_score_adj $g/cpu.weight $g/io.weight"
    assert of_process(host, pid, settings) == ["0", "150", "default", "100"]
    before = host.run(pid)
    host.run("swarmctl service update --label-add swarm.database=true store")
    host.wait("swarmctl exec store cat /proc/self/oom_score_adj | grep -x -e -900")
    assert of_process(host, pid, settings) == ["-900", "450", "default", "400"] and host.run(pid) == before


def test_commands_and_helpers_do_not_inherit_the_daemons_score(host: Machine) -> None:
    score = "cat /proc/self/oom_score_adj"
    assert host.run(f"swarmctl exec shop_db {score}; swarmctl exec shop_web {score}").split() == ["-900", "0"]
    assert host.run(f"swarmctl run --rm box {score}").split() == ["0"]
    host.run("swarmctl exec shop_db sleep 4321 >/dev/null 2>&1 </dev/null &")
    host.wait("pgrep -f '^sleep 4321'")
    assert of_process(host, "pgrep -nx holder", "cat $p/oom_score_adj") == ["0"]


def test_a_container_without_new_privileges_has_our_profile_alone(host: Machine) -> None:
    assert "crun" in host.run("cat /sys/kernel/security/apparmor/profiles")
    labels = host.run("swarmctl exec shop_web cat /proc/1/attr/current /proc/self/attr/current")
    assert labels.splitlines() == ["swarm-default (enforce)"] * 2
    assert "rc=143" in host.run("swarmctl exec shop_web sh -c 'sleep 100 & kill $! && wait $!; echo rc=$?'")
    assert 'apparmor="DENIED"' not in host.run("dmesg")
