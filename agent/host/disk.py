"""Shared helpers for files: full disks, scratch directories, removing and exchanging directory trees."""

import asyncio
import contextlib
import os
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any, Literal

from swarm.basics.errors import DeadlineExceeded, InternalError, ResourceExhausted, SwarmError, is_disk_full
from swarm.concurrency.cancellation import run_shielded, stopped
from swarm.host.linux import checked, libc
from swarm.host.process import run
from swarm.host.python import python
from swarm.host.threads import in_own_thread

from agent.host import trees
from agent.host.trash import TRASH

# sizes: a file with several names counts once, even if they are in several trees
# data:  the same, but without the holes of sparse files
# apart: like `sizes` for each tree by itself
# files: like `apart`, but directories count nothing
SizeRule = Literal["sizes", "data", "apart", "files"]

MAKE_ROOM = "free some space, `swarmctl image prune` helps"
SIZE_TIMEOUT = 60.0
MAX_SMALL_TREE = 3000  # entries that a thread counts; more are worth a process
# Uploads, builds and pulls leave this share of a disk to the host's daemons, but at most MAX_RESERVE bytes.
RESERVE = 0.02
MAX_RESERVE = 1 << 30
FILE_RESERVE, MAX_FILE_RESERVE = 0.01, 100_000  # the same for its inodes
MAX_PERCENT_FOR_TRASH = 70  # a fuller disk gets its space back at once, long before anything finds it short
ROOM_CHECK_INTERVAL = 0.1  # seconds; a program can write a GiB in a second
_TREES = python("-m", "agent.host.trees")
_AT_FDCWD, _RENAME_EXCHANGE = -100, 2  # from linux/fcntl.h, linux/fs.h


def text_or_empty(path: Path) -> str:
    """The text of a file, or "" if it cannot be read."""
    try:
        return path.read_bytes().decode(errors="replace")  # takes half as long as `read_text`
    except OSError:
        return ""


def entries_or_empty(directory: Path) -> list[Path]:
    """The sorted entries of a directory, or none if it cannot be read."""
    try:
        return sorted(directory.iterdir())
    except OSError:
        return []


def disk_error(error: Exception, place: object, otherwise: SwarmError | None = None) -> SwarmError:
    """The error for a failed write to `place`: ResourceExhausted if the disk is full, else `otherwise`."""
    if is_disk_full(error):
        return ResourceExhausted(f"the disk of {place} is full; {MAKE_ROOM}")
    return otherwise or InternalError(f"{place} cannot be written: {error}")


def check_room(place: Path, coming: int = 0) -> None:
    """Raises ResourceExhausted if `coming` more bytes would use the reserve of the disk of `place`.

    A thread empties the trash before it gives up. The event loop cannot, so it calls `make_room` for a large amount."""
    if _has_room(place, coming):
        return
    if not _is_event_loop():
        TRASH.empty()
    if not _has_room(place, coming):
        raise ResourceExhausted(f"there is not enough space on the disk of this node; {MAKE_ROOM}")


async def make_room(place: Path, coming: int = 0) -> None:
    """`check_room` for the event loop."""
    if not _has_room(place, coming):
        await TRASH.until_empty()
        check_room(place, coming)


def _has_room(place: Path, coming: int) -> bool:
    disk = os.statvfs(place)
    return disk.f_bavail * disk.f_frsize - coming >= reserve(disk) and disk.f_favail >= file_reserve(disk)


def _is_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


async def within_room[T](place: Path, work: Coroutine[Any, Any, T]) -> T:
    """Runs work that writes to `place`. Cancels it and raises ResourceExhausted before it uses the disk's reserve."""
    task = asyncio.create_task(work)
    try:
        while not task.done():
            await make_room(place)
            await asyncio.wait({task}, timeout=ROOM_CHECK_INTERVAL)
        if task.exception() is not None:
            check_room(place)  # the likely cause
        return task.result()
    finally:
        await stopped(task)


def reserve(disk: os.statvfs_result) -> float:
    """Bytes of a disk that stay free for the host's daemons. A disk with less free space counts as full."""
    return min(disk.f_blocks * disk.f_frsize * RESERVE, MAX_RESERVE)


def file_reserve(disk: os.statvfs_result) -> float:
    """Like `reserve`, for inodes. 0 if the file system does not count them."""
    return min(disk.f_files * FILE_RESERVE, MAX_FILE_RESERVE)


def used_percent(disk: os.statvfs_result) -> float:
    """The share of the bytes or of the inodes in use, whichever is larger. As in `df`, root's reserve does not count."""
    used = disk.f_blocks - disk.f_bfree
    return 100 * max(used / max(1, used + disk.f_bavail), (disk.f_files - disk.f_favail) / max(1, disk.f_files))


async def tree_sizes(paths: Sequence[Path], *, timeout: float = SIZE_TIMEOUT, rule: SizeRule = "sizes") -> list[int]:
    """Returns the bytes of the files below each path, without other file systems. A path that is gone has 0."""
    if not paths:
        return []
    roots = list(map(str, paths))
    try:
        with contextlib.suppress(trees.TooManyEntries, RuntimeError):  # the latter if the host has no thread left
            return await in_own_thread(lambda: list(trees.sizes_of(rule, roots, MAX_SMALL_TREE)), timeout)
    except TimeoutError as error:
        raise DeadlineExceeded(f"the files of {paths[0]} were not counted within {timeout:g} s") from error
    done = await run([*_TREES, "sizes", rule, *paths], timeout=timeout, check=False)
    return [int(size) for _, size in zip_longest(paths, done.stdout.split(), fillvalue=b"0")]


async def link_tree(source: Path, target: Path, *, timeout: float) -> None:
    """Copies a tree with hard links in the place of its files. Raises SwarmError."""
    await run([*_TREES, "link", source, target], timeout=timeout)


async def chown_tree(root: Path, user: int, group: int, *, timeout: float) -> None:
    """Gives a tree to an owner. It follows no symbolic link. Raises SwarmError."""
    await run([*_TREES, "chown", root, str(user), str(group)], timeout=timeout)


async def remove_tree(path: Path) -> None:
    """Removes a file or tree as far as possible, but nothing that is mounted below it. What stays is no error."""
    with contextlib.suppress(OSError):
        if os.path.lexists(path):
            await asyncio.to_thread(trees.remove, str(path))


async def discard_tree(path: Path) -> None:
    """Like `remove_tree`, but the deletion may follow in the background. Never use it for secrets."""
    if os.path.lexists(path) and not await asyncio.to_thread(put_into_trash, path):
        await remove_tree(path)


def put_into_trash(path: Path) -> bool:
    """Returns False if the caller must delete the tree itself, because the trash cannot take it or the space is needed."""
    with contextlib.suppress(OSError):
        return used_percent(os.statvfs(path.parent)) < MAX_PERCENT_FOR_TRASH and TRASH.put(path)
    return False


@contextlib.asynccontextmanager
async def scratch(
    parent: Path, remove: Callable[[Path], Coroutine[Any, Any, None]] | None = None
) -> AsyncIterator[Path]:
    """A new directory in `parent`. Raises ResourceExhausted if the disk is full.

    At the end of the context, `remove` gets it unless it is empty. The default is `remove_tree`."""
    try:
        parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        directory = Path(tempfile.mkdtemp(prefix="upload-", dir=parent))
    except OSError as error:
        raise disk_error(error, parent) from error
    try:
        yield directory
    finally:
        try:
            directory.rmdir()
        except OSError:
            await run_shielded((remove or remove_tree)(directory))


def exchange(one: Path, other: Path) -> None:
    """Swaps the names of both paths in one step. Raises OSError."""
    checked(libc.renameat2(_AT_FDCWD, os.fsencode(one), _AT_FDCWD, os.fsencode(other), _RENAME_EXCHANGE), other)
