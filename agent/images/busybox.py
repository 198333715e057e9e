"""Packs this host's busybox as a root filesystem, so that `doctor --full` needs no registry on any architecture."""

import asyncio
import re
import shutil
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.host.process import run

from agent.images.storage.directory import disk_error

TIMEOUT = 60.0  # seconds


async def pack_busybox(archive: Path) -> None:
    """Writes an archive with this host's busybox and its libraries.

    Debian's static and dynamic packages exclude each other, so it takes either. Raises SwarmError."""
    program = shutil.which("busybox")
    if program is None:
        raise FailedPrecondition("this host has no busybox; install the package busybox-static")
    commands = (await run([program, "--list"], timeout=TIMEOUT)).stdout.decode().split()
    linked = await run(["ldd", program], timeout=TIMEOUT, check=False)  # fails for a static program
    libraries = {path[1:]: path for path in re.findall(r"(/\S+) \(0x", linked.stdout.decode())}
    try:
        await asyncio.to_thread(_write, archive, {"bin/busybox": program, **libraries}, set(commands) - {"busybox"})
    except OSError as error:
        raise disk_error(error, archive.parent) from error


def _write(archive: Path, files: Mapping[str, str], commands: Iterable[str]) -> None:
    with tarfile.open(archive, "w", dereference=True) as packed:
        for name, source in files.items():
            packed.add(source, name)
        for command in sorted(commands):
            link = tarfile.TarInfo(f"bin/{command}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            packed.addfile(link)
