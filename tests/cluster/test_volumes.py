"""Volumes on real hosts: their content, and how they outlive tasks, move to other hosts and are removed."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.host import mounting
from tests.support.lab import TestLab
from tests.support.waiting import eventually


def create(lab: TestLab, name: str, *mounts: str, host: str = "w1") -> str:
    """Creates a service with one task on `host`. Returns the task's id."""
    options = [word for mount in mounts for word in ("--mount", mount)]
    lab.swarmctl("service", "create", "--name", name, "--constraint", f"node.hostname=={host}", *options, "web")
    return lab.running(name)[0].id


def test_a_volume_outlives_its_task_moves_to_another_host_and_goes_with_its_service(
    lab: TestLab, tmp_path: Path
) -> None:
    task = create(lab, "db", "type=volume,source=data,target=/data,volume-label=tier=gold")
    lab.inside(task, "sh", "-c", "mkdir /data/part; echo kept > /data/part/note; chown 7:8 /data/part/note")
    code, said = lab.refused("volume", "rm", "data")
    assert code == 4 and 'used by service "db"' in said
    assert lab.shell("volume backup data | tar --list --file=- ./part/note") == "./part/note\n"
    assert lab.json("volume", "ls", "--filter", "label=tier=gold")[0]["nodes"][0]["node_name"] == "w1"

    lab.swarmctl("service", "scale", "db=0")
    archive = tmp_path / "data.tar"
    # Use different managers, because every manager must support this, leader or not.
    assert lab.shell(f"volume backup data > {archive}", node="m2") == ""
    assert lab.shell(f"volume restore --node w2 data < {archive}", node="m3") == "data\n"
    assert all("data" in node["given"]["names"] for node in lab.json("node", "inspect", "w1", "w2"))
    part = "type=volume,source=data,target=/part,volume-subpath=part,readonly"
    reader = create(lab, "reader", part, host="w2")
    assert lab.inside(reader, "cat", "/part/note") == "kept\n"
    assert lab.inside(reader, "stat", "-c", "%u:%g", "/part/note") == "7:8\n"

    lab.swarmctl("service", "rm", "reader")
    assert lab.swarmctl("service", "rm", "--volumes", "db").splitlines() == ["db", "data"]
    assert lab.json("volume", "ls") == []


def test_a_task_waits_if_its_node_has_lost_its_volume(lab: TestLab) -> None:
    mount = ("--mount", "type=volume,source=lost,target=/data")
    lab.swarmctl(
        "service",
        "create",
        "--name",
        "db",
        "--constraint",
        "node.hostname==w1",
        "--update-monitor",
        "0s",
        *mount,
        "web",
    )
    lab.swarmctl("service", "scale", "db=0")
    shutil.rmtree(lab.host("w1").state_directory / "volumes/lost")
    lab.swarmctl("service", "scale", "--detach", "db=1")
    eventually(lambda: "bring the files back" in lab.run("status").stdout, timeout=60)
    assert not lab.running("db")
    lab.swarmctl("volume", "rm", "--node", "w1", "lost")
    eventually(lambda: lab.running("db"), timeout=60)
    lab.swarmctl("service", "rm", "--volumes", "db")


def test_a_declared_volume_is_mounted_while_tasks_use_it(lab: TestLab) -> None:
    lab.swarmctl("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "-o", "o=size=1m,mode=0751", "fast")
    one = create(lab, "one", "type=volume,source=fast,target=/fast")
    two = create(lab, "two", "type=volume,source=fast,target=/fast")
    lab.inside(one, "sh", "-c", "echo shared > /fast/note")
    assert lab.inside(two, "cat", "/fast/note") == "shared\n"
    assert lab.inside(two, "stat", "-c", "%a", "/fast") == "751\n"
    lab.swarmctl("service", "rm", "one", "two")
    eventually(lambda: lab.run("volume", "prune", "--all", "--force").stdout.startswith("fast\n"))


@pytest.fixture
def host_directory(tmp_path: Path) -> Iterator[Path]:
    """A shared mount of the hosts, as systemd makes them all."""
    directory = tmp_path / "mnt"
    directory.mkdir()
    mounting.mount_memory(directory)
    mounting.share(directory)
    yield directory
    mounting.unmount(directory)


def mount_disk(point: Path) -> None:
    """Mounts a filesystem that has the file `data`."""
    point.mkdir()
    mounting.mount_memory(point)
    (point / "data").touch()


def remove(lab: TestLab, service: str) -> None:
    """Removes a service, and waits until w1 has deleted the root filesystem of its task."""
    rootfs = lab.host("w1").state_directory / "rootfs" / lab.running(service)[0].id
    assert rootfs.exists()
    lab.swarmctl("service", "rm", service)
    eventually(lambda: not rootfs.exists())


def test_a_task_sees_a_disk_that_its_host_mounts_later(lab: TestLab, host_directory: Path) -> None:
    mount_disk(host_directory / "early")
    bind = f"type=bind,source={host_directory}"
    task = create(
        lab,
        "files",
        f"{bind},target=/default",
        f"{bind},target=/slave,readonly,bind-propagation=rslave",
        f"{bind},target=/shared,bind-propagation=rshared",
    )
    mount_disk(host_directory / "late")
    assert lab.inside(task, "find", "/default", "/slave", "/shared", "-path", "*/late/data").split() == [
        "/slave/late/data",
        "/shared/late/data",
    ]
    lab.inside(task, "sh", "-c", "for d in slave shared; do mkdir /shared/$d; mount -t tmpfs none /$d/$d; done")
    assert (host_directory / "shared").is_mount() and not (host_directory / "slave").is_mount()

    remove(lab, "files")
    assert (host_directory / "early/data").exists() and (host_directory / "late/data").exists()


def test_a_host_says_that_it_does_not_share_a_mount(lab: TestLab, host_directory: Path) -> None:
    subprocess.run(["mount", "--make-private", host_directory], check=True)
    advice = f"run `mount --make-rshared {host_directory}` on its machine"
    mount = f"type=bind,source={host_directory},target=/host,bind-propagation=rslave"
    lab.swarmctl("service", "create", "--detach", "--name", "files", "--mount", mount, "web")
    lab.wait_running("files", 1)
    assert advice in lab.swarmctl("service", "ps", "--no-trunc", "files")
    standalone = lab.run("run", "--rm", "--volume", f"{host_directory}:/host:rslave", "web", "/bin/ls")
    assert standalone.returncode == 0 and advice in standalone.stderr


EXPORTER = """
services:
  exporter:
    image: web
    command: [/bin/sleep, "1000"]
    stop_signal: SIGKILL
    network_mode: host
    pid: host
    volumes: ["/:/host:ro,rslave"]
    deploy: {placement: {constraints: [node.hostname==w1]}}
"""


def test_a_task_with_the_root_of_its_host_leaves_it_as_it_was(lab: TestLab, host_directory: Path) -> None:
    mount_disk(host_directory / "early")
    (host_directory / "compose.yaml").write_text(EXPORTER)
    lab.swarmctl("stack", "deploy", "-c", str(host_directory / "compose.yaml"), "node")
    (task,) = lab.wait_running("node_exporter", 1)
    mount_disk(host_directory / "late")
    files = [host_directory / "early/data", host_directory / "late/data"]
    lab.swarmctl("exec", task.id, "/bin/ls", *(f"/host{file}" for file in files))
    assert "Read-only" in lab.run("exec", task.id, "/bin/touch", f"/host{files[0]}").stderr

    remove(lab, "node_exporter")
    assert all(map(Path.exists, files)) and all(map(os.path.ismount, ("/proc", "/sys", "/dev")))
