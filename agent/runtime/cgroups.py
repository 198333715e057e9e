"""Finds, reads and removes the cgroups of containers through the kernel's files.

Hosts have one of three layouts: version 1 (one hierarchy per controller), version 2 (a single hierarchy), or hybrid
(version 1 plus a version 2 hierarchy without controllers). The OCI runtime creates a container's group, `PARENT/ID`, in
each hierarchy.

This module also moves monitors out of the agent's own group. An init system that stops the agent may kill every process
in that group.
"""

import asyncio
import contextlib
import errno
import functools
import logging
import os
import random
import signal
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from swarm.concurrency.retry import Backoff
from swarm.host.cgroups import members
from swarm.host.mount_table import Mount, read_mounts

log = logging.getLogger(__name__)

_BUSY = Backoff(first=0.02, maximum=0.2, attempts=70)  # about 10 s
_FREEZING_ATTEMPTS = 2000
_FREEZING_ROUND = 20
_FREEZING_WAIT = 0.002  # seconds
MONITORS = "monitors"  # all monitors share this group below the parent


@dataclass(frozen=True)
class Hierarchies:
    """The mounted hierarchies of a host.

    `controllers` holds version 1 as (controller, mount point). `unified` is the mount point of version 2, or None.
    """

    controllers: tuple[tuple[str, Path], ...] = ()
    unified: Path | None = None

    @property
    def version_2_only(self) -> bool:
        return not self.controllers

    @property
    def roots(self) -> tuple[Path, ...]:
        """The root of each hierarchy, once even if it has several controllers."""
        found = list(dict.fromkeys(path for _, path in self.controllers))
        return tuple(found + ([self.unified] if self.unified is not None else []))

    def controller(self, name: str) -> Path | None:
        """Returns the hierarchy that has this controller, or None."""
        if self.version_2_only:
            return self.unified
        return next((path for controller, path in self.controllers if controller == name), None)


def hierarchies_in(mounts: Iterable[Mount]) -> Hierarchies:
    """Finds the cgroup hierarchies among the mounts.

    The first mount of each hierarchy counts; containers' bind mounts come later."""
    controllers: dict[str, Path] = {}
    unified: Path | None = None
    for mount in mounts:
        place = Path(mount.point)
        if not place.is_relative_to("/sys/fs/cgroup"):
            continue
        if mount.kind == "cgroup2":
            unified = unified if unified is not None else place
        elif mount.kind == "cgroup":
            for option in mount.options:
                name = option.removeprefix("name=")
                if option not in ("rw", "ro", "xattr", "noprefix", "clone_children"):
                    controllers.setdefault(name, place)
    return Hierarchies(tuple(controllers.items()), unified)


@functools.lru_cache(maxsize=1)
def hierarchies() -> Hierarchies:
    """Returns this host's hierarchies. They are cached, because they do not change while the host runs."""
    return hierarchies_in(read_mounts())


def group_of(host: Hierarchies, controller: str, parent: str, name: str) -> Path | None:
    """Returns the container's group in the hierarchy of a controller. None if the host lacks the controller."""
    root = host.controller(controller)
    return None if root is None else root / parent.strip("/") / name


def group_paths(host: Hierarchies, parent: str, name: str) -> list[Path]:
    return [group / name for group in _parents(host, parent)]


@functools.lru_cache(maxsize=4)
def _parents(host: Hierarchies, parent: str) -> list[Path]:
    return [root / parent.strip("/") for root in host.roots]


def counters(path: Path) -> dict[str, int]:
    """Parses a file of `key value` lines. Returns an empty dict if the file cannot be read."""
    try:
        lines = path.read_bytes().decode().splitlines()
    except OSError:
        return {}
    pairs = (line.split() for line in lines)
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdigit()}


def memory_kills(host: Hierarchies, parent: str, name: str) -> int:
    """How many processes of the container the kernel has killed for lack of memory."""
    group = group_of(host, "memory", parent, name)
    if group is None:
        return 0
    events = group / ("memory.events" if host.version_2_only else "memory.oom_control")
    return counters(events).get("oom_kill", 0)


def has_reached_limit(host: Hierarchies, parent: str, name: str) -> bool | None:
    """Whether the container has ever needed more memory than its own limit. None if its group is gone."""
    group = group_of(host, "memory", parent, name)
    if group is None or not group.is_dir():
        return None
    if host.version_2_only:
        return counters(group / "memory.events").get("oom", 0) > 0
    return any(int(file.read_text()) for file in (*group.glob("memory.failcnt"), *group.glob("memory.memsw.failcnt")))


def provide(host: Hierarchies, controller: str, parent: str, name: str) -> Path | None:
    """Creates a group with the files of a controller. None if the host lacks that controller. Raises OSError."""
    root, group = host.controller(controller), group_of(host, controller, parent, name)
    if root is not None and group is not None:
        group.mkdir(parents=True, exist_ok=True)
        for above in reversed(group.relative_to(root).parents if host.version_2_only else ()):
            (root / above / "cgroup.subtree_control").write_text(f"+{controller}")
    return group


def weigh_disk(host: Hierarchies, parent: str, name: str, weight: int) -> None:
    """Gives a container its share of busy disks, if the kernel has weights. An OCI runtime would fail on other kernels."""
    controller = "io" if host.version_2_only else "blkio"
    with contextlib.suppress(OSError):
        if (group := provide(host, controller, parent, name)) is not None:
            for file in (*group.glob(f"{controller}.weight"), *group.glob(f"{controller}.bfq.weight")):
                file.write_text(str(weight))


def processes(host: Hierarchies, parent: str, name: str) -> set[int]:
    """Returns the pids of all processes of the container, from all hierarchies. Raises OSError if a group cannot be read."""
    return {pid for group in group_paths(host, parent, name) for pid in _processes_below(group)}


def is_empty(host: Hierarchies, parent: str, name: str) -> bool:
    """Whether the container certainly has no process. A group that cannot be read may have some."""
    try:
        return not processes(host, parent, name)
    except OSError:
        return False


def _processes_below(group: Path) -> Iterator[int]:
    for place in _with_children(group):
        yield from members(place)


def _with_children(group: Path) -> list[Path]:
    """Returns a group and all below it, children first. A group that does not exist is left out. Raises OSError."""
    try:
        has_children = group.stat().st_nlink != 2  # most have none, and need no listing
        children = [path for path in group.iterdir() if path.is_dir()] if has_children else []
    except FileNotFoundError:
        return []
    return [*(place for child in children for place in _with_children(child)), group]


def kill(host: Hierarchies, parent: str, name: str) -> None:
    """Kills all processes of the container. Logs a warning if a hierarchy cannot be read, and continues with the others.

    With version 2 and Linux 5.14 this is atomic. On other hosts a new fork may escape, so callers repeat it until
    `remove` succeeds.
    """
    if host.unified is not None:
        with contextlib.suppress(OSError):  # no such group, a threaded one, or an older kernel; the signals remain
            (host.unified / parent.strip("/") / name / "cgroup.kill").write_text("1")
    for group in group_paths(host, parent, name):
        try:
            for pid in _processes_below(group):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        except OSError as error:
            log.warning("processes may survive in the cgroup %s: %s", group, error)


def _freezer(host: Hierarchies, parent: str, name: str) -> tuple[Path, tuple[str, str]] | None:
    """Returns the file that freezes a group, and what to write there to thaw and to freeze it."""
    group = group_of(host, "freezer", parent, name)
    if group is None:
        return None
    if host.version_2_only:
        return group / "cgroup.freeze", ("0", "1")
    return group / "freezer.state", ("THAWED", "FROZEN")


def is_frozen(host: Hierarchies, parent: str, name: str) -> bool:
    """Whether all processes of the container are frozen."""
    freezer = _freezer(host, parent, name)
    if freezer is not None and host.version_2_only:  # cgroup.freeze only repeats the request
        return counters(freezer[0].with_name("cgroup.events")).get("frozen") == 1
    try:
        return freezer is not None and freezer[0].read_text().strip() == freezer[1][True]
    except OSError:
        return False


async def freeze(host: Hierarchies, parent: str, name: str, *, frozen: bool) -> bool:
    """Freezes or thaws all processes of the container. Returns whether that succeeded within a few seconds.

    A process freezes only after its current system call."""
    freezer = _freezer(host, parent, name)
    if freezer is None:
        return False
    for attempt in range(_FREEZING_ATTEMPTS):
        # Version 1 may hang half frozen if a process forks at the wrong moment. Then it helps to thaw and retry.
        again = not host.version_2_only and attempt % _FREEZING_ROUND == _FREEZING_ROUND - 1
        try:
            freezer[0].write_text(freezer[1][frozen and not again])
        except OSError:  # no such group
            return False
        if is_frozen(host, parent, name) == frozen:
            return True
        await asyncio.sleep(_FREEZING_WAIT)
    return False


def remove_parent(host: Hierarchies, parent: str) -> bool:
    """Removes the parent group of all containers and the group of their monitors.

    Returns False if one of them is still in use. A parent that has further groups stays, because they belong to others.
    """
    gone = True
    if not parent.strip("/"):
        return True
    for group in group_paths(host, parent, ""):
        for place in (group / MONITORS, group):
            try:
                place.rmdir()
            except FileNotFoundError:
                continue
            except OSError as error:
                if error.errno not in (errno.EBUSY, errno.ENOTEMPTY):
                    raise
                gone = gone and place == group and _has_other_groups(group)
    return gone


def _has_other_groups(group: Path) -> bool:
    return any(path.is_dir() and path.name != MONITORS for path in group.iterdir())


def missing_controllers(host: Hierarchies) -> tuple[str, ...]:
    """The controllers that limits need, and that the kernel was built or booted without."""
    if host.version_2_only and host.unified is not None:
        present = (host.unified / "cgroup.controllers").read_text().split()
    else:
        present = [name for name, _ in host.controllers]
    return tuple(name for name in ("cpu", "memory", "pids") if name not in present)


def counts_swap(host: Hierarchies) -> bool:
    """Whether the kernel can limit swap. Some kernels are built or booted without this.

    In version 2 the root group has no limits, so this function looks at the groups below it.
    """
    root = host.controller("memory")
    if root is None:
        return False
    if host.version_2_only:
        return next(root.glob("*/memory.swap.max"), None) is not None
    return (root / "memory.memsw.limit_in_bytes").exists()


def remove(host: Hierarchies, parent: str, name: str) -> bool:
    """Removes the container's groups. Returns False if one still has processes."""
    gone = True
    for group in group_paths(host, parent, name):
        for place in _with_children(group):
            try:
                place.rmdir()
            except FileNotFoundError:
                continue
            except OSError as error:
                if error.errno != errno.EBUSY:
                    raise
                gone = False
    return gone


async def kill_and_remove(host: Hierarchies, parent: str, name: str) -> bool:
    """Removes the container's groups, and kills the processes in them. Returns False if one stays busy. Raises OSError.

    A group stays busy for some milliseconds after its last process exited. Version 1 sends no event for this, so we retry.
    """
    for wait in _BUSY.delays(random.Random()):
        if remove(host, parent, name):
            return True
        kill(host, parent, name)
        await asyncio.sleep(wait)
    return remove(host, parent, name)


def monitor_groups(host: Hierarchies, parent: str, own: str) -> list[Path]:
    """Returns the groups to move a monitor to. There are none if the agent itself is in the root group.

    `own` is the text of /proc/self/cgroup. systemd finds a service's processes through version 2, or through version
    1's `systemd` hierarchy. The monitor stays in the agent's groups of all other hierarchies.
    """
    own_paths: dict[str, str] = {}
    for line in own.splitlines():
        _, _, rest = line.partition(":")
        names, _, path = rest.partition(":")
        for name in names.split(","):
            own_paths[name.removeprefix("name=")] = path
    found: list[Path] = []
    inner = Path(parent.strip("/")) / MONITORS
    if host.unified is not None and own_paths.get("", "/") != "/":
        found.append(host.unified / inner)
    manager = dict(host.controllers).get("systemd")
    if manager is not None and own_paths.get("systemd", "/") != "/":
        found.append(manager / inner)
    return found


def move_monitor(host: Hierarchies, parent: str, pid: int) -> None:
    """Moves a process out of the agent's cgroups, so that it survives the agent. Raises OSError.

    The process must not have forked yet, because its children would stay behind.
    """
    for group in monitor_groups(host, parent, Path("/proc/self/cgroup").read_text()):
        group.mkdir(parents=True, exist_ok=True)
        (group / "cgroup.procs").write_text(str(pid))
