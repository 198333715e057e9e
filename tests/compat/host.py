"""One host for a foreign test suite: in no swarm, cut off from the machine, with a registry in place of Docker Hub."""

import asyncio
import contextlib
import io
import os
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import docker  # type: ignore[import-untyped]

from orchestrator.lab import hosts, lab
from orchestrator.lab.layout import LabHost
from orchestrator.lab.quickstart import BUSYBOX
from tests.support.waiting import eventually

HUB = "127.0.0.1:5000"  # in the host's namespace
REGISTRIES = f"""
unqualified-search-registries = ["docker.io"]
[[registry]]
prefix = "docker.io"
location = "{HUB}"
insecure = true
[[registry]]
location = "{HUB}"
insecure = true
"""
IMAGES = {"alpine:3.10": "sh", "alpine:latest": "sh", "busybox:latest": "sh", "hello-world:latest": "true"}
USERS = "root:x:0:0::/root:/bin/sh\npostgres:x:70:70::/:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"
GROUPS = "root:x:0:\npostgres:x:70:\nnobody:x:65534:\n"


@contextlib.contextmanager
def lone_host(home: Path) -> Iterator[LabHost]:
    """`home` becomes the home directory of this process and of the host's daemons."""
    configuration = home / ".config/containers"
    configuration.mkdir(parents=True)
    (configuration / "registries.conf").write_text(REGISTRIES)
    (home / ".docker").mkdir()
    (home / ".docker/config.json").write_text("{}")  # without it, docker-py keeps its contexts in the working directory
    os.environ["HOME"] = str(home)
    name = f"compat{os.getpid()}"
    try:
        layout = asyncio.run(lab.up(name, 1, 0, print))
        (host,) = layout.hosts
        subprocess.run(["ip", "-n", layout.switch_namespace, "link", "set", "uplink", "down"], check=True)
        settings = home / "registry.yml"
        settings.write_text(f"version: 0.1\nstorage: {{inmemory: {{}}}}\nhttp: {{addr: '{HUB}'}}\n")
        hosts.spawn(["docker-registry", "serve", str(settings)], namespace=host.namespace_path, log=home / "hub.log")
        with contextlib.closing(docker.APIClient(f"unix://{host.docker_socket}", timeout=300)) as client:
            client.leave_swarm(force=True)
            for image, command in IMAGES.items():
                pushed = f"{HUB}/library/{image}"
                client.import_image_from_data(_files(image), *pushed.rsplit(":", 1), changes=[f'CMD ["{command}"]'])
                eventually(lambda pushed=pushed: "digest: sha256:" in client.push(pushed))
                client.remove_image(pushed)
                client.pull(image)
        yield host
    finally:
        asyncio.run(lab.down(name, print))


def _files(image: str) -> bytes:
    """A root file system with busybox, as a tar archive."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", dereference=True) as archive:

        def add(name: str, kind: bytes, *, text: str = "", link: str = "", mode: int = 0o755) -> None:
            member = tarfile.TarInfo(name)
            member.type, member.size, member.linkname, member.mode = kind, len(text), link, mode
            archive.addfile(member, io.BytesIO(text.encode()))

        for directory in ("bin", "etc", "mnt", "root", "var", "var/opt"):
            add(directory, tarfile.DIRTYPE)
        add("tmp", tarfile.DIRTYPE, mode=0o1777)
        archive.add(BUSYBOX, "bin/busybox")
        for program in set(subprocess.check_output([BUSYBOX, "--list"], text=True).split()) - {"busybox"}:
            add(f"bin/{program}", tarfile.SYMTYPE, link="busybox")
        for name, text in (("passwd", USERS), ("group", GROUPS), ("issue", image)):
            add(f"etc/{name}", tarfile.REGTYPE, text=text, mode=0o644)
    return buffer.getvalue()
