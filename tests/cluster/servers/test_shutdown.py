"""Reboots and a stopped swarmd, as containers, clients and the journal see them."""

import json

from tests.support.servers import Host, Site, load
from tests.support.waiting import eventually

# Notes each start and signal in /data/log. It outlasts its grace period, and its child must get no signal at all.
WITNESS = (
    'note() { echo "$1" >>/data/log; }; trap "note TERM" TERM; trap "note INT" INT; '
    '(trap "note child" TERM; while :; do sleep 1; done) & note start; while :; do sleep 0.1; done'
)
# Needs a moment to exit.
SLOW = 'trap "sleep 1; echo done >>/data/log; exit" USR1; echo start >>/data/log; while :; do sleep 0.1; done'
DOCKER_PS = """python3 -c '
import socket
client = socket.socket(socket.AF_UNIX)
client.connect("/run/docker.sock")
client.sendall(b"GET /containers/json HTTP/1.1\\r\\nHost: docker\\r\\nConnection: close\\r\\n\\r\\n")
print(client.makefile().read())'"""


def notes(host: Host, volume: str) -> list[str]:
    return host.run(f"cat /var/lib/swarm/volumes/{volume}/log", check=False).stdout.split()


def trust_routes(site: Site) -> None:
    site.laptop.put("routes.pem", site.hosts[0].swarmctl("route", "ca").stdout)


def start_containers(host: Host, name: str) -> None:
    """Two standalone containers, each with a volume of the same name."""
    host.swarmctl(
        *("run", "-d", "--name", f"{name}-stubborn", "--restart", "unless-stopped", "-v", f"{name}-stubborn:/data"),
        *("--stop-signal", "SIGINT", "--stop-timeout", 1, "--log-driver", "journald"),
        *("web", "sh", "-c", f"echo to-the-journal; {WITNESS}"),
    )
    host.swarmctl(
        *("run", "-d", "--name", f"{name}-slow", "-v", f"{name}-slow:/data", "--stop-signal", "SIGUSR1"),
        *("--stop-timeout", 600, "web", "sh", "-c", SLOW),
    )
    eventually(lambda: notes(host, f"{name}-stubborn") and notes(host, f"{name}-slow"), timeout=120)


def start_task(manager: Host, host: Host, name: str) -> None:
    """A service on `host`, with a volume of the same name."""
    manager.swarmctl(
        *("service", "create", "--name", name, "--constraint", f"node.hostname=={host.name}"),
        *("--mount", f"source={name},target=/data", "--restart-condition", "none", "--detach"),
        *("--stop-signal", "SIGINT", "--stop-grace-period", "1s", "web", "sh", "-c", WITNESS),
    )
    eventually(lambda: notes(host, name), timeout=120)


def check_task(host: Host, name: str) -> None:
    """After the reboot. It also fits a standalone container that restarts."""
    eventually(lambda: notes(host, name).count("start") == 2, timeout=120)
    assert notes(host, name) == ["start", "INT", "start"]


def check_containers(host: Host, name: str) -> None:
    """After the reboot."""
    check_task(host, f"{name}-stubborn")
    assert notes(host, f"{name}-slow") == ["start", "done"]
    _, shipped, since = host.run("journalctl --boot=-1 --output=cat").stdout.rpartition("to-the-journal")
    assert shipped and "the host is shutting down" in since
    for trouble in (
        "has not stopped",
        "Failed with result",
        "timed out. ",
        "remains running after unit stopped",
        "unclean termination",
    ):
        assert trouble not in since


def test_a_reboot_replaces_tasks_and_stops_each_container_by_its_settings(swarm: Site) -> None:
    manager, *workers = swarm.hosts
    manager.swarmctl("service", "create", "--name", "each", "--mode", "global", "--domain", "each.test,port=80", "web")
    trust_routes(swarm)
    swarm.each(lambda host: swarm.check_https(host, "each.test"))
    manager.swarmctl("node", "update", "--availability", "pause", manager.name)
    health = "--health-cmd", "wget -qO- 127.0.0.1", "--health-interval", "1s"
    manager.swarmctl("service", "create", "--name", "only", "-p", "8080:80", *health, "--update-monitor", "1s", "web")
    manager.swarmctl("node", "update", "--availability", "active", manager.name)
    swarm.each(lambda host: (start_containers(host, "up"), start_task(manager, host, f"up-{host.name}")), workers)

    with load(swarm, [f"http://{manager.address}:8080/"]) as requests:
        swarm.each(Host.reboot, workers)
    assert not requests.lost

    for host in workers:
        check_containers(host, "up")
        check_task(host, f"up-{host.name}")
        swarm.check_https(host, "each.test")
        assert "Failed" not in manager.swarmctl("service", "ps", f"up-{host.name}").stdout
    assert manager.swarmctl("node", "ls", "--format", "{{.Availability}}").stdout.split() == ["Active"] * 3
    eventually(lambda: "3/3" in manager.swarmctl("service", "ls", "--filter", "name=each").stdout, timeout=120)


def test_a_stopped_swarmd_leaves_containers_running_until_their_lease_ends_or_the_host_shuts_down(swarm: Site) -> None:
    manager, *_ = hosts = swarm.hosts[:2]
    manager.swarmctl("service", "create", "--name", "each", "--mode", "global", "web")
    elsewhere = "--constraint", f"node.hostname=={swarm.hosts[2].name}"
    manager.swarmctl("service", "create", "--name", "site", *elsewhere, "--domain", "site.test,port=80", "web")
    trust_routes(swarm)

    def stop_and_start(host: Host) -> None:
        leased = f"leased-{host.name}"
        manager.swarmctl("volume", "create", "--copies", 1, "--failover", "1h", leased)
        start_containers(host, "down")
        start_task(manager, host, leased)
        (task,) = eventually(lambda: json.loads(host.run("cat /run/swarm/leases").stdout), timeout=120)

        swarm.check_https(host, "site.test")
        proxy = host.run("pgrep -u haproxy").stdout
        host.run("chgrp root /run/docker.sock; systemctl stop swarmd")
        host.run("kill $(pgrep -f '[a]gent.volumes.guard')")
        assert "swarmd" in host.run(DOCKER_PS).stdout
        assert "swarmd does not run" in host.swarmctl("ps", check=False).stderr
        eventually(lambda: not host.run(f"cat /sys/fs/cgroup/swarm/{task}/cgroup.procs").stdout, timeout=120, period=1)
        assert notes(host, "down-stubborn") == ["start"]
        swarm.check_https(host, "site.test")

        host.run("systemctl start swarmd")
        eventually(lambda: host.run(f"{DOCKER_PS} | grep '200 OK'").stdout, timeout=120)
        assert host.run("stat -c %G /run/docker.sock /run/swarm/swarmd.sock").stdout.split() == ["docker", "swarm"]
        eventually(
            lambda: "lease" in manager.swarmctl("service", "ps", "--format={{.Error}}", leased).stdout, timeout=120
        )
        assert host.run("pgrep -u haproxy").stdout == proxy

    swarm.each(stop_and_start, hosts)
    for host in hosts:
        entries = [json.loads(line) for line in host.run("journalctl -b -u swarmd -o json").stdout.splitlines()]
        seen = {(entry["SYSLOG_IDENTIFIER"], entry["PRIORITY"]) for entry in entries}
        assert {("swarmd", "6"), ("swarm-resolver", "6"), ("swarm-docker-api", "6"), ("swarm-guard", "4")} <= seen
        assert (("swarm-manager", "6") in seen) == (host is manager)

    # The manager's host goes down too.
    swarm.each(lambda host: start_task(manager, host, f"down-{host.name}"), hosts)
    swarm.each(lambda host: host.run("systemctl stop swarmd"), hosts)
    swarm.each(Host.reboot, hosts)
    swarm.wait_ready()
    for host in hosts:
        check_containers(host, "down")
        check_task(host, f"down-{host.name}")
