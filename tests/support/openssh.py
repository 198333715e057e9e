"""A real OpenSSH whose server leads to this machine. It has no daemon: each connection starts an `sshd` of its own."""

import os
import socketserver
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.lab import SWARMCTL
from tests.support.programs import program
from tests.support.slow_link import SlowLink, slow_link

SSH = Path("/usr/bin/ssh")  # the client that users have
# A script that closes the connections that `swarmctl` has left open.
LOG_OUT = 'for master in "${TMPDIR:-/tmp}"/swarm-*/*/s; do ssh -S "$master" -O exit any || :; done'


@dataclass(frozen=True)
class Login:
    directory: Path

    @property
    def environment(self) -> dict[str, str]:
        """With it, `ssh` reaches the server under any host name."""
        here = str(self.directory)
        return {"PATH": f"{here}/bin:{os.environ['PATH']}", "HOME": here, "TMPDIR": here}

    @property
    def count(self) -> int:
        """How often a client has logged in."""
        return (self.directory / "server.log").read_text().count("Accepted publickey")

    def configure(self, settings: str) -> None:
        """Replaces the user's own settings of `ssh`."""
        (self.directory / "user.conf").write_text(settings)

    def log_out(self) -> None:
        subprocess.run(["sh", "-c", LOG_OUT], env=self.environment, capture_output=True, timeout=60, check=True)


@contextmanager
def openssh(docker_host: str = "", docker: Path = SWARMCTL) -> Iterator[Login]:
    """`ssh` starts the server on a pipe. At the far end, the command `docker` is a link to the program `docker`."""
    with tempfile.TemporaryDirectory(prefix="ssh-", dir="/tmp") as name:  # the paths of sockets must be short
        here = Path(name)
        for directory in ("bin", "far"):
            (here / directory).mkdir()
        (here / "far/docker").symlink_to(docker)
        subprocess.run([SSH.with_name("ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", here / "key"], check=True)
        files = {
            "passwd": f"root:*:0:0::{here}:/bin/sh\nsshd:*:65534:65534::/:/bin/false\n",
            "known": f"* {(here / 'key.pub').read_text()}",
            "server.conf": f"HostKey {here}/key\nAuthorizedKeysFile {here}/key.pub\nStrictModes no\n"
            f"SetEnv PATH={here}/far:/bin DOCKER_HOST={docker_host}\n",
            "server": f"#!/bin/sh\nmount --bind {here}/passwd /etc/passwd\nmount -t tmpfs tmpfs /var\n"
            f"mkdir -p /var/empty /run/sshd\nexec {program('sshd')} -i -E {here}/server.log -f {here}/server.conf\n",
            "user.conf": "",
            "client.conf": f"Include {here}/user.conf\nProxyCommand unshare --mount {here}/server\n"
            f"IdentityFile {here}/key\nIdentitiesOnly yes\nUserKnownHostsFile {here}/known\nBatchMode yes\n",
            "bin/ssh": f'#!/bin/sh\nexec {SSH} -F {here}/client.conf "$@"\n',
        }
        for file, text in files.items():
            (here / file).write_text(text)
            (here / file).chmod(0o755)
        login = Login(here)
        try:
            yield login
        finally:
            login.log_out()


@contextmanager
def far_away(login: Login, settings: str = "") -> Iterator[SlowLink]:
    """Puts a slow link on loopback between `ssh` and the server. `settings`: as for `Login.configure`."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            command = ["unshare", "--mount", login.directory / "server"]
            subprocess.run(command, stdin=self.request, stdout=self.request, check=False)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            with slow_link(*server.server_address) as link:
                login.configure(f"ProxyCommand none\nHostName 127.0.0.1\nPort {link.port}\n{settings}")
                yield link
        finally:
            server.shutdown()
