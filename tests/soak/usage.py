"""Measures the memory and descriptors of the daemons, and the disks of the hosts."""

import contextlib
import re
import subprocess
from pathlib import Path

from orchestrator.lab import hosts
from tests.soak.facts import Process, Usage
from tests.support.lab import TestLab

IMAGES = {"images", "build-cache"}  # directories of a host's state; nodes keep images until the disk fills
GROWING = {"logs", "volumes"}


def measure(lab: TestLab, builds: int) -> Usage:
    memory, descriptors, disks, images = {}, {}, {}, {}
    for host in lab.layout.hosts:
        found = hosts.processes(host)
        for name, pid in (("swarmd", found.daemon), ("the manager", found.manager)):
            with contextlib.suppress(FileNotFoundError):  # a worker has no manager
                process = Process(f"{name} of {host.name}", pid)
                descriptors[process] = len(list(Path(f"/proc/{pid}/fd").iterdir()))
                memory[process] = _memory(pid)
        sizes = _sizes(host.state_directory)
        images[host.name] = sum(size for name, size in sizes.items() if name in IMAGES)
        disks[host.name] = sum(size for name, size in sizes.items() if name not in IMAGES | GROWING)
    return Usage(memory, descriptors, disks, images, builds)


def _memory(pid: int) -> float:
    """MiB. Mapped files do not count: the kernel drops their pages when other programs need memory."""
    status = Path(f"/proc/{pid}/status").read_text()
    return sum(map(int, re.findall(r"(?:RssAnon|VmSwap):\s*(\d+)", status))) / 1024


def _sizes(directory: Path) -> dict[str, float]:
    """MiB for each entry, without the mounts below it. Files may vanish meanwhile, so the exit code does not count."""
    done = subprocess.run(
        ["du", "-skx", *directory.iterdir()], capture_output=True, text=True, timeout=300, check=False
    )
    return {Path(path).name: int(size) / 1024 for size, path in map(str.split, done.stdout.splitlines())}
