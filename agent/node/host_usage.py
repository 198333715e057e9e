"""Reads the CPU, memory and disk usage of the whole host. This takes at most a millisecond."""

import os
import re
import time
from pathlib import Path

from swarm.v1.inside_pb2 import HostUsage

from agent.host.kernel_files import KernelFiles
from agent.node.host_problems import disks

_IDLE = (3, 4)  # the columns idle and iowait of /proc/stat
_COLUMNS = 8  # the later ones are part of the first ones
_MEMORY_SIZES = re.compile(r"(MemTotal|MemAvailable):\s+(\d+) kB")


def host_usage(state: Path, proc: Path = Path("/proc")) -> HostUsage:
    """Measures the host's CPU, memory and disk usage.

    `state`: the directory of the agent. Of its disks, the fullest one counts."""
    cpus = re.findall(r"^cpu(\d*) (.*)$", (proc / "stat").read_text(), re.MULTILINE)
    ticks = [int(word) for word in cpus[0][1].split()[:_COLUMNS]]  # the first line is the sum
    memory = memory_sizes(KernelFiles(proc))
    used, size = max((_space(place) for place in disks(state)), key=lambda space: space[0] / max(1, space[1]))
    return HostUsage(
        at=time.monotonic(),
        cpu_seconds=(sum(ticks) - sum(ticks[column] for column in _IDLE)) / os.sysconf("SC_CLK_TCK"),
        cpus=len(cpus) - 1,
        memory_bytes=memory["MemTotal"] - memory.get("MemAvailable", 0),
        memory_limit=memory["MemTotal"],
        disk_bytes=used,
        disk_limit=size,
    )


def memory_sizes(proc: KernelFiles) -> dict[str, int]:
    """The bytes of `MemTotal` and `MemAvailable` in /proc/meminfo. Raises OSError."""
    found = _MEMORY_SIZES.findall(proc.read("meminfo"))
    if not found:
        raise OSError("/proc/meminfo cannot be read")
    return {name: int(size) * 1024 for name, size in found}


def _space(place: Path) -> tuple[int, int]:
    """The used bytes and the size of a disk. As in `df`, the space reserved for root does not count."""
    disk = os.statvfs(place)
    used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    return used, used + disk.f_bavail * disk.f_frsize
