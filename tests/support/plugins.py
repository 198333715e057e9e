"""rclone as a volume plugin: by socket, and as a managed plugin that the real Docker has packaged and pushed."""

import fcntl
import hashlib
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support import docker26, programs
from tests.support.waiting import eventually

REGISTRY = "127.0.0.1:5000"  # only inside network namespaces of tests
CONFIG = {
    "description": "rclone for tests",
    "interface": {"types": ["docker.volumedriver/1.0"], "socket": "rclone.sock"},
    "entrypoint": ["rclone", "serve", "docker", "--base-dir=/volumes"],
    "propagatedMount": "/volumes",
    "network": {"type": "host"},
    "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
    "env": [{"name": "RCLONE_WEBDAV_HEADERS", "settable": ["value"]}],
    "args": {"name": "args", "settable": ["value"]},
    "mounts": [{"name": "data", "source": "", "destination": "/data", "options": ["rbind"], "settable": ["source"]}],
}
# It has no network, and says which interfaces it sees.
BROKEN = {
    **CONFIG,
    "network": {},
    "entrypoint": ["busybox", "sh", "-c", "echo only $(busybox ls /sys/class/net); exit 3"],
}


def fusermount() -> Path:
    return programs.program("fusermount3", "fuse")


@contextmanager
def running(namespace: Path | str, *command: object) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a server in a network namespace. It is killed afterwards."""
    environment = {"PATH": f"{fusermount().parent}:{os.environ['PATH']}", "RCLONE_CONFIG": "/dev/null"}
    with subprocess.Popen(["nsenter", f"--net={namespace}", *map(str, command)], env=environment) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_listening(process: subprocess.Popen[bytes], port: int) -> None:
    eventually(
        lambda: f"pid={process.pid}," in subprocess.getoutput(f"nsenter -t {process.pid} -n ss -ltpn sport {port}")
    )


@contextmanager
def registry(namespace: Path | str, data: Path | None = None) -> Iterator[None]:
    """Serves `rclone:1` and `rclone:broken` at REGISTRY."""
    settings = {
        "version": "0.1",
        "log": {"level": "error", "accesslog": {"disabled": True}},
        "storage": {"filesystem": {"rootdirectory": str(data or _pushed())}},
        "http": {"addr": REGISTRY},
    }
    with tempfile.NamedTemporaryFile("w") as file:
        print(json.dumps(settings), file=file, flush=True)
        with running(namespace, "docker-registry", "serve", file.name) as process:
            wait_listening(process, 5000)
            yield


def _pushed() -> Path:
    """The data of a registry. It is cached, because Docker takes long to compress rclone."""
    rclone = programs.program("rclone")
    data = programs.CACHE / f"plugins-{hashlib.sha256(f'{CONFIG} {BROKEN} {rclone}'.encode()).hexdigest()[:12]}"
    with data.with_suffix(".lock").open("w") as lock, tempfile.TemporaryDirectory(dir=programs.CACHE) as name:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not data.exists():
            scratch = Path(name)
            with docker26.daemon() as docker, registry(_namespace_of(docker), scratch / "data"):
                for tag, config, binaries in (
                    ("1", CONFIG, [rclone, fusermount()]),
                    ("broken", BROKEN, ["/bin/busybox"]),
                ):
                    _write_plugin(scratch / tag, config, binaries)
                    docker("plugin", "create", f"{REGISTRY}/rclone:{tag}", scratch / tag)
                    docker("plugin", "push", f"{REGISTRY}/rclone:{tag}")
            (scratch / "data").rename(data)
    return data


def _write_plugin(directory: Path, config: dict, binaries: list) -> None:
    root = directory / "rootfs"
    for name in ("bin", "etc"):
        (root / name).mkdir(parents=True)
    (directory / "config.json").write_text(json.dumps(config))
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
    (root / "etc/mtab").symlink_to("/proc/mounts")
    for binary in binaries:
        shutil.copy(binary, root / "bin")
        for library in re.findall(r"/(\S+) \(0x", subprocess.getoutput(f"ldd {binary}")):
            (root / library).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(f"/{library}", root / library)


def _namespace_of(docker: docker26.Client) -> str:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(docker.host.removeprefix("unix://"))
        pid, _, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return f"/proc/{pid}/ns/net"
