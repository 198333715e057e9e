"""What a lab cannot show: systemd, cgroup v2, crun, AppArmor, memory pressure and a reboot."""

from __future__ import annotations

from tests.machines.conftest import wait_ready
from tests.machines.machine import Machine
from tests.support.lab import eventually


def wait_replicas(asked: Machine, service: str, count: int) -> None:
    def running() -> bool:
        said = asked.run("swarmctl service ls --format '{{.Name}} {{.Replicas}}'")
        assert f"{service} {count}/{count}" in said, said
        return True

    eventually(running, timeout=600, period=5)


def container_group(host: Machine, service: str) -> str:
    """The cgroup of the service's task on `host`."""
    running = "-f desired-state=running -f node=$(hostname)"
    task = host.run(f"swarmctl service ps --quiet --no-trunc {running} {service}").strip()
    return f"/sys/fs/cgroup/swarm/{task}"


def test_a_service_answers_on_every_host(swarm: list[Machine]) -> None:
    first = swarm[0]
    first.run("swarmctl service create --mode global --name web --publish 8080:80 web", timeout=900)
    for host in swarm:
        answers = {first.run(f"curl -sf http://{host.address}:8080/cgi-bin/whoami") for _ in range(6)}
        assert len(answers) > 1, answers


def test_limits_hold_with_cgroup_v2(swarm: list[Machine]) -> None:
    first = swarm[0]
    first.run(
        "swarmctl service create --mode global --name limited --limit-memory 64m --limit-cpu 0.5 --limit-pids 50 web",
        timeout=900,
    )
    group = container_group(first, "limited")
    limits = first.run(f"cat {group}/memory.max {group}/cpu.max {group}/pids.max").split()
    assert limits == [str(64 << 20), "50000", "100000", "50"]


def test_a_container_that_takes_too_much_memory_ends_alone(swarm: list[Machine]) -> None:
    first = swarm[0]
    first.run(
        "swarmctl service create --detach --name greedy --limit-memory 32m --restart-condition none --entrypoint /bin/busybox"
        " web sh -c 'x=x; while true; do x=$x$x; done'",
    )
    eventually(lambda: "memory limit" in first.run("swarmctl service ps --no-trunc greedy"), timeout=600, period=5)
    first.run("swarmctl service rm greedy")
    wait_replicas(first, "web", 3)


def test_apparmor_confines_containers(swarm: list[Machine]) -> None:
    group = container_group(swarm[0], "web")
    assert "swarm-default (enforce)" in swarm[0].run(f"cat /proc/$(head -1 {group}/cgroup.procs)/attr/current")


def test_crun_runs_containers_if_runc_is_missing(swarm: list[Machine]) -> None:
    last = swarm[2]
    last.run("apt-get remove -y -qq runc && systemctl restart swarmd", timeout=900)
    wait_ready(swarm[0], 3)
    swarm[0].run("swarmctl service update --force --quiet web", timeout=900)
    wait_replicas(swarm[0], "web", 3)
    monitor = last.run(f"pgrep -af conmon.*$(basename {container_group(last, 'web')})")
    assert "--runtime /usr/bin/crun" in monitor


def test_a_host_that_reboots_takes_up_its_work_again(swarm: list[Machine]) -> None:
    first, second = swarm[0], swarm[1]
    boot = second.run("cat /proc/sys/kernel/random/boot_id")
    second.run("systemd-run --on-active=1 systemctl reboot")
    eventually(lambda: second.run("cat /proc/sys/kernel/random/boot_id", timeout=60) != boot, timeout=1200, period=5)
    eventually(lambda: second.run("pgrep httpd"), timeout=1200, period=5)
    wait_ready(first, 3)
    wait_replicas(first, "web", 3)


def test_apparmor_denied_nothing_in_all_of_this(swarm: list[Machine]) -> None:
    for host in swarm:
        said = host.run("journalctl --no-pager _TRANSPORT=kernel | grep apparmor=")
        assert "profile_load" in said, said
        assert 'apparmor="DENIED"' not in said, said
