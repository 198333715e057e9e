"""Reads a container's resource usage and its processes from cgroups and /proc."""

import os
from collections.abc import Iterable
from pathlib import Path

from agent.host.disk import text_or_empty
from agent.runtime import cgroups
from agent.runtime.cgroups import Hierarchies
from agent.runtime.interface import Consumption, ContainerProcess, ContainerStats
from agent.runtime.masks import Masks

_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE = os.sysconf("SC_PAGE_SIZE")
MAX_COMMAND = 4096  # characters of a command line


def consumption(host: Hierarchies, parent: str, name: str) -> Consumption | None:
    """Returns the container's CPU time and memory, or None if there is no such container."""
    cpu, memory = (cgroups.group_of(host, controller, parent, name) for controller in ("cpuacct", "memory"))
    if not (_is_dir(cpu) or _is_dir(memory) or _is_dir(cgroups.group_of(host, "pids", parent, name))):
        return None
    if host.version_2_only:
        cpu_seconds = _counters(cpu, "cpu.stat").get("usage_usec", 0) / 1e6
        used = _number(memory, "memory.current") - _counters(memory, "memory.stat").get("inactive_file", 0)
    else:
        cpu_seconds = _number(cpu, "cpuacct.usage") / 1e9
        used = _number(memory, "memory.usage_in_bytes") - _counters(memory, "memory.stat").get("total_inactive_file", 0)
    return Consumption(cpu_seconds, max(0, used))  # without the inactive page cache, which the kernel reclaims first


def stats(host: Hierarchies, parent: str, name: str, pid: int) -> ContainerStats | None:
    """Returns the container's resource usage, or None if there is no such container.

    `pid` is the container's first process, or 0 if it has exited.
    """
    if (used := consumption(host, parent, name)) is None:
        return None
    memory, pids, disk = (cgroups.group_of(host, each, parent, name) for each in ("memory", "pids", "blkio"))
    if host.version_2_only:
        limit_file, disk_file = "memory.max", "io.stat"
    else:
        limit_file, disk_file = "memory.limit_in_bytes", "blkio.throttle.io_service_bytes"
    periods = _counters(cgroups.group_of(host, "cpu", parent, name), "cpu.stat")
    host_memory = os.sysconf("SC_PHYS_PAGES") * _PAGE
    received, sent = traffic(text_or_empty(Path(f"/proc/{pid}/net/dev"))) if pid else (0, 0)
    read, written = disk_traffic(text_or_empty(disk / disk_file)) if disk else (0, 0)
    return ContainerStats(
        used.cpu_seconds,
        used.memory_bytes,
        _number(pids, "pids.current"),
        memory_limit=min(_number(memory, limit_file, default=host_memory), host_memory),
        received_bytes=received,
        sent_bytes=sent,
        read_bytes=read,
        written_bytes=written,
        cpu_periods=periods.get("nr_periods", 0),
        throttled_periods=periods.get("nr_throttled", 0),
    )


def _is_dir(group: Path | None) -> bool:
    return group is not None and group.is_dir()


def _number(group: Path | None, file: str, default: int = 0) -> int:
    text = text_or_empty(group / file).strip() if group else ""
    return int(text) if text.isdigit() else default


def _counters(group: Path | None, file: str) -> dict[str, int]:
    return cgroups.counters(group / file) if group else {}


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


def processes(pids: Iterable[int], masks: Masks) -> list[ContainerProcess]:
    """Describes the processes that still exist, sorted by pid."""
    uptime = float(text_or_empty(Path("/proc/uptime")).split()[0])
    return [found for pid in sorted(pids) if (found := _process(pid, uptime, masks)) is not None]


def _process(pid: int, uptime: float, masks: Masks) -> ContainerProcess | None:
    directory = Path(f"/proc/{pid}")
    before, _, after = text_or_empty(directory / "stat").rpartition(") ")
    fields = after.split()
    if len(fields) < 22:
        return None
    words = text_or_empty(directory / "cmdline").replace("\0", " ").strip()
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
        command=masks.hide_in_text(words)[:MAX_COMMAND] or f"[{before.partition('(')[2]}]",
    )
