"""Fills a swarm of one manager and one worker with every kind of object, in good and failed states.

It uses only Docker's client, so it works on our swarm and on Docker's. The finished scene is still: no task starts or
stops any more, so two readings get the same answer. Tests must not change it.
"""

import shlex
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from tests.support.docker26 import Client
from tests.support.image_archives import busybox
from tests.support.waiting import eventually

IMAGE = "box:1"
IDLE = f"{IMAGE} sleep 100000"
# Docker keeps only 256 events, and each health check causes three.
HEALTHY = (
    "--health-cmd true --health-interval 1h --health-retries 5 --health-start-period 1m --health-start-interval 1s"
)
ON_MANAGER = "--constraint node.role==manager"
STACK = f"""
version: "3.8"
services:
  front:
    image: {IMAGE}
    command: [sleep, "100000"]
    stop_signal: KILL
    ports: ["8090:80"]
    volumes: ["files:/files"]
    secrets: [key]
    configs: [page]
    deploy: {{labels: {{tier: front}}, placement: {{constraints: [node.role==manager]}}}}
volumes: {{files: {{}}}}
secrets: {{key: {{file: ./text}}}}
configs: {{page: {{file: ./text}}}}
"""
# The flags of `service create`, by the name of the service.
SERVICES = {
    "plain": f"{ON_MANAGER} {IDLE}",
    "web": f"""
        --replicas 2 --label tier=web --container-label kind=web --env A=1 --hostname web --workdir /bin --user 0:0
        --network name=back,alias=www --publish 8080:80 --publish 8053:53/udp --secret password --config settings
        --mount type=volume,source=data,target=/data --mount type=tmpfs,target=/scratch,tmpfs-size=1m
        --limit-cpu 0.5 --limit-memory 64m --limit-pids 100 --reserve-cpu 0.01 --reserve-memory 8m
        --host db:10.99.9.9 --dns-search shop.test --cap-add NET_ADMIN --ulimit nofile=512:1024 --stop-grace-period 3s
        --sysctl net.core.somaxconn=512 --update-parallelism 2 --update-delay 1s --update-order start-first
        --restart-condition on-failure --restart-delay 2s --restart-window 1m --replicas-max-per-node 2
        --placement-pref spread=node.labels.zone {ON_MANAGER} {HEALTHY} {IDLE}""",
    "direct": f"--endpoint-mode dnsrr --network back --publish mode=host,published=8081,target=80 {ON_MANAGER} {IDLE}",
    "everywhere": f"--mode global {IDLE}",
    "moved": f"--constraint node.labels.closed!=yes {IDLE}",
    "stopped": f"--replicas 0 {IDLE}",
    "pending": f"--constraint node.labels.zone==nowhere {IDLE}",
    "crashing": f"--restart-max-attempts 1 --restart-delay 1s {ON_MANAGER} {IMAGE} sh -c 'echo bye; exit 3'",
    "unstartable": f"--restart-condition none {ON_MANAGER} {IMAGE} missing",
    "rejected": f"--restart-condition none --mount type=bind,source=/no/such/path,target=/x {ON_MANAGER} {IDLE}",
    "job": f"--mode replicated-job --replicas 2 --max-concurrent 1 {ON_MANAGER} {IMAGE} echo done",
    "global-job": f"--mode global-job {ON_MANAGER} {IMAGE} echo done",
    "updated": f"--update-monitor 1s {ON_MANAGER} {IDLE}",
    "paused": f"--update-monitor 1m --restart-condition none {ON_MANAGER} {IDLE}",
    "rolled-back": f"--update-monitor 1m --update-failure-action rollback --rollback-monitor 1s {ON_MANAGER} {IDLE}",
}
# The arguments of `service update`, and the state in which the update ends.
UPDATES = {
    "updated": ("--env-add B=2", "completed"),
    "paused": ("--args false", "paused"),
    "rolled-back": ("--args false", "rollback_completed"),
}
# The states of the tasks in the finished scene. A rejected task counts as failed.
TASKS = {
    "plain": {"running": 1},
    "web": {"running": 2},
    "direct": {"running": 1},
    "everywhere": {"running": 1},
    "moved": {"running": 1, "shutdown": 1},
    "pending": {"pending": 1},
    "crashing": {"failed": 2},
    "unstartable": {"failed": 1},
    "rejected": {"failed": 1},
    "job": {"complete": 2},
    "global-job": {"complete": 1},
    "updated": {"running": 1, "shutdown": 1},
    "paused": {"failed": 1, "shutdown": 1},
    "rolled-back": {"running": 1},
    "shop_front": {"running": 1},
}
# The commands that make the standalone containers of the manager, by their names.
CONTAINERS = {
    "running": f"run --detach --label kind=alone --publish 8070:80 --volume spare:/spare {HEALTHY} {IDLE}",
    "attached": f"run --detach --network back {IDLE}",
    "frozen": f"run --detach --network local {IDLE}",
    "exited": f"run --detach {IMAGE} sh -c 'echo bye; exit 3'",
    "created": f"create {IDLE}",
}
TIMEOUT = 120.0


@dataclass(frozen=True)
class Scene:
    """The clients of both hosts. The events of the scene lie between `since` and `until`."""

    manager: Client
    worker: Client
    since: str
    until: str


def play(manager: Client, worker: Client, directory: Path) -> Scene:
    """Neither host needs a registry. `directory` gets the files of the stack."""
    manager("swarm", "ca", "--rotate", timeout=TIMEOUT)
    since = f"{time.time():.9f}"
    for host in (manager, worker):
        host("import", "--change", "LABEL made=here", "--change", "CMD sh", "-", IMAGE, stdin=busybox())
    _create_resources(manager)
    _create_services(manager, directory)
    _create_containers(manager)
    _update_services(manager)
    _drain(manager, node_id(worker))
    for service, states in TASKS.items():
        _wait_for_tasks(manager, service, states)
    return Scene(manager, worker, since, f"{time.time():.9f}")


def node_id(host: Client) -> str:
    return host("info", "--format", "{{.Swarm.NodeID}}")


def _create_resources(docker: Client) -> None:
    for line in (
        f"node update --label-add zone=a --label-add closed=yes {node_id(docker)}",
        "network create --driver overlay --attachable --label tier=back --subnet 10.99.1.0/24 back",
        "network create --driver overlay --internal unused",
        "network create local",
        "secret create --label tier=web password -",
        "config create --label tier=web settings -",
        "config create --template-driver golang template -",
        "volume create --label tier=none spare",
    ):
        docker(*line.split(), stdin=b"text")


def _create_services(docker: Client, directory: Path) -> None:
    for name, flags in SERVICES.items():
        docker(*shlex.split(f"service create --detach --no-resolve-image --stop-signal KILL --name {name} {flags}"))
    (directory / "text").write_text("text")
    (directory / "compose.yaml").write_text(STACK)
    docker("stack", "deploy", "--resolve-image", "never", "--compose-file", directory / "compose.yaml", "shop")


def _create_containers(docker: Client) -> None:
    for name, line in CONTAINERS.items():
        command, *flags = shlex.split(line)
        docker(command, "--name", name, "--stop-signal", "KILL", *flags)
    docker("pause", "frozen")
    docker("wait", "exited")
    _wait_for(docker, "container inspect running --format {{.State.Health.Status}}", "healthy")


def _update_services(docker: Client) -> None:
    for name, (flags, _) in UPDATES.items():
        _wait_for_tasks(docker, name, {"running": 1})
        docker("service", "update", "--detach", "--no-resolve-image", *flags.split(), name)
    for name, (_, state) in UPDATES.items():
        _wait_for(docker, f"service inspect {name} --format {{{{.UpdateStatus.State}}}}", state)


def _drain(docker: Client, node: str) -> None:
    _wait_for_tasks(docker, "everywhere", {"running": 2})
    _wait_for_tasks(docker, "moved", {"running": 1})
    docker("node", "update", "--label-rm", "closed", node_id(docker))  # without a successor, only Docker stops a task
    docker("node", "update", "--availability", "drain", node)


def _wait_for(docker: Client, line: str, output: str) -> None:
    def check() -> bool:
        assert (found := docker(*line.split())) == output, f"docker {line}: {found}"
        return True

    eventually(check, timeout=TIMEOUT, period=0.5)


def _wait_for_tasks(docker: Client, service: str, states: dict[str, int]) -> None:
    """Waits until the service has at least these tasks."""

    def check() -> bool:
        lines = docker("service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", service).splitlines()
        found = Counter(line.split()[0].lower().replace("rejected", "failed") for line in lines)
        assert found >= Counter(states), f"{service}: {lines}"
        return True

    eventually(check, timeout=TIMEOUT, period=0.5)
