"""Docker's command lines, Compose, testcontainers, dockerode and Dev Containers drive the containers of one host."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.lab import TestLab
from tests.support.programs import DOCKER, directory, program

COMPOSE = """
services:
  server:
    image: web
    command: [sh, -c, "echo ready; mkdir -p /data/w; echo hello > /data/w/index.html; exec httpd -f -p 80 -h /data/w"]
    volumes: ["pages:/data"]
    networks: {backend: {aliases: [pages]}}
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1"], interval: 1s, retries: 20}
  client:
    image: web
    command: [sleep, "1000"]
    stop_signal: SIGKILL
    environment: {COLOUR: "${COLOUR}"}
    networks: [backend]
    depends_on: {server: {condition: service_healthy}}
volumes: {pages: {}}
networks: {backend: {}}
"""
TESTCONTAINERS = """
import urllib.request
from testcontainers.core.container import DockerContainer
from testcontainers.core.waiting_utils import wait_for_logs
script = "echo ready; mkdir /w; echo hello > /w/index.html; exec httpd -f -p 80 -h /w"
with DockerContainer("web").with_command(["sh", "-c", script]).with_exposed_ports(80) as container:
    wait_for_logs(container, "ready", timeout=20)
    print(container.get_exposed_port(80), container.exec(["cat", "/w/index.html"]).output.decode())
"""
DOCKERODE = """
const Docker = require('dockerode');
const read = stream => new Promise((done, fail) => {
  let text = ''; stream.on('data', part => text += part); stream.on('end', () => done(text)); stream.on('error', fail);
});
(async () => {
  const docker = new Docker();
  const container = await docker.createContainer({Image: 'web', Cmd: ['sh', '-c', 'echo attached; sleep 1000'], Tty: true});
  try {
    const attached = await container.attach({stream: true, stdout: true, stderr: true});
    const heard = new Promise(done => attached.once('data', part => done(part.toString())));
    await container.start();
    console.log((await heard).trim());
    const exec = await container.exec({Cmd: ['echo', 'executed'], AttachStdout: true, Tty: true});
    console.log((await read(await exec.start({Tty: true}))).trim(), (await exec.inspect()).ExitCode);
    console.log((await container.stats({stream: false})).pids_stats.current > 0);
  } finally { await container.remove({force: true}); }
})().then(() => process.exit(0), error => { console.error(error); process.exit(1); });
"""
TESTCONTAINERS_NODE = """
const {GenericContainer, Wait} = require('testcontainers');
(async () => {
  const container = await new GenericContainer('web').withExposedPorts(80).withWaitStrategy(Wait.forHttp('/page', 80))
    .withCopyContentToContainer([{content: 'copied', target: '/www/page'}]).start();
  try {
    console.log(await (await fetch(`http://${container.getHost()}:${container.getMappedPort(80)}/page`)).text());
    console.log((await container.exec(['echo', 'executed'])).output);
  } finally { await container.stop(); }
})().then(() => process.exit(0), error => { console.error(error); process.exit(1); });
"""
Run = Callable[..., str]


@pytest.fixture
def run(lab: TestLab, tmp_path: Path) -> Run:
    """Runs a client of a worker's socket. Returns what it prints."""
    environment = {**os.environ, "DOCKER_HOST": f"unix://{lab.layout.hosts[-1].docker_socket}"}

    def run(*command: str | Path, **variables: str) -> str:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=240, env=environment | variables, cwd=tmp_path, check=False
        )
        assert done.returncode == 0, f"{command}: {done.stdout}\n{done.stderr}"
        return done.stdout

    return run


@pytest.fixture(scope="module")
def node_modules() -> Path:
    return directory("node") / "clients/node_modules"


@pytest.mark.parametrize("version", ["1.29", "newest"])
def test_compose_runs_a_project(run: Run, tmp_path: Path, version: str) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    if version == "newest":
        command: list[str | Path] = [program("docker-compose")]
    else:
        python = program("python", "server")  # Compose 1 does not run on today's Python
        command = ["env", f"PYTHONPATH={directory('compose1')}", python, "-m", "compose"]

    def compose(*words: str, colour: str = "red") -> str:
        return run(*command, "--project-name", "shop", *words, COLOUR=colour)

    try:
        compose("up", "-d")
        first = {name: compose("ps", "-q", name) for name in ("server", "client")}
        assert all(first.values())
        assert "ready" in compose("logs", "server")
        assert compose("exec", "-T", "client", "wget", "-qO-", "http://pages") == "hello\n"
        compose("restart", "client")
        compose("up", "-d")
        assert {name: compose("ps", "-q", name) for name in first} == first
        compose("up", "-d", colour="green")
        assert compose("ps", "-q", "server") == first["server"]
        assert compose("ps", "-q", "client") != first["client"]
        assert compose("exec", "-T", "client", "sh", "-c", "echo $COLOUR") == "green\n"
    finally:
        compose("down", "-v", "-t", "1")
    assert compose("ps", "-aq") == ""


def test_compose_gives_an_image_that_is_not_root_its_volume(run: Run, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM web\nRUN mkdir /tsdb && echo shipped >/tsdb/seed && chown -R 65534:65534 /tsdb\nUSER 65534\n"
    )
    (tmp_path / "compose.yaml").write_text(
        "services: {db: {image: not-root, volumes: ['tsdb:/tsdb'], command: [sh, -c, 'cp /tsdb/seed /tsdb/a && cat /tsdb/a']}}"
        "\nvolumes: {tsdb: {}}"
    )
    compose = (program("docker-compose"), "--project-name", "not-root")
    run(DOCKER, "build", "-t", "not-root", ".", DOCKER_BUILDKIT="0")
    try:
        assert "shipped" in run(*compose, "up", "--exit-code-from", "db")
    finally:
        run(*compose, "down", "-v", "-t", "1", "--rmi", "all")


def test_testcontainers_for_python(run: Run) -> None:
    variables = {"PYTHONPATH": str(directory("testcontainers")), "TESTCONTAINERS_RYUK_DISABLED": "true"}
    shown = run(sys.executable, "-c", TESTCONTAINERS, **variables)
    port, page = shown.split()
    assert int(port) > 0 and page == "hello"


def test_dockerode(run: Run, node_modules: Path) -> None:
    run(DOCKER, "pull", "web")
    assert run(program("node", "node"), "-e", DOCKERODE, NODE_PATH=str(node_modules)).split() == [
        "attached",
        "executed",
        "0",
        "true",
    ]


def test_testcontainers_for_node(lab: TestLab, run: Run, node_modules: Path) -> None:
    variables = {"TESTCONTAINERS_RYUK_DISABLED": "true", "TESTCONTAINERS_HOST_OVERRIDE": lab.layout.hosts[-1].address}
    shown = run(program("node", "node"), "-e", TESTCONTAINERS_NODE, NODE_PATH=str(node_modules), **variables)
    assert shown.split() == ["copied", "executed"]


def test_dev_containers(run: Run, node_modules: Path, tmp_path: Path) -> None:
    (tmp_path / ".devcontainer.json").write_text(
        json.dumps({"image": "web", "containerUser": "0", "postCreateCommand": "echo made > note"})
    )
    offline = ("unshare", "--net")  # it would check for updates
    command = (*offline, program("node", "node"), node_modules / ".bin/devcontainer")
    run(DOCKER, "pull", "web")
    made = json.loads(run(*command, "up", "--workspace-folder", "."))
    try:
        assert run(*command, "exec", "--workspace-folder", ".", "cat", "note") == "made\n"
        assert (tmp_path / "note").exists()
    finally:
        run(DOCKER, "rm", "--force", made["containerId"])


@pytest.mark.parametrize("version", ["Debian's", "newest"])
def test_the_docker_command(run: Run, tmp_path: Path, version: str) -> None:
    docker = program("docker") if version == "newest" else DOCKER
    (tmp_path / "sent").write_bytes(os.urandom(3 << 20))
    run(docker, "run", "--detach", "--rm", "--name", "box", "web")
    try:
        run(docker, "cp", "sent", "box:/file")
        run(docker, "restart", "box")
        run(docker, "exec", "box", "mv", "/file", "/moved")
        run(docker, "cp", "box:/moved", "received")
        assert (tmp_path / "received").read_bytes() == (tmp_path / "sent").read_bytes()
        assert run(docker, "ps", "--format", "{{.Names}} {{.State}}") == "box running\n"
        assert "box" in run(docker, "stats", "--no-stream")
    finally:
        run(docker, "rm", "--force", "box")
    assert run("sh", "-c", '"$0" run --rm -i web wc -c < sent', docker) == f"{3 << 20}\n"
