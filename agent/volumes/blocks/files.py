"""Reads and writes parts of large files. The functions block, and raise OSError."""

import ctypes
import errno
import fcntl
import mmap
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from swarm.host.linux import checked, libc

from agent.volumes.blocks.ranges import Ranges, intersect_ranges, split_ranges

PIECE_BYTES = 1 << 20  # a direct read makes the file's writers wait
FLUSHED_BYTES = 8 << 20  # a database's commit may have to wait until so much is on the disk
_FICLONE, _PUNCH_HOLE = 0x40049409, 3  # from linux/fs.h and linux/falloc.h


def read_ranges(file: int, ranges: Ranges) -> Iterator[tuple[int, bytes]]:
    """Reads these byte ranges in pieces, and yields the offset and data of each. The file may be open with O_DIRECT."""
    with mmap.mmap(-1, PIECE_BYTES) as aligned:
        for start, end in split_ranges(ranges, PIECE_BYTES):
            yield start, aligned[: os.preadv(file, [memoryview(aligned)[: end - start]], start)]


def write_parts(file: int, parts: Iterable[tuple[int, bytes]], before_write: Callable[[int], None]) -> None:
    """Writes the parts at their offsets. `before_write` is called with the size of each part, and may raise to stop the
    writing.

    After every FLUSHED_BYTES, the file is flushed and dropped from the page cache. So the page cache and most of the disk's
    I/O queue stay free for the containers."""
    unflushed = 0
    for offset, data in parts:
        before_write(len(data))
        if os.pwrite(file, data, offset) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        unflushed += len(data)
        if unflushed >= FLUSHED_BYTES:
            os.fdatasync(file)
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            unflushed = 0


def data_ranges(file: int) -> Ranges:
    """The ranges of the file that are not holes."""
    found, end = [], 0
    with ignoring_errnos(errno.ENXIO):  # no data follows
        while True:
            start = os.lseek(file, end, os.SEEK_DATA)
            found.append((start, end := os.lseek(file, start, os.SEEK_HOLE)))
    return found


def resize_and_punch_holes(file: int, size: int, holes: Ranges) -> None:
    """Truncates or extends a file to `size` bytes, and punches these holes into it."""
    os.ftruncate(file, size)
    for start, end in intersect_ranges(holes, data_ranges(file)) if holes else ():
        checked(libc.fallocate64(file, _PUNCH_HOLE, ctypes.c_int64(start), ctypes.c_int64(end - start)), "fallocate")


def reflink(old: int, new: int) -> bool:
    """Makes `new` share the blocks of `old`. Returns False if the file system cannot do that."""
    with ignoring_errnos(errno.ENOTSUP, errno.EXDEV, errno.EINVAL, errno.ENOTTY, errno.EAGAIN):
        fcntl.ioctl(new, _FICLONE, old)
        return True
    return False


def descriptor_path(handle: int) -> str:
    return f"/proc/self/fd/{handle}"


@contextmanager
def opened(name: str | bytes, flags: int, directory: int | None = None) -> Iterator[int]:
    handle = os.open(name, flags, 0o600, dir_fd=directory)
    try:
        yield handle
    finally:
        os.close(handle)


@contextmanager
def ignoring_errnos(*numbers: int) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in numbers:
            raise
