"""`swarmctl` and `docker` reach a host through a real OpenSSH. Its server listens nowhere: `ssh` starts it on a pipe."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.lab import SWARMCTL, TestLab
from tests.support.programs import program
from tests.support.waiting import eventually


def prepare_ssh(here: Path, docker_socket: Path) -> None:
    """Writes here/bin/ssh. At its far end, `docker` is only a link to `swarmctl`."""
    sshd = program("sshd")
    ssh = Path("/usr/bin/ssh")  # the client that users have
    for directory in ("bin", "far"):
        (here / directory).mkdir()
    (here / "far/docker").symlink_to(SWARMCTL)
    subprocess.run([ssh.with_name("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", here / "key"], check=True)
    files = {
        "passwd": f"root:*:0:0::{here}:/bin/sh\nsshd:*:65534:65534::/:/bin/false\n",
        "known": f"* {(here / 'key.pub').read_text()}",
        "server.conf": f"HostKey {here}/key\nAuthorizedKeysFile {here}/key.pub\nStrictModes no\n"
        f"SetEnv PATH={here}/far:/bin DOCKER_HOST=unix://{docker_socket}\n",
        "server": f"#!/bin/sh\nmount --bind {here}/passwd /etc/passwd\nmount -t tmpfs tmpfs /var\n"
        f"mkdir -p /var/empty /run/sshd\nexec {sshd} -i -E {here}/server.log -f {here}/server.conf\n",
        "client.conf": f"ProxyCommand unshare --mount {here}/server\nIdentityFile {here}/key\nIdentitiesOnly yes\n"
        f"UserKnownHostsFile {here}/known\nBatchMode yes\n",
        "bin/ssh": f'#!/bin/sh\nexec {ssh} -F {here}/client.conf "$@"\n',
    }
    for name, text in files.items():
        (here / name).write_text(text)
        (here / name).chmod(0o755)


@pytest.mark.essential
def test_contexts_lead_through_ssh(lab: TestLab, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    sockets = tmp_path_factory.mktemp("ssh")  # below `tmp_path`, their paths would be too long
    prepare_ssh(tmp_path, lab.host("m1").docker_socket)
    environment = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "HOME": str(tmp_path), "TMPDIR": str(sockets)}

    def run(command: Path | str, line: str, typed: str = "") -> str:
        done = subprocess.run(
            [command, *line.split()],
            input=typed,
            env=environment,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        return done.stdout if done.returncode == 0 else f"failed: {done.stderr}"

    names = [host.name for host in lab.layout.hosts]
    run(SWARMCTL, f"context create shop --host ssh://root@shop{lab.host('m1').run_directory}")
    run("/usr/bin/docker", "context create shop --docker host=ssh://root@shop")
    for command in (SWARMCTL, "/usr/bin/docker"):
        assert run(command, "context use shop") == "shop\n"
        assert run(command, "run --rm -i web tr a-z A-Z", typed="far\n") == "FAR\n"
        assert sorted(run(command, "node ls --format {{.Hostname}}").split()) == names
    assert "is a worker" in run(SWARMCTL, f"-H ssh://shop{lab.host('w1').run_directory} node ls")
    assert "nothing answers in /nowhere" in run(SWARMCTL, "-H ssh://shop/nowhere node ls")
    assert "Permission denied" in run(SWARMCTL, "-H ssh://ann@shop/nowhere node ls")
    eventually(lambda: not list(sockets.iterdir()))
