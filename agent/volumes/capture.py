"""Captures a directory tree as it is at one moment, in another directory of the same host.

1. While containers run, each settled file is copied into a pool. The pool notes its version: the inode and its ctime.
2. While containers are frozen, the tree is listed. Only versions that the pool lacks are copied.
3. After the thaw, the new tree is built from the list and the pool. The source is not read again.

A file is settled if its ctime is older than the last sync. Any later change gives it a new ctime, even a write to a
mapped page. So a file that changes during step 1 has another version in step 2, and its torn copy is never used.
Copies are reflinks if the file system has them (XFS, btrfs). Those share their blocks with the source.

The files of a database never settle. Step 1 copies large ones anyway, and step 2 compares and writes only what differs. That is
several times quicker than a new copy.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import stat
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from swarm.clock import Clock
from swarm.errors import DeadlineExceeded, InternalError
from swarm.host.process import run

from agent.host.disk import check_room, disk_error, remove_tree, tree_sizes

MAX_FROZEN = 10.0  # seconds; a copy that needs longer fails, and the containers go on
SHORT = 1.0  # seconds; after a pass that took no longer, little is left
MAX_PASSES = 4
SYNC_TIMEOUT = 600.0
CLOCK_TICK = 1.0  # seconds; times of files come from a coarser clock, and some file systems keep whole seconds
LARGE = 4 << 20  # bytes of a file
_PIECE_BYTES = 16 << 20
_COMPARED_BYTES = 256 << 10  # two such pieces stay in the processor's cache
_FICLONE = 0x40049409  # from linux/fs.h

Still = Callable[[], AbstractAsyncContextManager[None]]  # in this context no container changes the files


async def settle(source: Path, clock: Clock) -> float:
    """Writes all changes to the disk. Files that are older than the returned time cannot change without a new time."""
    settled_at = clock.wall() - CLOCK_TICK
    await run(["sync", "--file-system", source], timeout=SYNC_TIMEOUT)
    return settled_at


def has_reflinks(source: Path, directory: Path) -> bool:
    """Whether files in `directory` can share their blocks with files in `source`."""
    try:
        with tempfile.TemporaryFile(dir=directory) as one, tempfile.TemporaryFile(dir=directory) as other:
            return source.stat().st_dev == directory.stat().st_dev and _reflink(one.fileno(), other.fileno())
    except OSError:
        return False


async def capture(source: Path, target: Path, still: Still, clock: Clock) -> None:
    """Creates `target` with the contents that `source` has in the context `still()`.

    The parent of `target` is a scratch directory that the caller removes. Raises what `Capture` raises."""
    async with Capture(source, target.parent, clock) as made:
        await made.prepare()
        async with still():
            await made.take(MAX_FROZEN)
        await made.build(target)


class Capture:
    """The three steps, in a scratch directory. With `only`, they capture just these files and the directories above them.

    They raise ResourceExhausted if there is no room, or another SwarmError."""

    def __init__(self, source: Path, scratch: Path, clock: Clock, only: Collection[str] = ()) -> None:
        self._only = only
        self._source, self._clock = source, clock
        self._pool = _Pool(source, scratch / "pool", only)
        self._thread = ThreadPoolExecutor(1)

    async def __aenter__(self) -> Capture:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._pool.abandoned = True
        await asyncio.to_thread(self._thread.shutdown)  # the thread must not write while somebody removes the files

    async def prepare(self) -> None:
        source, scratch = self._source, self._pool.directory.parent
        shared = await asyncio.to_thread(has_reflinks, source, scratch)
        paths = [source / name for name in self._only] or [source]
        check_room(scratch, 0 if shared else sum(await tree_sizes(paths)))
        for _ in range(MAX_PASSES):
            began = self._clock.monotonic()
            await self._step(self._pool.add_ahead, await settle(source, self._clock))
            if self._clock.monotonic() - began <= SHORT:
                break

    async def take(self, timeout: float) -> list[str]:
        """Call this while the files are still. Raises DeadlineExceeded after `timeout` seconds.

        Returns those of `only` that are regular files with one name. Others cannot be sent apart from the rest."""
        try:
            async with asyncio.timeout(timeout):
                await self._step(self._pool.add_rest)
        except TimeoutError as error:
            raise DeadlineExceeded(
                f"the volume {self._source.name} changes too fast: its last differences took longer than {MAX_FROZEN:g} s"
            ) from error
        return [name for name in self._only if f"./{name}" in self._pool.separate]

    async def build(self, target: Path) -> None:
        await self._step(self._pool.build, target)
        await remove_tree(self._pool.directory)

    async def _step(self, work: Callable[..., None], *arguments: object) -> None:
        try:
            await asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)
        except (OSError, RecursionError) as error:
            otherwise = InternalError(f"the volume {self._source.name} cannot be copied: {error}")
            raise disk_error(error, self._source, otherwise) from error


@dataclass(frozen=True)
class _Attributes:
    """The owner, mode, times and extended attributes of a file. The latter include ACLs."""

    status: os.stat_result
    extended: Mapping[str, bytes]

    @classmethod
    def read(cls, path: str, status: os.stat_result) -> _Attributes:
        try:
            return cls(status, {name: os.getxattr(path, name) for name in os.listxattr(path)})
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            return cls(status, {})

    def write(self, path: Path) -> None:
        os.lchown(path, self.status.st_uid, self.status.st_gid)  # first, because it clears setuid and capabilities
        for name, value in self.extended.items():
            with _ignoring(errno.ENOTSUP):  # the source may be on another kind of file system
                os.setxattr(path, name, value, follow_symlinks=False)
        if not stat.S_ISLNK(self.status.st_mode):
            path.chmod(stat.S_IMODE(self.status.st_mode))
        os.utime(path, ns=(self.status.st_atime_ns, self.status.st_mtime_ns), follow_symlinks=False)


class _Pool:
    """The three steps. They block, and end early once `abandoned` is set."""

    def __init__(self, source: Path, directory: Path, only: Collection[str]) -> None:
        self.directory = directory
        self.abandoned = False
        self.separate: set[str] = set()  # the paths of regular files with one name
        self._only = {f"./{path}" for name in only for path in (name, *Path(name).parents)}
        self._source = source
        self._versions: dict[str, int] = {}  # inode → ctime
        self._mendable: dict[str, set[str]] = {}  # inode → the names of the extended attributes of its copy
        self._files: dict[str, str] = {}  # path → inode
        self._directories: dict[str, _Attributes] = {}  # parents come first

    def add_ahead(self, settled_at: float) -> None:
        self.directory.mkdir(exist_ok=True)
        for _, handle, status in _walk(str(self._source.resolve()), self._only, changing=True):
            self._check_wanted()
            settled = status.st_ctime < settled_at
            if not stat.S_ISDIR(status.st_mode) and (settled or status.st_size >= LARGE):
                with _ignoring(errno.ENODATA):  # an attribute was just removed, so this version is outdated
                    self._add(handle, status, settled=settled)

    def add_rest(self) -> None:
        for path, handle, status in _walk(str(self._source.resolve()), self._only, changing=False):
            self._check_wanted()
            if stat.S_ISDIR(status.st_mode):
                self._directories[path] = _Attributes.read(_path_of(handle), status)
            else:
                self._files[path] = self._add(handle, status, settled=True)
                if self._only and stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
                    self.separate.add(path)

    def build(self, target: Path) -> None:
        for path in self._directories:
            (target / path).mkdir()
        for path, inode in self._files.items():
            self._check_wanted()
            os.link(self.directory / inode, target / path, follow_symlinks=False)
        for path, attributes in reversed(self._directories.items()):
            attributes.write(target / path)

    def _add(self, handle: int, status: os.stat_result, *, settled: bool) -> str:
        """Makes sure that the pool has this version of a file. Returns its name there."""
        inode = f"{status.st_dev}-{status.st_ino}"
        if self._versions.get(inode) == status.st_ctime_ns:
            return inode
        copy, attributes = self.directory / inode, _Attributes.read(_path_of(handle), status)
        self._versions.pop(inode, None)
        mendable = self._mendable.pop(inode, None) == set(attributes.extended) and _is_mendable(status)
        if not mendable:
            copy.unlink(missing_ok=True)
        if stat.S_ISREG(status.st_mode):
            with _opened(_path_of(handle), os.O_RDONLY) as old, copy.open("r+b" if mendable else "xb") as new:
                if mendable:
                    self._mend(old, new.fileno(), status.st_size)
                elif not _reflink(old, new.fileno()):
                    self._copy_bytes(old, new.fileno(), status.st_size)
                    mendable = _is_mendable(status)
        elif stat.S_ISLNK(status.st_mode):
            copy.symlink_to(os.readlink("", dir_fd=handle))
        else:
            os.mknod(copy, status.st_mode, status.st_rdev)
        attributes.write(copy)
        if mendable:
            self._mendable[inode] = set(attributes.extended)
        if settled:
            self._versions[inode] = status.st_ctime_ns
        return inode

    def _mend(self, old: int, new: int, size: int) -> None:
        """Writes the pieces that differ."""
        check_room(self.directory, size - os.fstat(new).st_size)
        os.ftruncate(new, size)
        wanted, found = bytearray(_COMPARED_BYTES), bytearray(_COMPARED_BYTES)
        for offset in range(0, size, _COMPARED_BYTES):
            self._check_wanted()
            length = os.preadv(old, [wanted], offset)
            differs = os.preadv(new, [found], offset) != length or wanted != found
            if differs and os.pwrite(new, wanted[:length], offset) != length:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _copy_bytes(self, old: int, new: int, size: int) -> None:
        """Holes stay holes."""
        offset = 0
        with _ignoring(errno.ENXIO):  # no data follows
            while (offset := os.lseek(old, offset, os.SEEK_DATA)) < size:
                hole = os.lseek(old, offset, os.SEEK_HOLE)
                os.lseek(new, offset, os.SEEK_SET)
                for start in range(offset, hole, _PIECE_BYTES):
                    self._check_wanted()
                    end = min(start + _PIECE_BYTES, hole)
                    check_room(self.directory, end - start)
                    while offset < end and (sent := os.sendfile(new, old, offset, end - offset)):
                        offset += sent
                offset = hole
        os.ftruncate(new, size)

    def _check_wanted(self) -> None:
        if self.abandoned:
            raise InterruptedError


def _is_mendable(status: os.stat_result) -> bool:
    """Whether comparing the file is quicker than copying it. A copy skips holes."""
    return stat.S_ISREG(status.st_mode) and LARGE <= status.st_size <= 2 * 512 * status.st_blocks


def _walk(
    name: str, only: Collection[str], parent: int | None = None, path: str = ".", *, changing: bool
) -> Iterator[tuple[str, int, os.stat_result]]:
    """Yields the relative path, an O_PATH descriptor and the status of `name` and of everything below it, or of the
    paths in `only` if there are any.

    With descriptors, a container cannot lead the walk out of its volume by exchanging a file for a symbolic link."""
    try:
        with _opened(name, os.O_PATH | os.O_NOFOLLOW, parent) as handle:
            status = os.fstat(handle)
            yield path, handle, status
            if stat.S_ISDIR(status.st_mode):
                for child in [entry.name for entry in os.scandir(_path_of(handle))]:
                    if not only or f"{path}/{child}" in only:
                        yield from _walk(child, only, handle, f"{path}/{child}", changing=changing)
    except FileNotFoundError:
        if not changing:
            raise


def _reflink(old: int, new: int) -> bool:
    """Returns False if the file system cannot share blocks between these files."""
    with _ignoring(errno.ENOTSUP, errno.EXDEV, errno.EINVAL, errno.ENOTTY, errno.EAGAIN):
        fcntl.ioctl(new, _FICLONE, old)
        return True
    return False


def _path_of(handle: int) -> str:
    return f"/proc/self/fd/{handle}"


@contextmanager
def _opened(name: str, flags: int, parent: int | None = None) -> Iterator[int]:
    handle = os.open(name, flags, dir_fd=parent)
    try:
        yield handle
    finally:
        os.close(handle)


@contextmanager
def _ignoring(*numbers: int) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in numbers:
            raise
