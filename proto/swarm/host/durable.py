"""The one place that makes files and trees survive a power cut. Use it before a write is acknowledged.

Linux keeps writes in memory for about 30 s, and often stores a file's name before its content. So sync the content first,
then give it its name, and then sync the directory that has the name.

All functions raise OSError, and the plain ones block. The others import asyncio late, because it would slow the CLI's start.
A busy disk may need a minute for one sync, so a daemon calls the plain ones on a thread.
"""

import errno
import logging
import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import IO
lazy from concurrent.futures import ThreadPoolExecutor

from swarm.basics.errors import DeadlineExceeded, InternalError

SYNC_TIMEOUT = 600.0  # seconds for a whole file system
MAX_SINGLE_SYNCS = 200  # each one waits for the disk, so one sync of the file system is faster for more files
_CONCURRENT_SYNCS = 8  # they share the waits for the disk

_this_thread = threading.local()


@contextmanager
def forbidden_on_this_thread() -> Iterator[None]:
    """Marks this thread as a daemon's event loop. The first sync on it is logged with its stack, and still done."""
    _this_thread.warns = True
    try:
        yield
    finally:
        _this_thread.warns = False


def _warn_if_on_loop() -> None:
    if getattr(_this_thread, "warns", False):
        _this_thread.warns = False
        logging.getLogger(__name__).warning("a file is synced on the event loop; this is a bug", stack_info=True)


def write_atomically(path: Path, data: bytes, mode: int = 0o600, *, synced: bool = True) -> None:
    """Writes, syncs and renames the file. After a crash, the path holds either the old or the new content.

    Without `synced` it does not wait for the disk. That is for files that are written again after a boot."""
    temporary = path.with_name(f".{path.name}.new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
    try:
        with os.fdopen(descriptor, "wb", closefd=True) as stream:
            stream.write(data)
            if synced:
                sync_stream(stream)
        temporary.replace(path)
        if synced:
            sync(path.parent)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise


def link_atomically(path: Path, target: Path) -> None:
    """Makes `path` a symbolic link to `target`. A rename replaces what was there."""
    if path.is_symlink() and path.readlink() == target:
        return
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(target)
    rename(temporary, path)


def append(path: Path, data: bytes) -> None:
    """Extends an existing file. After a crash or an error, it may end with a part of `data`."""
    _warn_if_on_loop()
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)
    try:
        if os.write(descriptor, data) < len(data):  # the disk filled up during the write
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


def rename(old: Path, new: Path) -> None:
    """Renames a file or tree whose content is synced already. It replaces a file or an empty directory."""
    old.replace(new)
    sync(new.parent, old.parent)


def remove(path: Path) -> None:
    """Removes a file, if it exists."""
    with suppress(FileNotFoundError):
        path.unlink()
        sync(path.parent)


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Creates a directory and its parents, if they are missing. The parents get the default mode."""
    if path.is_dir():
        return
    missing = [each for each in (path, *path.parents) if not each.exists()]
    path.mkdir(mode, parents=True, exist_ok=True)
    sync(*(each.parent for each in missing))


def sync_stream(stream: IO[bytes]) -> None:
    """Syncs the content of an open file, but not its name."""
    _warn_if_on_loop()
    stream.flush()
    os.fsync(stream.fileno())


def sync(*paths: Path) -> None:
    """Syncs the content of files, and the names in directories. Skips a path that is gone."""
    for path in dict.fromkeys(paths):
        _warn_if_on_loop()
        with suppress(FileNotFoundError):
            descriptor = os.open(path, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)


async def sync_trees(*roots: Path) -> None:
    """Syncs files or directories of one file system, with their names and all below them. Also raises SwarmError.

    Small trees do not wait for what other programs have written. No container may be writing to the trees."""
    import asyncio

    if not await asyncio.to_thread(_sync_if_small, roots):
        await sync_file_system(roots[0].parent)


async def sync_file_system(path: Path) -> None:
    """Syncs all that any program has written to the file system of `path`. Raises SwarmError."""
    from swarm.host.threads import in_own_thread

    try:
        await in_own_thread(lambda: syncfs(path), SYNC_TIMEOUT)
    except TimeoutError as error:
        raise DeadlineExceeded(f"the file system of {path} was not synced within {SYNC_TIMEOUT:g} s") from error
    except (OSError, RuntimeError) as error:  # the latter if the host has no thread left
        raise InternalError(f"the file system of {path} cannot be synced: {error}") from error


def syncfs(path: Path) -> None:
    """Like `sync_file_system`, but it blocks and raises OSError."""
    from swarm.host.linux import checked, libc

    _warn_if_on_loop()
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        checked(libc.syncfs(descriptor))
    finally:
        os.close(descriptor)


def _sync_if_small(roots: Sequence[Path]) -> bool:
    try:
        paths = list(islice(_files_and_directories(roots), MAX_SINGLE_SYNCS + 1))
        if len(paths) > MAX_SINGLE_SYNCS:
            return False
        with ThreadPoolExecutor(_CONCURRENT_SYNCS, "sync") as threads:
            list(threads.map(sync, dict.fromkeys((*paths, *(root.parent for root in roots)))))
    except RuntimeError:  # the host has no thread left
        return False
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:  # users can nest directories deeper than a path can reach
            raise
        return False
    return True


def _files_and_directories(roots: Sequence[Path]) -> Iterator[Path]:
    """Links, pipes and devices must not be opened. The sync of their directory stores them."""
    waiting = list(roots)
    while waiting:
        yield (path := waiting.pop())
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(path) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(Path(entry))
                elif entry.is_file(follow_symlinks=False):
                    yield Path(entry)
