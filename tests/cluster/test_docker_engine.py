"""Containers, images, networks and volumes of one host, driven by Docker's own clients."""

import io
import os
import shlex
import socket
import subprocess
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import docker  # type: ignore[import-untyped]
import pytest
from docker.errors import APIError, ContainerError, ImageNotFound, NotFound  # type: ignore[import-untyped]

from tests.support.lab import TestLab
from tests.support.programs import DOCKER
from tests.support.waiting import eventually

IMAGE = "web"


@pytest.fixture
def client(lab: TestLab) -> Iterator[Any]:
    """On a worker: its containers need no manager."""
    host = next(host for host in lab.layout.hosts if host.name == "w1")
    client = docker.DockerClient(base_url=f"unix://{host.docker_socket}", timeout=60)
    client.images.pull(IMAGE)
    yield client
    for container in client.containers.list(all=True, filters={"is-task": False}):
        container.remove(force=True, v=True)
    client.networks.prune()
    client.volumes.prune(filters={"all": True})
    for image in client.images.list(name="made"):
        client.images.remove(image.id, force=True)
    client.close()


def archive(**files: bytes) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


@pytest.mark.essential
def test_a_container_runs_exits_and_runs_again(client: Any) -> None:
    script = "echo begin; trap 'echo bye; exit 7' TERM; while :; do sleep 0.1; done"
    container = client.containers.run(
        IMAGE, ["sh", "-c", script], detach=True, name="one", environment={"A": "1"}, stop_signal="SIGTERM"
    )
    assert eventually(lambda: container.logs() == b"begin\n")
    assert container.exec_run(["sh", "-c", "echo $A; echo no >&2; exit 3"], demux=True) == (3, (b"1\n", b"no\n"))
    assert container.stats(stream=False)["pids_stats"]["current"] >= 1
    assert any(row[-1].startswith("sh -c") for row in container.top()["Processes"])  # process ids wrap around
    container.pause()
    container.reload()
    assert container.status == "paused"
    container.unpause()
    with pytest.raises(APIError, match="running"):
        container.remove()
    with pytest.raises(APIError, match="already in use"):
        client.containers.create(IMAGE, name="one")
    container.stop()
    assert container.wait()["StatusCode"] == 7
    container.start()
    container.kill()
    assert container.wait()["StatusCode"] == 137
    assert container.logs(stderr=False).splitlines() == [b"begin", b"bye", b"begin"]
    container.remove()
    with pytest.raises(NotFound, match="No such container: one"):
        client.containers.get("one")


def test_what_a_container_prints_and_how_it_ends(client: Any) -> None:
    assert client.containers.run(IMAGE, ["echo", "hi"], remove=True) == b"hi\n"
    with pytest.raises(ContainerError) as failure:
        client.containers.run(IMAGE, ["sh", "-c", "echo problem >&2; exit 5"], remove=True)
    assert (failure.value.exit_status, failure.value.stderr) == (5, b"problem\n")
    with pytest.raises(APIError, match="executable file not found"):
        client.containers.run(IMAGE, ["nothing"])
    with pytest.raises(ImageNotFound, match="No such image: none"):
        client.api.create_container("none")


def test_standard_input_of_a_container(client: Any) -> None:
    container = client.api.create_container(IMAGE, ["cat"], stdin_open=True)
    attached = client.api.attach_socket(container, params={"stdin": 1, "stdout": 1, "stream": 1})
    client.api.start(container)
    connection = attached._sock
    connection.sendall(b"a line\n")
    connection.shutdown(socket.SHUT_WR)
    heard = b""
    while part := connection.recv(4096):
        heard += part
    assert heard == b"\x01\0\0\0\0\0\0\x07a line\n"
    assert client.api.wait(container)["StatusCode"] == 0
    attached.close()


def test_files_go_in_and_out_and_become_an_image(client: Any) -> None:
    container = client.containers.create(IMAGE, ["cat", "/srv/new"])
    container.put_archive("/", archive(**{"srv/new": b"content"}))
    stream, status = container.get_archive("/srv/new")
    assert status["size"] == 7
    with tarfile.open(fileobj=io.BytesIO(b"".join(stream))) as tar:
        assert tar.getnames() == ["new"]
    assert {"Path": "/srv/new", "Kind": 1} in container.diff()
    image = container.commit("made", "1", changes='ENV COLOUR=red\nCMD ["sh", "-c", "cat /srv/new; echo $COLOUR"]')
    assert image.tags == ["made:1"]
    assert client.containers.run("made:1", remove=True) == b"contentred\n"
    with tarfile.open(fileobj=io.BytesIO(b"".join(container.export()))) as tar:
        assert "srv/new" in tar.getnames()


def test_containers_find_each_other_on_a_network_and_share_a_volume(lab: TestLab, client: Any) -> None:
    network = client.networks.create("backend")
    script = "mkdir -p /srv/w; echo hello > /srv/w/index.html; exec httpd -f -p 80 -h /srv/w"
    server = client.containers.run(
        IMAGE, ["sh", "-c", script], detach=True, name="server", network="backend", ports={"80/tcp": None},
        volumes={"pages": {"bind": "/srv/w", "mode": "rw"}}, labels={"tier": "web"},
    )  # fmt: skip
    server.reload()
    port = server.ports["80/tcp"][0]["HostPort"]
    assert eventually(lambda: lab.fetch(f"http://{lab.host('w1').address}:{port}")) == "hello"
    for words in (["wget", "-qO-", "http://server"], ["cat", "/pages/index.html"]):
        heard = client.containers.run(IMAGE, words, remove=True, network="backend", volumes=["pages:/pages:ro"])
        assert heard == b"hello\n"
    assert [each.name for each in client.containers.list(filters={"label": "tier=web"})] == ["server"]
    assert [each["Name"] for each in client.api.inspect_network("backend")["Containers"].values()] == ["server"]
    with pytest.raises(APIError, match="active endpoints"):
        network.remove()
    with pytest.raises(APIError):
        client.volumes.get("pages").remove()


def test_images_are_built_sent_and_fetched(client: Any) -> None:
    instructions = f'FROM {IMAGE}\nARG COLOUR\nRUN echo $COLOUR > /colour\nLABEL tier=web\nCMD ["cat", "/colour"]'
    context = io.BytesIO(archive(Dockerfile=instructions.encode()))
    image, lines = client.images.build(
        fileobj=context, custom_context=True, tag="made:2", buildargs={"COLOUR": "green"}
    )
    assert any("Step 2/2 : RUN" in line.get("stream", "") for line in lines)
    assert client.containers.run("made:2", remove=True) == b"green\n"
    assert "digest: sha256:" in client.images.push("made", "2")
    client.images.remove("made:2")
    assert client.images.pull("made", "2").labels["tier"] == "web"
    saved = b"".join(client.images.get("made:2").save(named=True))
    client.images.remove("made:2")
    assert client.images.load(saved)[0].tags == ["made:2"]
    assert image.history()[0]["Tags"] == ["made:2"]


def test_events(client: Any) -> None:
    since = time.time()
    client.containers.run(IMAGE, ["false"], detach=True, labels={"tier": "web"}).wait()
    found = client.events(since=since, until=time.time() + 0.5, decode=True, filters={"label": "tier=web"})
    assert [event["Action"] for event in found] == ["create", "start", "die"]
    client.images.get(IMAGE).tag("made", "3")
    client.images.remove("made:3")
    found = client.events(since=since, until=time.time() + 0.5, decode=True, filters={"type": "image"})
    assert [(event["Action"], event["Actor"]["Attributes"]["name"]) for event in found] == [
        ("tag", "made:3"),
        ("untag", "made:3"),
    ]


def test_the_docker_command_has_a_terminal(lab: TestLab, client: Any, tmp_path: Path) -> None:
    environment = {**os.environ, "DOCKER_HOST": f"unix://{lab.host('w1').docker_socket}"}

    def run(*words: str, typed: str) -> subprocess.CompletedProcess[str]:
        line = shlex.join([DOCKER, *words])
        command = ["script", "--quiet", "--return", "--command", f"stty rows 33 cols 99; {line}", "/dev/null"]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=60, env=environment, input=typed, check=False, cwd=tmp_path
        )

    done = run("run", "-it", "--name", "shell", IMAGE, "sh", typed="sleep 0.3; stty size; exit 4\n")
    assert done.returncode == 4 and "33 99" in done.stdout, done.stdout
    again = run("start", "-ai", "shell", typed="echo again; exit 5\n")
    assert again.returncode == 5 and "again" in again.stdout, again.stdout


def test_a_build_joins_a_network_and_shows_error_output(client: Any) -> None:
    def build(command: str, **options: Any) -> str:
        file = io.BytesIO(f"FROM {IMAGE}\nRUN {command}".encode())
        return "".join(part.get("stream", "") for part in client.images.build(fileobj=file, **options)[1])

    network = client.networks.create("building")
    server = client.containers.run(IMAGE, detach=True, name="server", network="building")
    command = "wget -q -O /page http://server/cgi-bin/whoami && echo fetched >&2"
    assert "\x1b[91mfetched\n" in build(command, tag="made:1", network_mode="building")
    with pytest.raises(docker.errors.BuildError):  # the cache would have the step
        build(command, network_mode="none", cache_from=["missing"])
    assert f"swl{network.id[:12]}" in build("cat /proc/net/dev", tag="made:2", network_mode="host")
    assert server.commit("made", "3").attrs["Parent"] == server.image.id
    server.remove(force=True)
    network.remove()


def test_a_service_runs_an_image_that_only_its_node_has(lab: TestLab, client: Any) -> None:
    client.images.build(fileobj=io.BytesIO(f"FROM {IMAGE}\nENV HERE=1".encode()), tag="made:here")
    with docker.APIClient(base_url=f"unix://{lab.layout.managers[0].docker_socket}", timeout=60) as manager:
        task = {"ContainerSpec": {"Image": "made:here"}, "Placement": {"Constraints": ["node.hostname==w1"]}}
        made = manager.create_service(task, name="unpushed")
        try:
            assert "is not in its registry" in made["Warnings"][0]
            eventually(lambda: lab.running("unpushed"), timeout=60)
        finally:
            manager.remove_service("unpushed")
            eventually(lambda: not client.containers.list(filters={"name": "unpushed"}), timeout=60)
