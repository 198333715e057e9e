"""Deals with writes that have begun but not completed.

Linux sets a file's ctime when a write begins, and a sync does not wait for the write. This module finds the files that may
have one among the descriptors of all processes.

* A synchronous write holds the lock of its inode, so it can be waited for.
* An asynchronous direct write (AIO, io_uring) does not, and Linux shows nowhere that it still runs. So a file that is open
  with O_DIRECT counts as being written for some time after each change.
"""

import ctypes
import os
import stat
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.host.linux import libc

_AT_FDCWD, _AT_STATX_DONT_SYNC, _STATX_BASIC_STATS = -100, 0x4000, 0x7FF  # from linux/fcntl.h and linux/stat.h
_STATX = struct.Struct("=28xH2xQ56xqI28xII112x")  # mode, inode, the two parts of the ctime, and those of the device
_OUT_OF_REACH = FileNotFoundError, ProcessLookupError, PermissionError


def await_writes(directory: Path, began_before: float, direct_since: float) -> frozenset[int]:
    """Waits for the writes to the file system of `directory`, in the files whose ctime is less than `began_before`.

    Returns the inodes that may still be written: those that are open with O_DIRECT, and have changed after `direct_since`.
    Blocks, and raises OSError."""
    direct = set()
    for link, inode, ctime in _open_files(directory.stat().st_dev):
        with suppress(*_OUT_OF_REACH):
            if ctime >= began_before or not link.lstat().st_mode & stat.S_IWUSR:  # the mode of the descriptor
                continue
            if ctime > direct_since and _flags(link) & os.O_DIRECT:
                direct.add(inode)
            else:
                _await_lock(link)
    return frozenset(direct)


def _open_files(device: int) -> Iterator[tuple[Path, int, float]]:
    """The link in /proc, the inode and the ctime of each descriptor of a regular file on a device.

    Unlike `stat`, `statx` can do without asking the file servers of other files, which may hang."""
    status = ctypes.create_string_buffer(_STATX.size)
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(*_OUT_OF_REACH):
            for link in (process / "fd").iterdir():
                if libc.statx(_AT_FDCWD, bytes(link), _AT_STATX_DONT_SYNC, _STATX_BASIC_STATS, status) == 0:
                    mode, inode, seconds, nanoseconds, major, minor = _STATX.unpack(status)
                    if stat.S_ISREG(mode) and os.makedev(major, minor) == device:
                        yield link, inode, seconds + nanoseconds * 1e-9


def _flags(link: Path) -> int:
    words = (link.parent.with_name("fdinfo") / link.name).read_bytes().split()
    return int(words[words.index(b"flags:") + 1], 8)


def _await_lock(file: Path) -> None:
    """Waits for the writes that hold the file's lock.

    Changes nothing: Linux takes the inode's lock before it finds that no attribute can have this name."""
    with suppress(OSError):
        os.removexattr(file, "none")
