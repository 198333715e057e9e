"""Finds the host's problems that affect its tasks or its manager: a full disk, memory pressure, an expiring certificate.

The agent reports them to the managers, so that `swarmctl status` shows them and no new tasks are placed on a node whose
disk is full. `swarmctl doctor` calls the same functions. A reported problem has to improve a little before it counts as
gone, so that a disk at the limit does not cause a report every few seconds.
"""

import os
import re
from collections.abc import Collection, Iterable, Iterator
from functools import cache
from pathlib import Path

from swarm.basics.clock import MAX_SKEW, timestamp
from swarm.basics.names import ADDRESS_LOST, DISK_FILLING, DISK_FULL
from swarm.identity.peers import Peer
from swarm.rules.reports import FREE_SPACE
from swarm.text.expiry import describe_expiry
from swarm.v1.types_pb2 import HostProblem

from agent.host.disk import file_reserve, reserve, used_percent
from agent.host.kernel_files import KernelFiles
from agent.host.kernel_limits import KernelTable
from agent.network.firewall.problems import FIREWALL
from agent.node.manager_process import ManagerProcess
from agent.proxy.floating.keeper import FLOATING
from agent.proxy.proxy import PROXY

MEMORY_SHORT = "memory-short"
CLOCK_DIFFERS = "clock-differs"
CERTIFICATE_EXPIRING = "certificate-expiring"
MANAGER_ENDED = "manager-ended"

# A disk is filling up if its free space is below both of these.
FILLING_SHARE = 0.1
FILLING_BYTES = 20 << 30
FILLING_FILES = 1_000_000  # instead of the bytes, for its inodes
WAITING_SHARE = 10.0  # percent of a minute in which all processes waited for memory
FILLED_SHARE = 0.8  # of a table of the kernel
LATE_SHARE = 0.25  # a certificate that was not renewed is reported if less of its lifetime is left
HYSTERESIS = 1.2  # a reported problem is gone when its figure is better than the limit by this factor
_ALL_WAITED = re.compile(r"full \S+ avg60=([\d.]+)")
_MOUNTED = ("", "images", "volumes", "containers", "manager")  # directories of STATE that may be separate disks


def disk_problems(state: Path, known: Collection[str] = ()) -> Iterator[HostProblem]:
    """Yields the worst problem, if any, of the disk of `state` and of the disks below it.

    `known` are the kinds reported before."""
    found = [problem for place in disks(state) for problem in _of_disk(place, os.statvfs(place), known)]
    yield from sorted(found, key=lambda problem: problem.kind != DISK_FULL)[:1]


def disks(state: Path) -> Collection[Path]:
    """One directory on each disk that holds a part of `state`."""
    found: dict[int, Path] = {}
    for place in _mount_points(state):
        try:
            found.setdefault(place.stat().st_dev, place)
        except FileNotFoundError:  # a demotion may remove the manager's directory at any moment
            continue
    return found.values()


@cache
def _mount_points(state: Path) -> tuple[Path, ...]:
    return tuple(state / name for name in _MOUNTED)


def _of_disk(place: Path, disk: os.statvfs_result, known: Collection[str]) -> Iterator[HostProblem]:
    size, free = disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize
    percent = int(used_percent(disk))
    full, filling = (HYSTERESIS if kind in known else 1.0 for kind in (DISK_FULL, DISK_FILLING))
    if free < reserve(disk) * full:
        yield HostProblem(kind=DISK_FULL, problem=f"has a full disk ({place}, {percent} %)", advice=FREE_SPACE)
    elif disk.f_favail < file_reserve(disk) * full:
        text = f"has a full disk ({place} has room for only {disk.f_favail} more files)"
        yield HostProblem(kind=DISK_FULL, problem=text, advice=FREE_SPACE)
    elif free < min(FILLING_BYTES, size * FILLING_SHARE) * filling:
        text = f"has little room on its disk ({place} is {percent} % full)"
        yield HostProblem(kind=DISK_FILLING, problem=text, advice=FREE_SPACE)
    elif disk.f_favail < min(FILLING_FILES, disk.f_files * FILLING_SHARE) * filling:
        text = f"has little room on its disk ({place} has used {percent} % of its inodes)"
        yield HostProblem(kind=DISK_FILLING, problem=text, advice=FREE_SPACE)


def memory_problems(proc: KernelFiles, known: Collection[str] = ()) -> Iterator[HostProblem]:
    """Reports a host that stalls for lack of memory. Some kernels have no pressure stall information."""
    found = _ALL_WAITED.search(proc.read("pressure/memory"))
    waited = float(found[1]) if found else 0.0
    if waited >= WAITING_SHARE / (HYSTERESIS if MEMORY_SHORT in known else 1.0):
        yield HostProblem(
            kind=MEMORY_SHORT,
            problem=f"is short of memory: its programs waited for it in {waited:.0f} % of the last minute",
            advice="set --limit-memory and --reserve-memory for its services, or add memory or nodes",
        )


def kernel_table_problems(tables: Iterable[KernelTable], known: Collection[str] = ()) -> Iterator[HostProblem]:
    for table in tables:
        kind = f"many-{table.name}"
        if table.used >= table.limit * FILLED_SHARE / (HYSTERESIS if kind in known else 1.0):
            yield HostProblem(
                kind=kind,
                problem=f"has {table.used:,} {table.entries}, and its kernel refuses more than {table.limit:,}",
                advice=f"if that is ordinary load, run there: sysctl {table.sysctl}={2 * table.limit}; "
                "to keep that after a reboot, add it to /etc/sysctl.d",
            )


def clock_problems(ahead: float) -> Iterator[HostProblem]:
    """Reports a clock that differs too much. `ahead` is how many seconds this host's clock is ahead of a manager's."""
    if abs(ahead) > MAX_SKEW:
        yield HostProblem(
            kind=CLOCK_DIFFERS,
            problem=f"has a clock that is {abs(ahead):.0f} s {'ahead of' if ahead > 0 else 'behind'} a manager's",
            advice="synchronise the clocks of all hosts, for example with chrony",
        )


def certificate_problems(peer: Peer, now: float) -> Iterator[HostProblem]:
    """Reports a certificate that is near its expiry.

    `peer` is the node's certificate, whose last renewal failed. It is renewed after half of its life."""
    left = peer.expires_at - now
    if left < (peer.expires_at - peer.issued_at) * LATE_SHARE:
        yield HostProblem(
            kind=CERTIFICATE_EXPIRING,
            problem=f"could not renew its certificate, which {describe_expiry(left)}",
            advice="the log of swarmd on that host says why" if left > 0 else "run there: swarmctl swarm rejoin",
        )


def manager_problems(manager: ManagerProcess | None) -> Iterator[HostProblem]:
    """Reports a manager that keeps exiting, or whose loops have failed.

    `manager` is the node's manager process, if it should have one."""
    if manager is not None and manager.pid:
        yield from manager.failed_loops()
    elif manager is not None and manager.problem:
        yield HostProblem(
            kind=MANAGER_ENDED,
            problem=f"has a manager that does not stay alive: {manager.problem}",
            advice=f"{manager.log_path} on that host says more; swarmd keeps starting it",
        )


class HostProblems:
    """The current problems, and when each began."""

    def __init__(self) -> None:
        self._found: dict[str, HostProblem] = {}

    @property
    def kinds(self) -> Collection[str]:
        return self._found.keys()

    def all(self) -> Iterable[HostProblem]:
        return self._found.values()

    def replace(self, found: Iterable[HostProblem], now: float) -> bool:
        """Replaces the known problems, and keeps the dates of those that last.

        Returns whether other problems than before were found. Only then do the managers need an update."""
        before, self._found = self._found, {}
        for problem in found:
            problem.since.CopyFrom(before[problem.kind].since if problem.kind in before else timestamp(now))
            self._found[problem.kind] = problem
        # The texts of these kinds say what is wrong. Those of other problems only have new figures.
        return before.keys() != self._found.keys() or any(
            before.get(kind) != self._found.get(kind) for kind in (FIREWALL, PROXY, FLOATING, ADDRESS_LOST)
        )
