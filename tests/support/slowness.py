"""Slows processes down with a cgroup that limits their CPU time."""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.host.cgroups import LEAF

PERIOD = 100_000  # microseconds


@contextmanager
def slowed(name: str, pids: Iterable[int], cpus: float) -> Iterator[None]:
    """Limits `pids` and their new children to `cpus` in total during the block. 0.1 means a tenth of one CPU."""
    root, unified = _cpu_hierarchy()
    group, quota = root / name, int(PERIOD * cpus)
    if unified:
        (root / "cgroup.subtree_control").write_text("+cpu")
    group.mkdir()
    try:
        if unified:
            (group / "cpu.max").write_text(f"{quota} {PERIOD}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        _move(pids, group)
        yield
    finally:
        while members := (group / "cgroup.procs").read_text().split():
            _move(map(int, members), root / LEAF if (root / LEAF).is_dir() else root)  # a container's root takes none
        time.sleep(0.1)  # wait until processes that have just exited have left the group
        group.rmdir()


def _move(pids: Iterable[int], group: Path) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            (group / "cgroup.procs").write_text(str(pid))


def _cpu_hierarchy() -> tuple[Path, bool]:
    """The path of the cpu cgroups, and whether they are version 2."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    for _, place, kind, options, *_ in mounts:
        if kind == "cgroup" and "cpu" in options.split(","):
            return Path(place), False
    return next(Path(place) for _, place, kind, *_ in mounts if kind == "cgroup2"), True
