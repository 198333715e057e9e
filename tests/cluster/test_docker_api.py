"""The real `docker` manages a lab, and a real Prometheus finds its tasks through Docker's API."""

import json
import os
import signal
import subprocess
import urllib.request
from pathlib import Path

from orchestrator.lab.layout import LabHost
from tests.support.lab import TestLab
from tests.support.labs.docker_client import Docker, docker
from tests.support.ports import free_port
from tests.support.programs import DOCKER
from tests.support.waiting import eventually

__all__ = ["docker"]

STACK = """
version: "3.8"
services:
  web:
    image: web
    command: [sh, -c, "echo ready; exec httpd -f -p 80 -h /www"]
    ports: ["8081:80"]
    configs: [{source: page, target: /www/page}]
    secrets: [page]
    networks: [front]
    deploy: {replicas: 2, restart_policy: {condition: on-failure}}
networks: {front: {}}
configs: {page: {file: ./page}}
secrets: {page: {file: ./page}}
"""
DISCOVERY = """
scrape_configs:
  - job_name: x
    dockerswarm_sd_configs: [{host: "unix://SOCKET", role: tasks, refresh_interval: 1s}]
"""


def test_docker_deploys_changes_and_removes_a_stack(lab: TestLab, docker: Docker, tmp_path: Path) -> None:
    (tmp_path / "stack.yaml").write_text(STACK)
    (tmp_path / "page").write_text("hello")
    docker("stack", "deploy", "-c", "stack.yaml", "shop")
    host = lab.layout.hosts[0].address
    assert eventually(lambda: lab.fetch(f"http://{host}:8081/page")) == "hello"
    assert eventually(lambda: "2/2" in docker("stack", "services", "shop"))
    assert docker("stack", "ps", "--format", "{{.Name}} {{.Image}}", "shop").count("web:latest") == 2
    assert eventually(lambda: docker("service", "logs", "--raw", "shop_web").count("ready") == 2)

    docker(
        "service", "update", "--quiet", "--update-monitor", "500ms", "--env-add", "A=1", "--replicas", "3", "shop_web"
    )
    assert len(lab.running("shop_web")) == 3
    assert "A=1" in docker("service", "inspect", "--pretty", "shop_web")
    docker("service", "rollback", "--detach", "shop_web")

    def all_managers_shown() -> bool:
        names = docker("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}")
        return names.count("Reachable") == 2 and f"{lab.leader()} Leader" in names

    eventually(all_managers_shown)  # a busy manager counts as unreachable for a moment

    docker("stack", "rm", "shop")
    assert docker("service", "ls", "--quiet") == ""


def test_docker_looks_into_containers_of_all_nodes(lab: TestLab, docker: Docker) -> None:
    lab.swarmctl("service", "create", "--name", "web", "--replicas", "2", "web", "sh", "-c", "echo ready; sleep 600")
    first, second = docker("ps", "--quiet", "--filter", "name=web").split()
    assert docker("exec", first, "sh", "-c", "echo out; echo err >&2; exit 7", exit_code=7) == "out\nerr\n"
    assert docker("exec", "--interactive", second, "cat", typed="typed\n" * 30_000) == "typed\n" * 30_000
    assert docker("exec", "--interactive", first, "head", "-n", "1", typed="typed\n" * 300_000) == "typed\n"
    assert "not found" in docker("exec", first, "no-such-program", exit_code=127)
    assert "not found" in docker("exec", "--detach", first, "no-such-program", exit_code=1)
    assert "/dev/pts/" in docker("exec", "-it", first, "tty", terminal=True)
    assert eventually(lambda: docker("logs", "web.1") == "ready\n")
    assert "sleep 600" in docker("top", first)
    assert docker("stats", "--no-stream", "--format", "{{.Name}} {{.PIDs}}").count("web.") == 2
    assert "true" in docker("inspect", "--format", "{{.State.Running}}", first)
    assert docker("inspect", "--format", "{{.Spec.Name}}", "web") == "web\n"  # the service


def test_each_node_has_a_socket_of_its_own(lab: TestLab) -> None:
    """Its process may exit or be killed at any time: clients find the next one."""

    def docker(host: LabHost, *arguments: str) -> str:
        environment = {**os.environ, "DOCKER_HOST": f"unix://{host.docker_socket}"}
        command = [DOCKER, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=90, env=environment, check=False)
        return done.stdout + done.stderr

    manager, worker = lab.layout.hosts[0], lab.layout.hosts[-1]
    assert (manager.role, worker.role) == ("manager", "worker")
    names = docker(manager, "node", "ls", "--format", "{{.Hostname}}").split()
    assert set(names) == {host.name for host in lab.layout.hosts}
    os.kill(int((manager.run_directory / "docker-api.pid").read_text()), signal.SIGKILL)
    assert docker(manager, "node", "ls", "--format", "{{.Hostname}}").split() == names
    assert "This node is not a swarm manager" in docker(worker, "node", "ls")
    lab.swarmctl("service", "create", "--name", "web", "--mode", "global", "web")
    assert docker(worker, "ps", "--format", "{{.Names}}").startswith("web.")  # its own task only
    assert docker(worker, "exec", docker(worker, "ps", "--quiet").strip(), "echo", "inside") == "inside\n"
    assert (
        docker(worker, "info", "--format", "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}") == "active false\n"
    )


def test_prometheus_finds_tasks_through_dockers_api(lab: TestLab, docker: Docker, tmp_path: Path) -> None:
    lab.swarmctl("service", "create", "--name", "web", "--publish", "8082:80", "--replicas", "2", "web")
    configuration = tmp_path / "prometheus.yml"
    configuration.write_text(DISCOVERY.replace("SOCKET", str(tmp_path / "docker.sock")))
    address = f"127.0.0.1:{free_port()}"
    command = ["prometheus", f"--config.file={configuration}", f"--storage.tsdb.path={tmp_path / 'data'}"]
    with subprocess.Popen([*command, f"--web.listen-address={address}"], stderr=subprocess.DEVNULL) as process:
        try:

            def found() -> bool:
                with urllib.request.urlopen(f"http://{address}/api/v1/targets", timeout=5) as answer:
                    targets = json.load(answer)["data"]["activeTargets"]
                names = [target["discoveredLabels"]["__meta_dockerswarm_service_name"] for target in targets]
                return len(names) >= 2 and set(names) == {"web"}

            assert eventually(found)
        finally:
            process.terminate()
