"""Containers that people run by hand, when processes are killed, the disk is full, or the power fails."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from orchestrator.lab import lab as labs
from tests.support.lab import TestLab, eventually, fill

ENDS_WITH_7 = ("web", "sh", "-c", "while [ ! -e /dev/shm/end ]; do sleep 0.2; done; exit 7")


@pytest.fixture(scope="module")
def lone(give_web: Callable[[TestLab], None]) -> Iterator[TestLab]:
    """One host in no swarm: nothing here needs a manager."""
    name = f"e{os.getpid()}"
    try:
        lab = TestLab(asyncio.run(labs.up(name, 1, 0, print)))
        give_web(lab)
        lab.swarmctl("image", "pull", "--quiet", "web")
        docker(lab, "swarm", "leave", "--force")
        docker(lab, "tag", f"{lab.layout.registry}/web", "web")
        yield lab
    finally:
        asyncio.run(labs.down(name, print))


def docker(lab: TestLab, *words: str, fails: bool = False) -> str:
    command = ["/usr/bin/docker", "--host", f"unix://{lab.host('m1').docker_socket}", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)
    assert (done.returncode != 0) == fails, done
    return (done.stderr if fails else done.stdout).strip()


def pid_of(lab: TestLab, name: str) -> int:
    return int(docker(lab, "inspect", "--format", "{{.State.Pid}}", name))


def remove_all(lab: TestLab) -> None:
    docker(lab, "rm", "--force", *docker(lab, "ps", "-aq").split())
    engine = lab.host("m1").state_directory / "engine"
    assert not [*engine.glob("containers/*"), *engine.glob("rootfs/*"), *lab.containers()]


def test_killed_daemons_and_monitors(lone: TestLab) -> None:
    for name, policy in (("ends", "no"), ("stays", "no"), ("returns", "always")):
        docker(lone, "run", "-d", "--name", name, "--restart", policy, *ENDS_WITH_7)
    ends, stays, returns = (pid_of(lone, name) for name in ("ends", "stays", "returns"))
    lone.kill_daemon("m1")
    os.kill(int((lone.host("m1").run_directory / "docker-api.pid").read_text()), signal.SIGKILL)
    os.kill(int(Path(f"/proc/{returns}/stat").read_text().split()[3]), signal.SIGKILL)  # its monitor
    Path(f"/proc/{ends}/root/dev/shm/end").touch()
    lone.start_daemon("m1")
    assert docker(lone, "wait", "ends") == "7"
    assert pid_of(lone, "stays") == stays
    eventually(lambda: pid_of(lone, "returns") not in (0, returns))
    assert not Path(f"/proc/{returns}/root").exists()
    remove_all(lone)


def test_a_reboot_keeps_files_and_follows_restart_policies(lone: TestLab) -> None:
    for policy in ("no", "always", "unless-stopped"):
        docker(lone, "run", "-d", "--name", policy, "--restart", policy, "web")
    docker(lone, "run", "-d", "--rm", "web")
    docker(lone, "exec", "no", "touch", "/kept")
    docker(lone, "stop", "always", "unless-stopped")
    lone.kill("m1")
    lone.start("m1")
    wanted = {"no=exited", "always=running", "unless-stopped=exited"}
    eventually(lambda: set(docker(lone, "ps", "-a", "--format", "{{.Names}}={{.State}}").split()) == wanted)
    docker(lone, "start", "no")
    docker(lone, "exec", "no", "ls", "/kept")
    remove_all(lone)


def test_containers_end_and_go_on_a_full_disk(lone: TestLab) -> None:
    records = lone.host("m1").state_directory / "engine" / "containers"
    records.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", records], check=True)
    for name in ("ends", "stopped", "removed"):
        docker(lone, "run", "-d", "--name", name, *ENDS_WITH_7)
    filler = fill(records)
    assert "space" in docker(lone, "run", "web", "true", fails=True)
    Path(f"/proc/{pid_of(lone, 'ends')}/root/dev/shm/end").touch()
    assert docker(lone, "wait", "ends") == "7"
    docker(lone, "stop", "stopped")
    docker(lone, "rm", "--force", "removed")
    filler.unlink()
    lone.kill_daemon("m1")
    lone.start_daemon("m1")
    assert docker(lone, "wait", "ends", "stopped").split() == ["7", "137"]
    remove_all(lone)
