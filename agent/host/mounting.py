"""Mounts and unmounts overlay filesystems, tmpfs and bind mounts through the C library.

The kernel limits the options of a mount to one page, and an image may have over a hundred layers. So overlay mounts use
short paths relative to the store's directory. A dedicated thread makes these mounts, because it must change its working
directory without affecting the rest of the process.
"""

import asyncio
import errno
import os
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, SwarmError
from swarm.host.linux import checked, libc
from swarm.host.mount_table import Mount, mount_points, read_mounts

from agent.host.disk import disk_error
from agent.host.mount_calls import (
    MNT_DETACH,
    MS_BIND,
    MS_PRIVATE,
    attach_tree,
    clone_tree,
    mount,
    mount_overlay,
)

MS_SHARED = 1 << 20  # from sys/mount.h
MS_PROTECTED = 2 | 4 | 8  # nosuid, nodev, noexec


class OverlayMounter:
    """Mounts overlays of layers. The layers' paths are relative to `base`."""

    def __init__(self, base: Path) -> None:
        self._base = base
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="mount", initializer=partial(os.unshare, os.CLONE_FS))

    async def mount(self, lower: Sequence[str], upper: Path, work: Path, target: Path, further: str = "") -> None:
        """Mounts an overlay at `target`, with `further` options.

        Raises ResourceExhausted (disk full, too many mounts), FailedPrecondition (overlays not supported) or
        InternalError.
        """
        options = f"lowerdir={':'.join(lower)},upperdir={upper},workdir={work}{further and ','}{further}"
        loop = asyncio.get_running_loop()
        try:
            await loop.run_in_executor(self._thread, self._mount, target, options)
        except OSError as error:
            raise mount_error(error, target) from error

    def _mount(self, target: Path, options: str) -> None:
        os.chdir(self._base)
        mount_overlay(target, options)


def mount_memory(target: Path) -> None:
    """Mounts a tmpfs that only root can enter. Linux 6.4 and later never swap it to disk."""
    try:
        mount("tmpfs", target, "tmpfs", MS_PROTECTED, "mode=0700,noswap")
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        mount("tmpfs", target, "tmpfs", MS_PROTECTED, "mode=0700")


def mount_shared_memory(target: Path, size_bytes: int) -> None:
    """Mounts a tmpfs for /dev/shm of containers. Raises OSError."""
    mount("shm", target, "tmpfs", MS_PROTECTED, f"mode=1777,size={size_bytes}")


def bind(source: Path, target: Path) -> None:
    """Mounts a directory at another place. Raises OSError."""
    mount(source, target, "", MS_BIND)


def share(target: Path) -> None:
    """Lets mounts below a mount point pass to and from its later copies, but not its parent. Raises OSError."""
    mount(None, target, "", MS_PRIVATE)
    mount(None, target, "", MS_SHARED)


def propagate_again(directory: Path) -> None:
    """Mounts everything below a shared directory anew, so that all its copies get these mounts. Raises OSError."""
    points = mount_points(directory.resolve())
    for point in points:
        if not points.isdisjoint(point.parents):
            continue
        with ExitStack() as opened:
            opened.callback(os.close, root := os.open(point, os.O_PATH))
            opened.callback(os.close, tree := clone_tree(root, read_only=False))
            unmount(point)
            attach_tree(tree, str(point))


def unmount(target: Path) -> None:
    """Unmounts a filesystem, if one is mounted. If it is in use, the kernel removes it when its last user has closed it."""
    try:
        checked(libc.umount2(os.fsencode(target), MNT_DETACH), target)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOENT):
            raise


def unmount_below(directory: Path) -> None:
    """Unmounts what is mounted below a directory, the deepest first. Raises OSError."""
    for point in sorted(mount_points(directory), reverse=True):
        unmount(point)


def propagation_at(mounts: Iterable[Mount], path: Path) -> tuple[Path, set[str]]:
    """Returns the mount point of a resolved path, and its tags."""
    tags = {each.point: each.tags for each in mounts}
    point = next((each for each in (path, *path.parents) if str(each) in tags), Path("/"))
    return point, set(tags.get(str(point), ()))


def is_private_to(pid: int, path: Path) -> bool:
    """Whether a process has mounted a filesystem at or above `path` that is mounted nowhere here. Raises OSError."""
    above = {
        each.point: each.device for each in read_mounts(pid) if each.point != "/" and path.is_relative_to(each.point)
    }
    return bool(above) and above[max(above)] not in {each.device for each in read_mounts()}


def mount_error(error: OSError, place: Path) -> SwarmError:
    """Turns the OSError of a failed mount into a SwarmError."""
    if error.errno in (errno.EINVAL, errno.ENODEV, errno.EPERM):
        return FailedPrecondition(f"an overlay filesystem cannot be mounted at {place}: {error.strerror}")
    return disk_error(error, place, InternalError(f"the root filesystem at {place} cannot be created: {error}"))
