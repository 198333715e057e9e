"""What needs a kernel of its own: cgroup limits, memory pressure, AppArmor, crun on Debian 12, and a real reboot."""

from tests.support.machines.machine import Machine
from tests.support.waiting import eventually

REHEARSED = b"""
x-release: {rehearse: true, checks: {app: /bin/busybox test -s /data/log}}
services:
  app:
    build: .
    command: [/bin/busybox, sh, -c, "cat /version >>/data/log; exec sleep 1d"]
    stop_signal: SIGKILL
    volumes: ["data:/data"]
volumes: {data: {}}
"""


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
    first.run("swarmctl service create --mode global --name web --publish 8080:80 web")
    first.run(f"swarmctl image pull web --node {swarm[1].name}")  # for its standalone containers
    for host in swarm:
        answers = first.run(f"for n in $(seq 20); do curl -sf http://{host.address}:8080/cgi-bin/whoami || exit; done")
        assert len(set(answers.splitlines())) > 1, answers


def test_limits_hold_with_cgroup_v2(swarm: list[Machine]) -> None:
    first = swarm[0]
    first.run(
        "swarmctl service create --mode global --name limited --limit-memory 64m --limit-cpu 0.5 --limit-pids 50 web",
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
    wait_replicas(first, "web", 2)


def test_apparmor_confines_containers(swarm: list[Machine]) -> None:
    group = container_group(swarm[0], "web")
    assert "swarm-default (enforce)" in swarm[0].run(f"cat /proc/$(head -1 {group}/cgroup.procs)/attr/current")


def test_processes_without_new_privileges_can_signal_each_other(swarm: list[Machine]) -> None:
    """The crun of Debian 13 would stack our AppArmor profile on its own for these."""
    script = "cat /proc/self/attr/current; sleep 100 & kill $! && wait $!; echo rc=$?"
    for host in swarm:
        said = host.run(f"swarmctl run --rm --security-opt no-new-privileges web sh -c '{script}'")
        assert "swarm-default (enforce)" in said.splitlines() and "rc=143" in said, said


def test_doctor_passes_with_real_containers(swarm: list[Machine]) -> None:
    said = swarm[0].run("swarmctl doctor --full --timeout 5m", timeout=3600)
    assert "17 checks: 17 passed" in said, said


def test_a_push_is_rehearsed_and_released(swarm: list[Machine]) -> None:
    """The worker's sshd serves the repository. The leader fetches and deploys it in its sandbox."""
    first, server = swarm
    key = first.run("ssh-keygen -q -t ed25519 -N '' -f deploy-key && cat deploy-key.pub")
    server.run("mkdir -p .ssh && cat >>.ssh/authorized_keys", stdin=f"\n{key}".encode())
    server.run("git init -q -b main shop && cat >shop/compose.yaml", stdin=REHEARSED)
    server.run("cat >shop/Dockerfile", stdin=b"FROM web\nCOPY version /built\nRUN cp /built /version\nENTRYPOINT []\n")

    def commit(version: str) -> None:
        author = "-c user.name=Ann -c user.email=ann@example.com"
        server.run(f"cd shop && echo {version} >version && git add . && git {author} commit -qm {version}")

    commit("A")
    url = f"ssh://root@{server.address}/root/shop"
    first.run(f"swarmctl stack follow --ssh-key deploy-key --interval 1h {url} shop", timeout=1800)
    commit("B")
    said = first.run("swarmctl source sync shop", timeout=1800)
    assert "The rehearsal has passed" in said, said
    assert first.run("swarmctl exec shop_app cat /data/log").split() == ["A", "B"]  # nothing of the clone
    first.run("swarmctl stack rm shop")


def test_crun_runs_containers_and_runc_does_if_crun_is_missing(swarm: list[Machine]) -> None:
    first = swarm[0]
    for host in swarm:
        assert "--runtime /usr/bin/crun" in host.run("pgrep -a conmon")
    first.run("rm /usr/bin/crun && systemctl restart swarmd")
    first.wait("swarmctl ps")
    first.run("swarmctl run --detach --memory 64m web")
    assert "/runc " in first.run("pgrep -a conmon")


def test_a_host_that_reboots_stops_its_containers_and_takes_up_its_work_again(swarm: list[Machine]) -> None:
    first, second = swarm
    script = 'trap "touch /out/stopped; exit" USR1; touch /out/started; sleep 9999 & wait'
    second.run(f"mkdir out && swarmctl run --detach --stop-signal USR1 -v /root/out:/out web sh -c '{script}'")
    second.wait("test -e out/started")
    second.run("touch /run/before && systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
    second.wait("test ! -e /run/before && pgrep httpd")
    assert "stopped" in second.run("ls out")
    wait_replicas(first, "web", 2)
    first.wait(f"curl -sf -m 60 http://{second.address}:8080/")


def test_apparmor_denied_nothing_in_all_of_this(swarm: list[Machine]) -> None:
    for host in swarm:
        said = host.run("journalctl --no-pager _TRANSPORT=kernel | grep apparmor=")
        assert "profile_load" in said, said
        assert 'apparmor="DENIED"' not in said, said
