"""Reads a container's resource usage and its processes from cgroups and /proc."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from agent.runtime import cgroups
from agent.runtime.cgroups import Hierarchies
from agent.runtime.interface import ContainerProcess, ContainerStats

_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE = os.sysconf("SC_PAGE_SIZE")
MAX_COMMAND = 4096  # characters of a command line


def stats(host: Hierarchies, parent: str, name: str, pid: int) -> ContainerStats | None:
    """Returns the container's resource usage, or None if there is no such container.

    `pid` is the container's first process, or 0 if it has exited.
    """
    used = cgroups.usage(host, parent, name)
    if used is None:
        return None
    received, sent = traffic(_read(Path(f"/proc/{pid}/net/dev"))) if pid else (0, 0)
    read, written = _disk(host, parent, name)
    return ContainerStats(
        used.cpu_seconds,
        used.memory_bytes,
        used.pids,
        memory_limit=_memory_limit(host, parent, name),
        received_bytes=received,
        sent_bytes=sent,
        read_bytes=read,
        written_bytes=written,
    )


def _read(path: Path) -> str:
    """Returns the text of a file, or "" if it cannot be read."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


def traffic(table: str) -> tuple[int, int]:
    """Returns (received, sent) bytes of all interfaces except the loopback, from the text of /proc/PID/net/dev."""
    received = sent = 0
    for line in table.splitlines()[2:]:
        name, _, counters = line.partition(":")
        fields = counters.split()
        if name.strip() != "lo" and len(fields) > 8:
            received += int(fields[0])
            sent += int(fields[8])
    return received, sent


def _disk(host: Hierarchies, parent: str, name: str) -> tuple[int, int]:
    if host.version_2_only and host.unified is not None:
        return disk_traffic(_read(host.unified / parent.strip("/") / name / "io.stat"))
    root = host.controller("blkio")
    return disk_traffic(_read(root / parent.strip("/") / name / "blkio.throttle.io_service_bytes")) if root else (0, 0)


def disk_traffic(table: str) -> tuple[int, int]:
    """Returns (read, written) bytes. Lines are `8:0 rbytes=1 wbytes=2 …` in version 2 and `8:0 Read 1` in version 1."""
    read = written = 0
    for line in table.splitlines():
        words = line.split()
        if len(words) == 3 and words[1] in ("Read", "Write"):
            read += int(words[2]) if words[1] == "Read" else 0
            written += int(words[2]) if words[1] == "Write" else 0
        counters = dict(word.split("=", 1) for word in words if "=" in word)
        read += int(counters.get("rbytes", 0))
        written += int(counters.get("wbytes", 0))
    return read, written


def _memory_limit(host: Hierarchies, parent: str, name: str) -> int:
    """Returns the container's limit in bytes, or the host's memory if there is no limit."""
    total = os.sysconf("SC_PHYS_PAGES") * _PAGE
    root = host.controller("memory")
    if root is None:
        return total
    file = "memory.max" if host.version_2_only else "memory.limit_in_bytes"
    text = _read(root / parent.strip("/") / name / file).strip()
    return min(int(text), total) if text.isdigit() else total


def processes(pids: Iterable[int]) -> list[ContainerProcess]:
    """Describes the processes that still exist, sorted by pid."""
    uptime = float(_read(Path("/proc/uptime")).split()[0])
    return [found for pid in sorted(pids) if (found := _process(pid, uptime)) is not None]


def _process(pid: int, uptime: float) -> ContainerProcess | None:
    directory = Path(f"/proc/{pid}")
    before, _, after = _read(directory / "stat").rpartition(") ")
    fields = after.split()
    if len(fields) < 22:
        return None
    words = _read(directory / "cmdline").replace("\0", " ").strip()
    try:
        uid = directory.stat().st_uid
    except OSError:
        return None
    return ContainerProcess(
        pid=pid,
        parent=int(fields[1]),
        uid=uid,
        cpu_seconds=(int(fields[11]) + int(fields[12])) / _TICKS,
        memory_bytes=int(fields[21]) * _PAGE,
        age=max(0.0, uptime - int(fields[19]) / _TICKS),
        command=words[:MAX_COMMAND] or f"[{before.partition('(')[2]}]",
    )
