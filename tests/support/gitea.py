"""A real Gitea with HTTPS and ssh, and working copies of its private repositories."""

import base64
import hashlib
import json
import os
import socket
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.host.tls import client_context

from tests.support.programs import program
from tests.support.waiting import eventually

USER, PASSWORD = "ann", "pass-of-ann-4711"
_SETTINGS = """
RUN_USER = root
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
WORK_PATH = {directory}
[server]
PROTOCOL = https
HTTP_ADDR = {address}
HTTP_PORT = {port}
ROOT_URL = https://{address}:{port}/
CERT_FILE = {directory}/cert.pem
KEY_FILE = {directory}/key.pem
LFS_START_SERVER = true
OFFLINE_MODE = true
START_SSH_SERVER = true
BUILTIN_SSH_SERVER_USER = git
SSH_LISTEN_HOST = {address}
SSH_PORT = {ssh_port}
SSH_SERVER_HOST_KEYS = {directory}/host_key
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[cron.update_checker]
ENABLED = false
[webhook]
SKIP_TLS_VERIFY = true
ALLOWED_HOST_LIST = *.test
[log]
LEVEL = Warn
"""


@dataclass(frozen=True)
class Gitea:
    directory: Path
    address: str
    port: int
    ssh_port: int

    @property
    def ca_file(self) -> Path:
        return self.directory / "cert.pem"

    def api(self, path: str, body: Mapping[str, object] | None = None) -> Any:
        data = json.dumps(body).encode() if body else None
        return json.loads(self.request("POST" if body else "GET", f"api/v1/{path}", data, "application/json"))

    def request(self, method: str, path: str, data: bytes | None, media_type: str) -> bytes:
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": media_type}
        request = urllib.request.Request(f"https://{self.address}:{self.port}/{path}", data, headers, method=method)
        tls = client_context(str(self.ca_file))
        with urllib.request.urlopen(request, timeout=60, context=tls) as got:
            return bytes(got.read())

    def repository(self, name: str) -> Repository:
        self.api("user/repos", {"name": name, "private": True, "default_branch": "main"})
        made = Repository(self, name, self.directory / "copies" / name)
        made.directory.mkdir(parents=True)
        made.git("init", "--initial-branch=main")
        return made


@dataclass(frozen=True)
class Repository:
    server: Gitea
    name: str
    directory: Path

    @property
    def https_url(self) -> str:
        return f"https://{self.server.address}:{self.server.port}/{USER}/{self.name}.git"

    @property
    def ssh_url(self) -> str:
        return f"ssh://git@{self.server.address}:{self.server.ssh_port}/{USER}/{self.name}.git"

    @property
    def https_flags(self) -> tuple[str, ...]:
        """For `stack follow`, which then needs PASSWORD as its input."""
        return f"--ca-file={self.server.ca_file}", f"--username={USER}", "--password-stdin"

    def git(self, *arguments: str) -> str:
        settings = ("user.name=Ann", "user.email=ann@example.test", f"http.sslCAInfo={self.server.ca_file}")
        command = ["git", *(word for each in settings for word in ("-c", each)), *arguments]
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        done = subprocess.run(
            command, cwd=self.directory, env=environment, capture_output=True, text=True, timeout=120, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def push(self, files: Mapping[str, str], subject: str = "Change") -> str:
        """Commits the whole directory with these files, and pushes by force. Returns the commit."""
        for name, text in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message", subject)
        self.git("push", "--force", self.https_url.replace("//", f"//{USER}:{PASSWORD}@"), "HEAD")
        return self.git("rev-parse", "HEAD")

    def upload(self, data: bytes) -> str:
        """Stores a file in Git LFS, and returns its pointer."""
        oid = hashlib.sha256(data).hexdigest()
        path = f"{USER}/{self.name}.git/info/lfs/objects/{oid}/{len(data)}"
        self.server.request("PUT", path, data, "application/octet-stream")
        return f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {len(data)}\n"

    def add_submodule(self, path: str, url: str, commit: str) -> None:
        """For the next push. It does not contact the URL."""
        (self.directory / path).mkdir(parents=True, exist_ok=True)
        self.git("update-index", "--add", "--cacheinfo", f"160000,{commit},{path}")
        for key, value in (("path", path), ("url", url)):
            self.git("config", "--file=.gitmodules", f"submodule.{path}.{key}", value)

    def add_deploy_key(self, public_key: str) -> None:
        self.server.api(f"repos/{USER}/{self.name}/keys", {"title": "swarm", "key": public_key, "read_only": True})

    def add_webhook(self, url: str) -> None:
        hook = {"type": "gitea", "active": True, "events": ["push"], "config": {"url": url, "content_type": "json"}}
        self.server.api(f"repos/{USER}/{self.name}/hooks", hook)


@contextmanager
def gitea(address: str, names: Mapping[str, str] | None = None) -> Iterator[Gitea]:
    """It listens at `address` of this machine, and resolves only `names`."""
    with tempfile.TemporaryDirectory(prefix="gitea-") as name:
        directory, binary = Path(name), program("gitea", "gitea")
        with socket.create_server((address, 0)) as one, socket.create_server((address, 0)) as other:
            server = Gitea(directory, address, one.getsockname()[1], other.getsockname()[1])
        (directory / "app.ini").write_text(_SETTINGS.format(**vars(server)))
        (directory / "hosts").write_text("".join(f"{ip} {host}\n" for host, ip in (names or {}).items()))
        environment = {"PATH": os.environ["PATH"], "HOME": name, "USER": "root", "GITEA_WORK_DIR": name}
        configured = (binary, "--config", directory / "app.ini")
        user = (f"--username={USER}", f"--password={PASSWORD}", "--email=ann@example.test")
        for command in (
            ("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "host_key"),
            (*configured, "cert", f"--host={address}", "--ca", "--ecdsa-curve=P256"),
            (*configured, "migrate"),
            (*configured, "admin", "user", "create", *user, "--must-change-password=false"),
        ):
            done = subprocess.run(
                command, cwd=directory, env=environment, capture_output=True, timeout=120, check=False
            )
            assert done.returncode == 0, done
        script = 'mount --bind hosts /etc/hosts && exec "$@" web > log 2>&1'
        serve = ("unshare", "--mount", "sh", "-c", script, "sh", *configured)
        with subprocess.Popen(serve, cwd=directory, env=environment) as process:
            try:
                eventually(lambda: server.api("version"), timeout=120)
                yield server
            finally:
                process.kill()
