"""Moves the stack of a real Docker Swarm to a lab."""

import os
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bench.docker_swarm import DockerSwarm
from tests.support.lab import SWARMCTL, TestLab
from tests.support.manual import block_of
from tests.support.waiting import eventually

STACK = """
version: "3.8"
services:
  web:
    image: web:1
    command: ["httpd", "-f", "-p", "80", "-h", "/www"]
    ports: ["8081:80"]
    configs: [{source: page, target: /www/page}]
    secrets: [{source: key, target: /www/key}]
    deploy: {replicas: 2, update_config: {monitor: 1s}}
configs: {page: {file: ./page}}
secrets: {key: {file: ./key}}
"""
WITH_DATA = """
version: "3.8"
services:
  db:
    image: web:1
    command: ["sh", "-c", "echo start >> /data/starts; exec sleep 1000"]
    stop_grace_period: 1s
    volumes: ["data:/data"]
    deploy: {update_config: {monitor: 1s}}
volumes: {data: {}}
"""


@pytest.fixture
def docker() -> Iterator[DockerSwarm]:
    swarm = DockerSwarm(hosts=1, managers=1)
    try:
        swarm.up()
        yield swarm
    finally:
        swarm.down()


def test_the_stacks_of_a_docker_swarm_run_here(lab: TestLab, docker: DockerSwarm, tmp_path: Path) -> None:
    lab.swarmctl("image", "tag", "web", "web:1")
    lab.swarmctl("image", "push", "--quiet", "web:1")
    for name, content in (("compose.yaml", STACK), ("page", "hello"), ("key", "sesame")):
        (tmp_path / name).write_text(content)
    docker.docker(1, "stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop")
    docker.docker(1, "service", "create", "--detach", "--no-resolve-image", "--name", "alone", "web:1", "sleep", "1000")

    said = lab.swarmctl("import", "--from-docker", "--host", docker.address(1), str(tmp_path / "out"))
    assert "secret shop_key: Docker does not show its content; write it into secrets/key" in said
    (tmp_path / "out/shop/secrets/key").write_text("sesame")
    deployments = [line.strip() for line in said.splitlines() if line.strip().startswith("swarmctl stack deploy")]
    try:
        for line in deployments:
            lab.swarmctl(*shlex.split(line)[1:])
        host = lab.layout.hosts[0].address
        assert eventually(lambda: lab.fetch(f"http://{host}:8081/page")) == "hello"
        assert eventually(lambda: lab.fetch(f"http://{host}:8081/key")) == "sesame"  # maybe the other task answers
        assert {name: summary["running"] for name, summary in lab.services().items()} == {
            "shop_web": 2,
            "shared_alone": 1,
        }
    finally:
        lab.swarmctl("stack", "rm", "shop", "shared")
    move_there_and_back(lab, docker, tmp_path)


def move_there_and_back(lab: TestLab, docker: DockerSwarm, directory: Path) -> None:
    """Runs the guide's commands. The service adds a line to its volume at each start."""
    environment = {
        "DOCKER_HOST": docker.address(1),
        "SWARM_LAB": lab.name,
        "PATH": f"{SWARMCTL.parent}:{os.environ['PATH']}",
    }
    look = "busybox wc -l < /data/starts; busybox stat -c %u:%g:%a /data /data/starts"

    def follow(section: str) -> None:
        script = (
            block_of(f"docs/reference/docker.md#{section}").replace("busybox", "web:1 busybox").replace("shop", "moved")
        )
        subprocess.run(["sh", "-ec", script], cwd=directory, env=os.environ | environment, check=True, timeout=300)

    def in_docker(script: str) -> list[str]:
        return docker.docker(1, "run", "--rm", "-v", "moved_data:/data", "web:1", "sh", "-c", script).split()

    in_docker(": > /data/starts; busybox chown -R 70:71 /data; busybox chmod -R 700 /data")
    owners = ["70:71:700"] * 2
    (directory / "compose.yaml").write_text(WITH_DATA)
    docker.docker(1, "stack", "deploy", "-c", str(directory / "compose.yaml"), "moved")
    eventually(lambda: in_docker(look) == ["1", *owners])
    follow("move-a-stack-from-docker")
    assert lab.swarmctl("exec", "moved_db", "sh", "-c", look).split() == ["2", *owners]
    follow("move-back-to-docker")
    eventually(lambda: in_docker(look) == ["3", *owners])
    lab.swarmctl("volume", "rm", "moved_data")
