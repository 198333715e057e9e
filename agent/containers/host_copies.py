"""Copies the host's paths for a container that must not touch them.

A read-only mount is not enough for that: sockets, FIFOs, devices and file locks all work through it. A copy shares no inode
with the host, and has only directories, regular files and links.
"""

import os
import shutil
import stat
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarm.host.paths import exists

from agent.host.disk import check_room

MAX_COPIED_BYTES = 100 * 10**6  # of one path
MAX_COPIED_FILES = 10_000


class _TooLarge(Exception):
    pass


def copy_host_path(source: Path, target: Path) -> str:
    """Creates `target`. If that has to stay empty, it returns a notice. Blocks. Raises OSError and ResourceExhausted."""
    target.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    handle = os.open(source, os.O_PATH)
    try:
        status = os.fstat(handle)
        _Copier(status.st_dev).copy(handle, target)
        reason = "" if exists(target) else "it is not a regular file or directory"
    except _TooLarge, RecursionError:
        shutil.rmtree(target, ignore_errors=True)
        reason = f"it has more than {MAX_COPIED_BYTES // 10**6} MB or {MAX_COPIED_FILES:,} files"
    finally:
        os.close(handle)
    if not reason:
        return ""
    if stat.S_ISDIR(status.st_mode):
        target.mkdir(exist_ok=True)
    else:
        target.touch()
    return f"{source} is empty in a clone of a stack, because {reason}"


@dataclass
class _Copier:
    """Copies a tree of the host's files.

    Other containers may change the source meanwhile. So it opens each name once, and follows no link."""

    device: int  # it enters no other file system
    files: int = 0
    size: int = 0

    def copy(self, handle: int, target: Path) -> None:
        status, source = os.fstat(handle), Path(f"/proc/self/fd/{handle}")
        self.files += 1
        self.size += status.st_size if stat.S_ISREG(status.st_mode) else 0
        if self.files > MAX_COPIED_FILES or self.size > MAX_COPIED_BYTES:
            raise _TooLarge
        if stat.S_ISDIR(status.st_mode):
            target.mkdir()
            if status.st_dev == self.device:
                for entry in source.iterdir():
                    self._copy_entry(handle, entry.name, target / entry.name)
        elif stat.S_ISREG(status.st_mode):
            check_room(target.parent, status.st_size)
            _copy_bytes(source, target, status.st_size)
        elif stat.S_ISLNK(status.st_mode):
            target.symlink_to(os.readlink("", dir_fd=handle))
            return
        else:
            return
        os.chown(target, status.st_uid, status.st_gid)
        target.chmod(stat.S_IMODE(status.st_mode))
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))

    def _copy_entry(self, directory: int, name: str, target: Path) -> None:
        with suppress(
            FileNotFoundError, ProcessLookupError, PermissionError
        ):  # it is gone, or not even root may read it
            handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
            try:
                self.copy(handle, target)
            finally:
                os.close(handle)


def _copy_bytes(source: Path, target: Path, size: int) -> None:
    """Copies the contents of a file.

    It reads no more than `size`, because the file may grow, and those of /proc may never end."""
    target.touch()
    if size:
        with source.open("rb") as old, target.open("wb") as new:
            while size and (piece := old.read(min(size, 1 << 20))):
                size -= new.write(piece)
