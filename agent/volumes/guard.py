"""Kills containers whose lease has expired, even if `swarmd` is dead (`swarm.specs.scheduling.leases` has the rules).

A *lease* is the managers' permission, for a limited time, to run a task or use a volume. When it has expired, another
node may take over.

`python -m agent.volumes.guard RUN` is a small process that survives `swarmd`. It reads RUN/leases, in which `swarmd`
records the expiry time of each container's lease. After that time, the guard kills every process of the container,
repeatedly, until `swarmd` removes the entry. The guard exits when the file has no entries. The times are seconds of
CLOCK_BOOTTIME, which also counts while the host is suspended.

A signal that is meant for `swarmd` often reaches the guard too, while the containers continue. So after any signal that it can
catch, the guard stays until the leases have expired and the containers are gone.

This module imports little, because the process stays in memory.
"""

import asyncio
import fcntl
import json
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.host import logs
from swarm.host.readiness import announce_ready

from agent.runtime import cgroups

MODULE = "agent.volumes.guard"

log = logging.getLogger(MODULE)

FILE, LOCK = "leases", "leases.lock"
PERIOD = 0.5  # seconds between two reads of the file
_STOP_SIGNALS = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
)


class GuardedLease(NamedTuple):
    """A container's parent cgroup, and the time (CLOCK_BOOTTIME) at which its lease expires."""

    cgroup_parent: str
    until: float


def now() -> float:
    """Seconds of CLOCK_BOOTTIME, the clock on which leases expire."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read_leases(run: Path) -> dict[str, GuardedLease]:
    """Reads the leases from the file in the directory `run`. The keys are container ids."""
    try:
        return {id_: GuardedLease(*entry) for id_, entry in json.loads((run / FILE).read_text()).items()}
    except FileNotFoundError:
        return {}


def has_expired(run: Path, container_id: str) -> bool:
    """Whether the container's lease has expired, so that the guard process kills it."""
    entry = read_leases(run).get(container_id)
    return entry is not None and entry.until <= now()


def has_processes(container_id: str, entry: GuardedLease) -> bool:
    return not cgroups.is_empty(cgroups.hierarchies(), entry.cgroup_parent, container_id)


def write_leases(run: Path, entries: Mapping[str, GuardedLease]) -> None:
    """Atomically replaces the file of leases in the directory `run`. Raises OSError."""
    new = run / f"{FILE}.new"
    new.write_text(json.dumps(entries))
    new.rename(run / FILE)


def is_running(run: Path) -> bool:
    """Whether a guard process is running for the directory `run`."""
    with (run / LOCK).open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False


async def kill_expired_containers(run: Path, is_asked_to_stop: Callable[[], bool] = lambda: False) -> None:
    """Kills the containers whose leases have expired, until the file of leases is empty.

    If `is_asked_to_stop`, it returns earlier: when all leases have expired, and their containers have no processes
    left."""
    host = cgroups.hierarchies()
    while entries := read_leases(run):
        is_needed = False
        for id_, entry in entries.items():
            if entry.until > now():
                is_needed = True
            elif has_processes(id_, entry):
                is_needed = True
                log.warning(
                    "killing container %s, because the managers have not renewed its permission to run (its lease) in time, "
                    "and another node may take over",
                    id_,
                )
                cgroups.kill(host, entry.cgroup_parent, id_)
                await cgroups.freeze(host, entry.cgroup_parent, id_, frozen=False)  # frozen processes do not exit
        if is_asked_to_stop() and not is_needed:
            return
        await asyncio.sleep(PERIOD)


def main() -> None:
    """Runs the lease guard, unless one runs already.

    Its arguments are `RUN --ready-fd DESCRIPTOR`. It writes a line to that descriptor when it has started."""
    run, ready = Path(sys.argv[1]), int(sys.argv[3])
    with (run / LOCK).open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        caught: set[int] = set()
        for number in _STOP_SIGNALS:
            signal.signal(number, lambda number, _: caught.add(number))
        with suppress(OSError):  # the host may forbid it
            Path("/proc/self/oom_score_adj").write_text("-1000")
        logs.set_up(name="swarm-guard")
        log.info(
            "the lease guard runs as process %d; it kills containers whose permission to run on this node has expired",
            os.getpid(),
        )
        announce_ready(ready)
        asyncio.run(kill_expired_containers(run, lambda: bool(caught)))


if __name__ == "__main__":
    main()
