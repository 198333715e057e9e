"""A registry that requires a password: what nodes do without credentials, and with those of the swarm or of one service."""

import base64
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab import TestLab
from tests.support.labs.leaks import in_arguments, on_disks
from tests.support.ports import free_port
from tests.support.waiting import eventually

PASSWORD = "sesame-41d8"
HASHED = "$2b$04$LXB9tgGsm5GcjZB4./4hyeYIxEujDfoZGXm54SFNKqxnM5TG/Mb0m"


@pytest.fixture
def private(lab: TestLab, tmp_path: Path) -> Iterator[str]:
    """The name of an image in a registry on the leader's loopback interface. No node has the image."""
    leader, registry = lab.host(lab.leader()), f"127.0.0.1:{free_port()}"
    (tmp_path / "passwords").write_text(f"ann:{HASHED}\n")
    settings = {
        "version": 0.1,
        "log": {"level": "error", "accesslog": {"disabled": True}},
        "storage": {"filesystem": {"rootdirectory": str(tmp_path / "data")}},
        "http": {"addr": registry},
        "auth": {"htpasswd": {"realm": "test", "path": str(tmp_path / "passwords")}},
    }
    (tmp_path / "registry.yml").write_text(json.dumps(settings))
    process = subprocess.Popen(
        ["nsenter", f"--net={leader.namespace_path}", "docker-registry", "serve", str(tmp_path / "registry.yml")],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "OTEL_TRACES_EXPORTER": "none"},
    )
    image = f"{registry}/team/web:1"
    try:
        lab.swarmctl("image", "pull", "web", node=leader.name)
        lab.swarmctl("image", "tag", "web", image, node=leader.name)
        eventually(lambda: lab.swarmctl("image", "push", "--creds", f"ann:{PASSWORD}", image, node=leader.name))
        lab.swarmctl("image", "rm", image, node=leader.name)
        yield image
    finally:
        lab.remove_services()
        lab.run("logout", registry)
        lab.run("image", "rm", "--force", image, node=leader.name)
        process.terminate()
        process.wait(20)


def test_nodes_use_the_swarms_login_and_say_if_they_need_one(lab: TestLab, private: str) -> None:
    registry, leader = private.partition("/")[0], lab.leader()
    create = ("service", "create", "--detach", "--name", "web", "--constraint", f"node.hostname=={leader}")
    assert f"`swarmctl login {registry}`" in lab.refused(*create, private)[1]
    lab.swarmctl(*create, "--no-resolve-image", private)

    def refused() -> bool:
        return any(f"`swarmctl login {registry}`" in task.error for task in lab.tasks("web"))

    eventually(refused)
    login = ("login", "-u", "ann", "--password-stdin", registry)
    done = lab.run(*login, stdin="wrong")
    assert done.returncode == 6 and "refuses this login" in done.stderr
    assert lab.run(*login, stdin=PASSWORD).stdout == "Login Succeeded\n"
    lab.wait_running("web", 1, timeout=90)
    assert PASSWORD not in lab.swarmctl("registry", "ls", "--format", "full")
    assert on_disks(lab, PASSWORD) == [] and in_arguments(lab, PASSWORD) == []


def test_a_service_gets_the_login_of_its_user(
    lab: TestLab, private: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    registry, leader = private.partition("/")[0], lab.leader()
    auth = base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
    (tmp_path / "config.json").write_text(json.dumps({"auths": {registry: {"auth": auth}}}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    create = ("service", "create", "--name", "web", "--constraint", f"node.hostname=={leader}", "--with-registry-auth")
    assert lab.run(*create, private).returncode == 0
    lab.wait_running("web", 1)
    assert PASSWORD not in lab.swarmctl("service", "inspect", "web")
    assert on_disks(lab, PASSWORD) == []
