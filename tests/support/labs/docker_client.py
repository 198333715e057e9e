"""Runs the real `docker` against a lab's managers."""

import os
import shlex
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.lab import SWARMCTL, TestLab
from tests.support.programs import DOCKER

Docker = Callable[..., str]


@pytest.fixture
def docker(lab: TestLab, tmp_path: Path) -> Iterator[Docker]:
    """Runs `docker` against `swarmctl docker-api`."""
    socket = tmp_path / "docker.sock"
    environment = {**os.environ, "SWARM_LAB": lab.name, "DOCKER_HOST": f"unix://{socket}"}

    def run(*arguments: str, exit_code: int = 0, typed: str = "", terminal: bool = False) -> str:
        command = [DOCKER, *arguments]
        if terminal:
            command = ["script", "--quiet", "--return", "--command", shlex.join(command), "/dev/null"]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=90, env=environment, cwd=tmp_path, check=False, input=typed
        )
        assert done.returncode == exit_code, f"{command}: {done.stdout}\n{done.stderr}"
        return done.stdout + (done.stderr if exit_code else "")

    server = [str(SWARMCTL), "docker-api", "--socket", str(socket)]
    with subprocess.Popen(server, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None and process.stdout.readline() == f"export DOCKER_HOST=unix://{socket}\n"
            yield run
        finally:
            process.terminate()
