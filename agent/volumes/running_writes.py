"""Finds and waits for writes that have begun but not completed.

Linux sets a file's ctime when a write begins, and a sync does not wait for the write. This module looks through the
descriptors of all processes for files that may have a running write.

* A synchronous write holds the lock of its inode, so this module waits for that lock.
* An asynchronous direct write (AIO, io_uring) does not, and Linux shows nowhere that it still runs. So if a file is
  open with O_DIRECT, this module assumes that a write runs for some time after each change.
"""

import ctypes
import os
import stat
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.host.linux import libc

_AT_FDCWD, _AT_STATX_DONT_SYNC, _STATX_BASIC_STATS = -100, 0x4000, 0x7FF  # from linux/fcntl.h and linux/stat.h
_STATX = struct.Struct("=28xH2xQ56xqI28xII112x")  # mode, inode, the two parts of the ctime, and those of the device
_OUT_OF_REACH = FileNotFoundError, ProcessLookupError, PermissionError

type _OpenFile = tuple[Path, int, float]


def await_writes(directory: Path, began_before: float, direct_since: float) -> frozenset[int]:
    """Waits for the running writes to the file system of `directory` that began before the time `began_before`.

    A write with O_DIRECT cannot be awaited. So it returns the inodes of the files that may still have such a write: they
    are open with O_DIRECT, and their ctime is between `direct_since` and `began_before`. Blocks, and raises OSError."""
    direct = set()
    for link, inode, ctime in _SCANS.open_files(directory.stat().st_dev):
        with suppress(*_OUT_OF_REACH):
            if ctime >= began_before:
                continue
            if ctime > direct_since and _open_flags(link) & os.O_DIRECT:
                direct.add(inode)
            else:
                _wait_for_inode_lock(link)
    return frozenset(direct)


class _OpenFileScanner:
    """Scans /proc for open files. Threads that arrive during a scan share the next one, because a drain copies many
    volumes at once."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._next: dict[int, list[_OpenFile]] = {}  # what the next scan finds, by device

    def open_files(self, device: int) -> list[_OpenFile]:
        """The files on the device that any process has open for writing, from a scan that begins after this call."""
        found = self._next
        with self._lock:
            if found is self._next:
                self._next = {}
            if device not in found:
                found[device] = list(_files_open_for_writing(device))
            return found[device]


_SCANS = _OpenFileScanner()


def _files_open_for_writing(device: int) -> Iterator[_OpenFile]:
    """Yields the link in /proc, the inode and the ctime for each descriptor that can write to a regular file on `device`.

    It uses `statx`, which can answer from the kernel's cache. `stat` could hang on a file whose file server is down."""
    status = ctypes.create_string_buffer(_STATX.size)
    for link in _descriptor_links():
        if libc.statx(_AT_FDCWD, link, _AT_STATX_DONT_SYNC, _STATX_BASIC_STATS, status) == 0:
            mode, inode, seconds, nanoseconds, major, minor = _STATX.unpack(status)
            if stat.S_ISREG(mode) and os.makedev(major, minor) == device:
                with suppress(*_OUT_OF_REACH):
                    if os.lstat(link).st_mode & stat.S_IWUSR:  # the mode of the descriptor
                        yield Path(os.fsdecode(link)), inode, seconds + nanoseconds * 1e-9


def _descriptor_links() -> Iterator[bytes]:
    """The links in /proc to the open files of all processes, as bytes, because creating thousands of `Path` objects is slow."""
    for process in filter(bytes.isdigit, os.listdir(b"/proc")):  # noqa: PTH208
        directory = b"/proc/%b/fd/" % process
        with suppress(*_OUT_OF_REACH):
            yield from [directory + number for number in os.listdir(directory)]  # noqa: PTH208


def _open_flags(link: Path) -> int:
    words = (link.parent.with_name("fdinfo") / link.name).read_bytes().split()
    return int(words[words.index(b"flags:") + 1], 8)


def _wait_for_inode_lock(file: Path) -> None:
    """Waits for the writes that hold the file's lock.

    It tries to remove an extended attribute with an invalid name. That changes nothing, but Linux takes the inode's
    lock before it refuses."""
    with suppress(OSError):
        os.removexattr(file, "none")
