"""The kernel's tables that ordinary use can fill. If one is full, connections or starts fail, and only `dmesg` says why."""

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from agent.host.kernel_files import PROC, KernelFiles

CONNECTION_COUNT = "net.netfilter.nf_conntrack_count"
CONNECTIONS = "net.netfilter.nf_conntrack_max"
MAX_CONNECTIONS = 262_144  # what Linux gives hosts with more than 4 GiB
MEMORY_PER_CONNECTION = 8192  # bytes of the host's memory; an entry takes about 320, so a full table takes 4 %
NEIGHBOURS = 8192  # all network namespaces share this table, and Linux allows 1,024 entries
_THREAD_LIMITS = ("kernel.pid_max", "kernel.threads-max")


class KernelTable(NamedTuple):
    name: str
    entries: str  # what they are, in words
    sysctl: str
    used: int
    limit: int


def raise_limits(memory_bytes: int = 0, proc: Path = PROC) -> None:
    """Raises the limits of the kernel's tables to suit the host's memory, and never lowers one.

    In a container or a lab they belong to the machine, and the kernel refuses the change.

    The sysctls of conntrack exist only after a rule has loaded its module."""
    memory_bytes = memory_bytes or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    connections = min(MAX_CONNECTIONS, memory_bytes // MEMORY_PER_CONNECTION)
    wanted = {CONNECTIONS: connections, "net.netfilter.nf_conntrack_buckets": connections // 4}
    for family in ("ipv4", "ipv6"):
        wanted[f"net.{family}.neigh.default.gc_thresh2"] = NEIGHBOURS // 2
        wanted[f"net.{family}.neigh.default.gc_thresh3"] = NEIGHBOURS
    for name, value in wanted.items():
        with suppress(OSError):
            if int((path := proc / sysctl_file(name)).read_bytes()) < value:
                path.write_text(str(value))


def tracked_connections(proc: Path = PROC) -> int:
    """Counts the tracked connections of the calling thread's network namespace.

    Each namespace has its own count, and the same limit. Raises OSError."""
    return int((proc / sysctl_file(CONNECTION_COUNT)).read_bytes())


def tables(proc: KernelFiles, containers: Mapping[str, int] | None = None) -> Iterator[KernelTable]:
    """The kernel's tables whose usage this host can read.

    `containers`: their `tracked_connections`, by what messages call them."""
    own, limit = proc.read(sysctl_file(CONNECTION_COUNT)), proc.read(sysctl_file(CONNECTIONS))
    if own and limit:
        counts = {"": int(own), **{f" in {name}": count for name, count in (containers or {}).items()}}
        where = max(counts, key=counts.__getitem__)
        yield KernelTable("connections", f"tracked connections{where}", CONNECTIONS, counts[where], int(limit))
    limits = {name: int(text) for name in _THREAD_LIMITS if (text := proc.read(sysctl_file(name)))}
    if limits and (load := proc.read("loadavg")):
        used, sysctl = int(load.split()[3].partition("/")[2]), min(limits, key=limits.__getitem__)
        yield KernelTable("threads", "processes and threads", sysctl, used, limits[sysctl])


def sysctl_file(sysctl: str) -> str:
    """Its path below /proc."""
    return "sys/" + sysctl.replace(".", "/")
