"""`docker buildx` and `docker compose` build on a node. Both speak BuildKit's protocol."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cluster.programs import program
from tests.support.lab import TestLab

# conda-forge's buildx does not know its version, and `docker compose` refuses such a plugin.
PLUGIN = """#!/bin/sh
[ "$1" = docker-cli-plugin-metadata ] && exec echo '{"SchemaVersion": "0.1.0", "Vendor": "x", "Version": "v0.17.0"}'
exec PROGRAM "$@"
"""
INSTRUCTIONS = """
FROM web AS base
ARG WORDS
RUN --mount=type=secret,id=token echo "$WORDS $(cat /run/secrets/token)" > /said
FROM base
COPY . /context
COPY <<EOF /written
in the instructions
EOF
RUN <<EOF
#!/bin/sh -e
cat /said /written
ls -A /context
EOF
"""
COMPOSE = """
services:
  one: {image: one, build: context}
  two: {image: two, build: {context: context, target: other}}
  three: {image: three, build: {context: context, dockerfile_inline: "FROM two", additional_contexts: {two: "service:two"}}}
"""
Docker = Callable[..., str]


@pytest.fixture
def docker(lab: TestLab, tmp_path: Path) -> Docker:
    """Runs `docker` against a worker. Returns what it prints."""
    plugins = tmp_path / "configuration/cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(program(tmp_path, "docker-compose"))
    (plugins / "docker-buildx").write_text(PLUGIN.replace("PROGRAM", str(program(tmp_path, "docker-buildx"))))
    (plugins / "docker-buildx").chmod(0o755)
    command = str(program(tmp_path, "docker", "docker-cli"))
    socket = lab.layout.hosts[-1].docker_socket
    environment = {**os.environ, "DOCKER_HOST": f"unix://{socket}", "DOCKER_CONFIG": str(plugins.parent)}

    def run(*arguments: str, exit_code: int = 0, stdin: str = "") -> str:
        done = subprocess.run(
            [command, *arguments], capture_output=True, text=True, timeout=180, env=environment, cwd=tmp_path,
            check=False, input=stdin,
        )  # fmt: skip
        assert done.returncode == exit_code, f"{arguments}: {done.stdout}\n{done.stderr}"
        return done.stdout + done.stderr

    return run


def test_buildx_and_compose_build_on_a_node(docker: Docker, tmp_path: Path) -> None:
    context = tmp_path / "context"
    context.mkdir()
    for name in ("kept", "left-out"):
        (context / name).write_text(name)
    (context / ".dockerignore").write_text("left-*\n.dockerignore")
    (tmp_path / "Elsewhere").write_text(INSTRUCTIONS)
    (tmp_path / "token").write_text("hidden")
    options = ("--progress", "plain", "--file", "Elsewhere", "--secret", "id=token,src=token", "--iidfile", "id")
    shown = docker(
        "buildx", "build", *options, "--build-arg", "WORDS=it is", "-t", "said:1", "-t", "said:2",
        "--metadata-file", "metadata", "context",
    )  # fmt: skip
    assert "it is hidden" in shown and "kept" in shown and "left-out" not in shown
    assert "in the instructions" in shown
    image = (tmp_path / "id").read_text()
    assert json.loads((tmp_path / "metadata").read_text())["containerimage.config.digest"] == image
    for name in ("said:1", "said:2"):
        assert docker("image", "inspect", "--format", "{{.Id}}", name).strip() == image

    failing = "FROM web\nRUN echo before the end; exit 7\n"
    shown = docker("build", "--progress", "plain", "-", exit_code=1, stdin=failing)
    assert "before the end" in shown and "exit status 7" in shown

    (context / "Dockerfile").write_text("FROM web AS other\nLABEL name=second\nFROM web\nLABEL name=first\n")
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    docker("compose", "build")
    assert docker("image", "inspect", "--format", "{{.Config.Labels.name}}", "one", "three") == "first\nsecond\n"
