"""A real Docker 26 with BuildKit, to compare builds with.

These are Debian 13's packages (`programs`). The daemon has its own namespaces, without a route to anywhere.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import programs

START_TIMEOUT = 120.0


class Client:
    """Docker 26's command line, with buildx and Compose, for the engine at `host`. Its settings go into `config`."""

    def __init__(self, host: str, config: Path) -> None:
        root = programs.directory("debian13")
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


def search_path() -> str:
    """The PATH for its daemon."""
    root = programs.directory("debian13")
    return f"{root}/usr/sbin:{root}/usr/bin:{os.environ['PATH']}:/usr/sbin"


@contextmanager
def daemon() -> Iterator[Client]:
    """Starts dockerd, and yields a client for it. It has no images; give it one with `load` or `import`."""
    directory = Path(tempfile.mkdtemp(prefix="docker26-"))
    (directory / "daemon.json").write_text("{}")
    # When the first process of a PID namespace dies, all others die with it, and their mounts and interfaces vanish.
    isolated = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "tini", "--"]
    prepared = ["sh", "-c", 'mount -t tmpfs tmpfs /run && ip link set lo up && exec "$@"', "sh"]
    dockerd = [
        *("dockerd", "--data-root", directory / "data", "--config-file", directory / "daemon.json"),
        *("--host", f"unix://{directory}/docker.sock", "--iptables=false", "--ip6tables=false"),
    ]
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(
            [*isolated, *prepared, *dockerd], env={**os.environ, "PATH": search_path()},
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
