"""Moves the stack of a real Docker Swarm to a lab."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bench.docker_swarm import DockerSwarm
from tests.support.lab import TestLab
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


@pytest.fixture
def docker() -> Iterator[DockerSwarm]:
    swarm = DockerSwarm(hosts=1, managers=1)
    try:
        swarm.up()
        yield swarm
    finally:
        swarm.down()


@pytest.mark.essential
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
