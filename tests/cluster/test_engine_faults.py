"""Standalone containers, when processes are killed, the disk is full, or the power fails."""

import os
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support import inventory
from tests.support.lab import TestLab, fill, temporary_lab
from tests.support.programs import DOCKER
from tests.support.waiting import eventually

ENDS_WITH_7 = ("web", "sh", "-c", "while [ ! -e /dev/shm/end ]; do sleep 0.2; done; exit 7")
AS_USUAL, KILLED_AT_ONCE, KILLED_AT_THE_END = 'exec $CRUN "$@"', "kill -9 $$", '$CRUN "$@"; kill -9 $$'


@pytest.fixture(scope="module")
def lone(provide_web_image: Callable[[TestLab], None]) -> Iterator[TestLab]:
    """One host in no swarm: nothing here needs a manager."""
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        lab.swarmctl("image", "pull", "--quiet", "web")
        docker(lab, "swarm", "leave", "--force")
        docker(lab, "tag", f"{lab.layout.registry}/web", "web")
        yield lab


def docker(lab: TestLab, *words: str, fails: bool = False) -> str:
    command = [DOCKER, "--host", f"unix://{lab.host('m1').docker_socket}", *words]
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
    docker(lone, "exec", "--detach", "stays", "sh", "-c", "until [ -e /dev/shm/go ]; do sleep 0.2; done; >/dev/shm/end")
    lone.kill_daemon("m1")
    os.kill(int((lone.host("m1").run_directory / "docker-api.pid").read_text()), signal.SIGKILL)
    os.kill(int(Path(f"/proc/{returns}/stat").read_text().split()[3]), signal.SIGKILL)  # its monitor
    Path(f"/proc/{ends}/root/dev/shm/end").touch()
    lone.start_daemon("m1")
    assert docker(lone, "wait", "ends") == "7"
    assert pid_of(lone, "stays") == stays
    eventually(lambda: pid_of(lone, "returns") not in (0, returns))
    assert not Path(f"/proc/{returns}/root").exists()
    Path(f"/proc/{stays}/root/dev/shm/go").touch()
    assert docker(lone, "wait", "stays") == "7"  # the detached command has outlived both daemons
    remove_all(lone)


@pytest.fixture
def runtime(lone: TestLab, tmp_path: Path) -> Iterator[Callable[[str], None]]:
    """Replaces crun by a script. Yields a function that sets the script's line, in which `$CRUN` is the real one."""
    crun, script = shutil.which("crun"), tmp_path / "crun"

    def behave(line: str) -> None:
        new = script.with_suffix(".new")
        new.write_text(f"#!/bin/sh\nCRUN={crun}\n{line}\n")
        new.chmod(0o755)
        new.replace(script)

    behave(AS_USUAL)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        lone.kill_daemon("m1")
        lone.start_daemon("m1")
    yield behave
    behave(AS_USUAL)  # the daemon keeps the script


def test_a_killed_runtime_loses_doubles_and_leaves_nothing(lone: TestLab, runtime: Callable[[str], None]) -> None:
    docker(lone, "run", "--rm", "web", "true")
    before = inventory.take(lone.name)
    for line in (KILLED_AT_ONCE, KILLED_AT_THE_END):
        docker(lone, "create", "--name", "counts", "web", "sh", "-c", "echo ran >> /runs; cat /runs")
        runtime(line)
        assert "was it killed?" in docker(lone, "start", "counts", fails=True)
        runtime(AS_USUAL)
        assert docker(lone, "start", "--attach", "counts") == "ran"
        docker(lone, "rm", "counts")
    docker(lone, "run", "-d", "--name", "web", "web")
    runtime(KILLED_AT_THE_END)
    with pytest.raises(AssertionError, match="the OCI runtime ended"):
        docker(lone, "exec", "web", "sleep", "777")
    eventually(lambda: "sleep 777" not in docker(lone, "top", "web"))
    runtime(KILLED_AT_ONCE)
    for words in ("pause", "unpause", "kill", "rm"):  # these need no runtime
        docker(lone, words, "web")
    eventually(lambda: not inventory.take(lone.name).added_since(before))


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


def test_containers_exit_and_are_removed_on_a_full_disk(lone: TestLab) -> None:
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


def test_dockers_prune_keeps_contents_that_were_kept_aside(lone: TestLab) -> None:
    aside = "data.before-2026-01-02T030405"
    docker(lone, "volume", "create", "--label", "com.docker.volume.anonymous", aside)  # every client prunes these
    docker(lone, "volume", "prune", "--force")
    assert docker(lone, "volume", "rm", aside) == aside


def test_a_log_driver_sends_every_line_although_the_daemon_is_killed(lone: TestLab) -> None:
    script = "echo first; while [ ! -e /dev/shm/end ]; do sleep 0.1; done; echo second; exec sleep 1000"
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(f"{directory}/syslog")
        server.settimeout(60)
        options = ("--log-opt", f"syslog-address=unixgram://{directory}/syslog", "--log-opt", "tag={{.Name}}")
        docker(lone, "run", "--rm", "--name", "brief", "--log-driver", "syslog", *options, "web", "echo", "once")
        assert re.search(rb" brief\S*: once", server.recv(4096))
        docker(lone, "run", "-d", "--name", "sent", "--log-driver", "syslog", *options, "web", "sh", "-c", script)
        assert re.search(rb" sent\S*: first", server.recv(4096))
        pid = pid_of(lone, "sent")
        lone.kill_daemon("m1")
        Path(f"/proc/{pid}/root/dev/shm/end").touch()
        lone.start_daemon("m1")
        assert b": second" in server.recv(4096)
        assert docker(lone, "logs", "sent").split() == ["first", "second"]
        assert "Containers 1 1" in docker(lone, "system", "df", "--format", "{{.Type}} {{.TotalCount}} {{.Active}}")
        remove_all(lone)
