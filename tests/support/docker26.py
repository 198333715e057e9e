"""A real Docker 26 with BuildKit, to compare builds with.

These are Debian 13's packages, which also run on Debian 12. They are downloaded once and unpacked into the user's cache
directory, so nothing is installed. The daemon has its own namespaces, without a route to anywhere.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PACKAGES = ("docker.io", "containerd", "docker-cli", "docker-buildx", "docker-compose")
SOURCE = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main\n"
START_TIMEOUT = 120.0


def programs() -> Path:
    """The directory into which the packages are unpacked."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "swarmctl-tests"
    cache.mkdir(parents=True, exist_ok=True)
    root = cache / "docker26"
    with (cache / "docker26.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            with tempfile.TemporaryDirectory(dir=cache) as directory:
                _download(Path(directory)).rename(root)
    return root


def _download(directory: Path) -> Path:
    for name in ("lists/partial", "cache", "none"):
        (directory / name).mkdir(parents=True)
    (directory / "sources.list").write_text(SOURCE)
    settings = {
        "Dir::Etc::SourceList": directory / "sources.list",
        "Dir::Etc::SourceParts": directory / "none",
        "Dir::State::Lists": directory / "lists",
        "Dir::State::Status": "/dev/null",
        "Dir::Cache": directory / "cache",
        "APT::Sandbox::User": "root",
        "Acquire::Languages": "none",
        "Acquire::Retries": 3,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in settings.items())]
    subprocess.run([*apt, "update"], check=True, timeout=300)
    subprocess.run([*apt, "download", *PACKAGES], cwd=directory, check=True, timeout=300)
    for package in directory.glob("*.deb"):
        subprocess.run(["dpkg", "-x", package, directory / "root"], check=True, timeout=300)
    return directory / "root"


class Client:
    """Docker 26's command line, with buildx and Compose, for the engine at `host`. Its settings go into `config`."""

    def __init__(self, host: str, config: Path) -> None:
        root = programs()
        config.mkdir(parents=True, exist_ok=True)
        plugins = [str(root / "usr/libexec/docker/cli-plugins")]
        (config / "config.json").write_text(json.dumps({"cliPluginsExtraDirs": plugins}))
        self.host = host
        self.command = [str(root / "usr/bin/docker")]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("DOCKER_", "BUILDX_"))}
        self.environment = {**inherited, "DOCKER_HOST": host, "DOCKER_CONFIG": str(config)}

    def run(self, *words, stdin=b"", cwd=None, environment=None, timeout=300) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            [*self.command, *map(str, words)], input=stdin, cwd=cwd, env={**self.environment, **(environment or {})},
            capture_output=True, timeout=timeout, check=False,
        )  # fmt: skip

    def __call__(self, *words, **options) -> str:
        """The output of a command that must succeed."""
        done = self.run(*words, **options)
        assert done.returncode == 0, f"docker {' '.join(map(str, words))}: {done.stderr.decode(errors='replace')}"
        return done.stdout.decode(errors="replace").strip()


@contextmanager
def daemon() -> Iterator[Client]:
    """Starts dockerd, and yields a client for it. It has no images; give it one with `load` or `import`."""
    root = programs()
    directory = Path(tempfile.mkdtemp(prefix="docker26-"))
    (directory / "daemon.json").write_text("{}")
    # When the first process of a PID namespace dies, all others die with it, and their mounts and interfaces vanish.
    isolated = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "tini", "--"]
    prepared = ["sh", "-c", 'mount -t tmpfs tmpfs /run && ip link set lo up && exec "$@"', "sh"]
    dockerd = [
        *("dockerd", "--data-root", directory / "data", "--config-file", directory / "daemon.json"),
        *("--host", f"unix://{directory}/docker.sock", "--iptables=false", "--ip6tables=false"),
    ]
    path = f"{root}/usr/sbin:{root}/usr/bin:{os.environ['PATH']}:/usr/sbin"
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(
            [*isolated, *prepared, *dockerd], env={**os.environ, "PATH": path},
            stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )  # fmt: skip
    try:
        client = Client(f"unix://{directory}/docker.sock", directory / "client")
        deadline = time.monotonic() + START_TIMEOUT
        while client.run("version").returncode:
            assert process.poll() is None and time.monotonic() < deadline, (directory / "log").read_text()
            time.sleep(0.2)
        yield client
    finally:
        inside = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        for pid in inside.read_text().split() if process.poll() is None else ():
            os.kill(int(pid), 9)
        process.wait(60)  # it returns when all processes of the namespace are gone
        shutil.rmtree(directory)
