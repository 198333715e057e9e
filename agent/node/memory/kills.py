"""Reads from the kernel's log which processes it has killed because the host had too little memory.

The counters of cgroups cannot tell that. They do not say whose limit was reached, a build step's cgroup is gone when it
fails, and the host's own programs have none of ours. They do count each task's kills, and `TaskKills` says when to read them.
"""

import logging
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from agent.host.kernel_files import KernelFiles
from agent.runtime import cgroups, helpers
from agent.tasks.worker import TaskWorker

log = logging.getLogger(__name__)

_RECORD_BYTES = 8192  # each read returns one record, and fails if that is longer
_MAX_RECORDS = 10_000  # at one time
# The kernel's own records have a priority below 8. The name of the process comes last, and is its own choice.
_KILL = re.compile(
    r"^[0-7],[^;]*;oom-kill:constraint=\S*?,(?:global_oom|oom_memcg=(?P<full>\S*?)),task_memcg=(?P<group>\S*?),"
    r"task=(?P<program>.*),pid=\d+",
    re.MULTILINE,
)


class Kill(NamedTuple):
    program: str
    container_id: str  # empty for a program of the host


def kills_in(records: str, cgroup_parent: str) -> Iterator[Kill]:
    """Yields the OOM kills in the kernel's records.

    It leaves out those for another limit than that of the host or of `cgroup_parent`."""
    for found in _KILL.finditer(records):
        parent, group = PurePosixPath("/", cgroup_parent), PurePosixPath(found["group"])
        if found["full"] is None or PurePosixPath(found["full"]) == parent:
            is_container = group.is_relative_to(parent) and group.name not in (cgroups.MONITORS, helpers.GROUP)
            yield Kill(found["program"], group.name if is_container else "")


def host_kills(proc: KernelFiles) -> int | None:
    """How many processes the kernel has killed for lack of memory, in any cgroup. None if it does not say."""
    count = proc.read("vmstat").partition("\noom_kill ")[2].partition("\n")[0]
    return int(count) if count else None


class TaskKills:
    """Spares a host from reading each task's count of kills, while its own count stands still."""

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = KernelFiles(proc)
        self._count: int | None = None
        self._known: set[TaskWorker] = set()

    def suspects(self, running: Iterable[TaskWorker]) -> set[TaskWorker]:
        """The tasks that may have lost a process since the last call. New ones may have lost it before."""
        known, self._known = self._known, set(running)
        before, self._count = self._count, host_kills(self._proc) if self._known else None
        return self._known - known if self._count is not None and self._count == before else self._known


class KernelLog:
    """The records that were written after it was opened. There are none if the host does not show its log."""

    def __init__(self, path: Path = Path("/dev/kmsg")) -> None:
        self._descriptor: int | None = None
        try:
            self._descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
            os.lseek(self._descriptor, 0, os.SEEK_END)
        except OSError as error:
            log.info("cannot report it if this host runs out of memory: %s", error)

    def read(self) -> str:
        """The new records."""
        records: list[bytes] = []
        while self._descriptor is not None and len(records) < _MAX_RECORDS:
            try:
                record = os.read(self._descriptor, _RECORD_BYTES)
            except BrokenPipeError:  # some were overwritten
                continue
            except OSError:  # there are no more
                break
            if not record:
                break
            records.append(record)
        return b"".join(records).decode(errors="replace")

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
