"""Prepares the cgroups of a container in which `swarmd` or a lab runs, and lists the processes of a cgroup.

In version 2, a cgroup that has processes cannot hand the memory controller down. Only the kernel's own root is exempt. The root
of a container's cgroup namespace is an ordinary cgroup, and it starts with all of the container's processes.
"""

import errno
from contextlib import suppress
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
SYSTEMD = Path("/run/systemd/system")  # exists if systemd is the init system
LEAF = "init"  # gets the root's processes; Docker-in-Docker uses the same name
_MOVING_ROUNDS = 100  # a process that has not moved yet may fork
_REMOVED = (errno.ENOENT, errno.ENODEV)  # before its file was opened, and after


def members(group: Path) -> set[int]:
    """Returns the pids in a cgroup, without those in its children. A cgroup that does not exist has none.

    Raises OSError if the cgroup exists and cannot be read."""
    try:
        listed = _listed(group)
    except OSError as error:
        if error.errno not in _REMOVED:
            raise
        return set()
    return listed - {0}  # 0 is a process outside our pid namespace; os.kill(0) would signal our own process group


def _listed(group: Path) -> set[int]:
    try:
        return set(map(int, (group / "cgroup.procs").read_text().split()))
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
    # A threaded cgroup lists only threads. A signal for one of them reaches its whole process.
    return set(map(int, (group / "cgroup.threads").read_text().split()))


def delegate_controllers(root: Path = ROOT) -> None:
    """Moves the processes of a container's root cgroup into a child, and hands all controllers down. Raises OSError.

    It does nothing on a real host, on version 1, under systemd, or if the root has no processes."""
    is_ordinary = (root / "cgroup.type").exists()  # the kernel's own root has no type
    if not is_ordinary or SYSTEMD.is_dir() or not members(root):
        return
    (root / LEAF).mkdir(exist_ok=True)
    for _ in range(_MOVING_ROUNDS):
        if not (pids := members(root)):
            break
        for pid in pids:
            with suppress(ProcessLookupError):
                (root / LEAF / "cgroup.procs").write_text(str(pid))
    # From now on the root takes no process, so `docker exec` joins the cgroup of the container's first process.
    controllers = (root / "cgroup.controllers").read_text().split()
    (root / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in controllers))
