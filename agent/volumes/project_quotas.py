"""Limits the size of a directory with a project quota. XFS and ext4 have them if they are mounted with `prjquota`.

The kernel counts the files that carry a project's id, and new files inherit it from their directory. The id is computed from
the directory's inode number, so the agent need not store it, and a directory that replaces a volume is a new project.
"""

import ctypes
import fcntl
import os
import stat
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.host.linux import syscall

_QUOTACTL_FD = 443  # the system call, on all architectures; glibc has no function for it
_GET_QUOTA, _SET_QUOTA = ((command << 8) | 2 for command in (0x800007, 0x800008))  # 2: of projects
_QUOTA = struct.Struct("=8QI4x")  # if_dqblk: the limit in KiB comes first, the bytes in use third
_HAS_BLOCK_LIMITS = 1
_GET_ATTRIBUTES, _SET_ATTRIBUTES = 0x801C581F, 0x401C5820  # FS_IOC_FSGETXATTR, FS_IOC_FSSETXATTR
_ATTRIBUTES = struct.Struct("=5I8x")  # fsxattr: the flags come first, the project fourth
_INHERITS_PROJECT = 0x200
_FIRST_PROJECT = 1 << 30  # administrators choose small ids


def limit_size(directory: Path, limit: int) -> int | None:
    """Limits the directory to `limit` bytes. A limit of 0 removes the quota.

    Returns the bytes in use, or None after any OSError, for example if the file system has no project quotas. The first
    call that sets a limit for a directory visits all its files."""
    with suppress(OSError), _opened(directory) as root:
        project = _FIRST_PROJECT + os.fstat(root).st_ino % _FIRST_PROJECT
        _quotactl(root, _SET_QUOTA, project, _QUOTA.pack(-(-limit // 1024), *[0] * 7, _HAS_BLOCK_LIMITS))
        if limit and _read_attributes(root)[3] != project:
            _assign_tree_to_project(root, project)
        used: int = _QUOTA.unpack(_quotactl(root, _GET_QUOTA, project, bytes(_QUOTA.size)))[2]
        return used
    return None


def _assign_tree_to_project(root: int, project: int) -> None:
    """Assigns all files and directories of a tree to the quota project.

    The root comes last, so `limit_size` repeats the work if it was interrupted."""
    for _, directories, files, parent in os.fwalk(".", dir_fd=root):
        for name in (*directories, *files):
            with suppress(OSError):  # a container may remove it meanwhile
                mode = os.lstat(name, dir_fd=parent).st_mode
                if stat.S_ISREG(mode) or stat.S_ISDIR(mode):
                    with _opened(name, parent) as file:
                        _assign_to_project(file, project)
    _assign_to_project(root, project)


def _assign_to_project(file: int, project: int) -> None:
    flags, extent_size, extents, _, copy_size = _read_attributes(file)
    if stat.S_ISDIR(os.fstat(file).st_mode):
        flags |= _INHERITS_PROJECT
    fcntl.ioctl(file, _SET_ATTRIBUTES, _ATTRIBUTES.pack(flags, extent_size, extents, project, copy_size))


def _read_attributes(file: int) -> tuple[int, ...]:
    return _ATTRIBUTES.unpack(fcntl.ioctl(file, _GET_ATTRIBUTES, bytes(_ATTRIBUTES.size)))


def _quotactl(file: int, command: int, project: int, data: bytes) -> bytes:
    buffer = ctypes.create_string_buffer(data, len(data))
    syscall(_QUOTACTL_FD, file, command, project, buffer)
    return buffer.raw


@contextmanager
def _opened(path: Path | str, parent: int | None = None) -> Iterator[int]:
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC, dir_fd=parent)
    try:
        yield file
    finally:
        os.close(file)
