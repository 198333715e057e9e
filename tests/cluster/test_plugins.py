"""Volumes of the real rclone, by socket and as a managed plugin."""

import base64
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from tests.support import docker26, plugins
from tests.support.examples import EXAMPLES
from tests.support.lab import Task, TestLab, temporary_lab
from tests.support.programs import program
from tests.support.waiting import eventually

QUICK = ("--detach", "--init", "--restart-delay", "100ms")


@pytest.fixture
def small(request: pytest.FixtureRequest) -> Iterator[TestLab]:
    """A manager, and as many workers as the parameter says."""
    with temporary_lab(1, getattr(request, "param", 0), with_registry=False) as lab:
        lab.import_busybox("box", "sh", "cat", "sleep")
        yield lab


def by_socket(lab: TestLab, name: str, *wrapper: str) -> AbstractContextManager[subprocess.Popen[bytes]]:
    host = lab.host(name)
    own, socket = host.state_directory / "rclone", host.run_directory / "plugins/rclone.sock"
    options = (f"--base-dir={own}/volumes", f"--cache-dir={own}/cache", f"--socket-addr={socket}")
    return plugins.running(host.namespace_path, *wrapper, program("rclone"), "serve", "docker", *options)


def client(lab: TestLab, directory: Path) -> docker26.Client:
    return docker26.Client(f"unix://{lab.host('m1').docker_socket}", directory / "docker")


def create_writer(lab: TestLab, data: Path) -> None:
    """Each task adds a file with its id."""
    data.mkdir()
    lab.swarmctl("volume", "create", "-d", "rclone", "-o", f"remote={data}", "data")
    flags = ("--name", "writer", "--mount", "type=volume,source=data,target=/data", "-e", "ID={{.Task.ID}}")
    flags += ("--label", "swarm.database=true")
    lab.swarmctl("service", "create", *QUICK, *flags, "box", "sh", "-c", "echo $ID >/data/$ID; sleep 9999")


def wait_written(file: Path) -> None:
    eventually(lambda: file.exists() and file.read_text())


def wait_status(lab: TestLab, text: str) -> None:
    def check() -> bool:
        assert text in " ".join(lab.run("status").stdout.split())
        return True

    eventually(check, period=1.0)


def successor(lab: TestLab, service: str, *earlier: str) -> Task:
    def find() -> Task:
        tasks = [task for task in lab.tasks(service) if task.id not in earlier]
        running = [task for task in tasks if task.state == "running"]
        assert running, str(tasks)
        return running[0]

    return eventually(find, period=1.0, timeout=120)


def give_up(lab: TestLab, host: str) -> None:
    """With one manager, the successor of a sole writer waits until the dead node is removed."""
    lab.kill(host)
    eventually(lambda: f"swarmctl node rm {host}" in " ".join(lab.run("status").stdout.split()), period=1.0)
    lab.swarmctl("node", "rm", host)


def fuse_mounts(lab: TestLab) -> list[str]:
    return [
        line for line in Path("/proc/mounts").read_text().splitlines() if f"/{lab.name}/" in line and "fuse" in line
    ]


def test_the_example_waits_for_its_plugin_and_recovers_from_a_crash(
    small: TestLab, tmp_path: Path, monkeypatch
) -> None:
    lab, address = small, "127.0.0.1:8080"
    (data := tmp_path / "data").mkdir()
    monkeypatch.setenv("WEBDAV_URL", f"http://{address}")
    monkeypatch.setenv("IMAGE", "box")
    webdav = (program("rclone"), "serve", "webdav", f"--addr={address}", data)
    with plugins.running(lab.host("m1").namespace_path, *webdav) as server:
        lab.swarmctl("stack", "deploy", "--detach", "-c", str(EXAMPLES / "volume-plugin/compose.yaml"), "notes")
        wait_status(lab, "1 node lacks a volume plugin (rclone is not installed")
        plugins.wait_listening(server, 8080)
        with by_socket(lab, "m1"):
            first = successor(lab, "notes_diary")
            wait_written(data / first.id)
        wait_status(lab, "(rclone on m1 does not answer")
        assert any("disconnected from its plugin" in task.error for task in lab.tasks("notes_diary"))
        with by_socket(lab, "m1"):
            second = successor(lab, "notes_diary", first.id)
            assert lab.inside(second.id, "cat", f"/diary/{first.id}") == "started on m1\n"
            lab.remove_services()
            lab.swarmctl("volume", "rm", "notes_entries")
            assert not fuse_mounts(lab)


@pytest.mark.parametrize("small", [1], indirect=True)
def test_data_follows_a_task_and_a_hanging_plugin_delays_no_others(small: TestLab, tmp_path: Path) -> None:
    lab, data, docker = small, tmp_path / "data", client(small, tmp_path)
    with by_socket(lab, "w1", "unshare", "--mount"):
        create_writer(lab, data)
        wait_status(lab, "in a private mount namespace")
    shutil.rmtree(lab.host("w1").state_directory / "rclone")
    with by_socket(lab, "w1"):
        first = successor(lab, "writer")
        assert first.node == "w1"
        wait_written(data / first.id)
        assert "for all nodes" in lab.refused("volume", "rm", "--node", "w1", "data")[1]
        assert "stores the volume" in lab.refused("volume", "backup", "data")[1]
        give_up(lab, "w1")
    with by_socket(lab, "m1") as plugin:
        second = successor(lab, "writer", first.id)
        assert (second.node, lab.inside(second.id, "cat", f"/data/{first.id}").strip()) == ("m1", first.id)

        assert docker("info", "--format", "{{.Plugins.Volume}}") == "[local rclone]"
        assert b"refused Create" in docker.run("volume", "create", "-d", "rclone", "-o", "no=such", "bad").stderr
        docker("volume", "create", "-d", "rclone", "-o", f"remote={data}", "own")
        assert docker("run", "--name=reader", "-v", "own:/d", "box", "cat", f"/d/{first.id}") == first.id
        assert docker("inspect", "-f", "{{(index .Mounts 0).Driver}}", "reader") == "rclone"
        eventually(lambda: not any("/own " in line for line in fuse_mounts(lab)))
        assert first.id in docker("cp", f"reader:/d/{first.id}", "-")
        docker("rm", "reader")
        docker("volume", "prune", "--all", "--force")

        plugin.send_signal(signal.SIGSTOP)
        wait_status(lab, "did not answer within")
        lab.swarmctl(
            "service",
            "create",
            *QUICK,
            "--name=other",
            "--mount=type=volume,source=plain,target=/d",
            "box",
            "sleep",
            "9999",
        )
        successor(lab, "other")
        assert docker("volume", "ls", "--quiet").split() == ["data", "own", "plain"]
        lab.swarmctl("system", "df")
        plugin.send_signal(signal.SIGCONT)
        assert lab.inside(second.id, "cat", f"/data/{first.id}").strip() == first.id


@pytest.mark.parametrize("small", [1], indirect=True)
def test_a_managed_plugin_serves_the_example_on_all_nodes(small: TestLab, tmp_path: Path, monkeypatch) -> None:
    lab, docker, m1 = small, client(small, tmp_path), small.host("m1")
    image, token = f"{plugins.REGISTRY}/rclone", base64.b64encode(b"ann:sesame").decode()
    (data := tmp_path / "data").mkdir()
    monkeypatch.setenv("WEBDAV_URL", f"http://{m1.address}:8080")
    monkeypatch.setenv("IMAGE", "box")
    webdav = (program("rclone"), "serve", "webdav", f"--addr={m1.address}:8080", "--user=ann", "--pass=sesame", data)
    lab.swarmctl("swarm", "leave", node="w1")
    eventually(lambda: lab.state("w1") == "down")
    lab.swarmctl("node", "rm", "w1")
    with (
        plugins.registry(m1.namespace_path),
        plugins.registry(lab.host("w1").namespace_path),
        plugins.running(m1.namespace_path, *webdav) as server,
    ):
        setting = f"RCLONE_WEBDAV_HEADERS=Authorization,Basic {token}"
        asked = docker("plugin", "install", "--alias=rclone", "--disable", f"{image}:broken", setting, stdin=b"y\n")
        assert "device: [/dev/fuse]" in asked
        refusal = lab.refused("plugin", "enable", "rclone")[1]
        assert "exited with code 3: only" in refusal and "eth" not in refusal
        docker("plugin", "disable", "rclone")
        docker("plugin", "upgrade", "--grant-all-permissions", "--skip-remote-check", "rclone", f"{image}:1")
        docker("plugin", "enable", "rclone")
        assert docker("plugin", "ls", "--format", "{{.Name}} {{.Enabled}}") == "rclone:latest true"
        assert json.loads(docker("plugin", "inspect", "rclone"))[0]["Settings"]["Env"] == [
            "RCLONE_WEBDAV_HEADERS=********"
        ]

        join = lab.swarmctl("swarm", "join-token", "-q", "worker").strip()
        lab.swarmctl("swarm", "join", "--token", join, f"{m1.address}:2377", node="w1")
        lab.swarmctl("node", "update", "--availability=pause", "m1")
        plugins.wait_listening(server, 8080)
        eventually(lambda: "2/2" in lab.swarmctl("plugin", "ls"), period=1.0, timeout=120)
        lab.swarmctl("stack", "deploy", "--quiet", "-c", str(EXAMPLES / "volume-plugin/compose.yaml"), "notes")
        first = successor(lab, "notes_diary")
        wait_written(data / first.id)
        assert b'service "notes_diary"' in docker.run("plugin", "disable", "rclone").stderr
        search = ["grep", "-rlF", "--exclude=rclone", token, lab.layout.state_directory]
        assert not subprocess.run(search, capture_output=True, check=False).stdout

        lab.swarmctl("node", "update", "--availability=active", "m1")
        give_up(lab, "w1")
        second = successor(lab, "notes_diary", first.id)
        assert (second.node, lab.inside(second.id, "cat", f"/diary/{first.id}")) == ("m1", "started on w1\n")
        lab.swarmctl("image", "prune", "--all", "--force")
        os.kill(int(next(m1.run_directory.glob("p/containers/*/pid")).read_text()), signal.SIGKILL)
        third = successor(lab, "notes_diary", first.id, second.id)
        assert lab.inside(third.id, "cat", f"/diary/{first.id}") == "started on w1\n"

        lab.swarmctl("service", "rm", "notes_diary")
        eventually(lambda: not fuse_mounts(lab))
        assert b'volume "notes_entries"' in docker.run("plugin", "rm", "rclone").stderr
        lab.swarmctl("volume", "rm", "notes_entries")
        docker("plugin", "disable", "rclone")
        docker("plugin", "rm", "rclone")
        lab.start("w1")
        eventually(lambda: not list(lab.layout.state_directory.glob("*/volumes/.plugins/*")))
        eventually(lambda: not lab.containers())
