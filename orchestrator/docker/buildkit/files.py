"""Translates how BuildKit's clients describe files and choose them."""

import os
import posixpath
import re
import stat
from collections.abc import Iterable
from functools import lru_cache
from tarfile import TarInfo

from swarm.buildkit.session_pb2 import Stat
from swarm.v1.builds_pb2 import FileEntry

# Modes as Go has them.
DIRECTORY, LINK, PIPE = 1 << 31, 1 << 27, 1 << 25
_OTHER_KINDS = 1 << 26 | 1 << 24 | 1 << 21 | 1 << 19  # devices, sockets
_ANY_KIND = DIRECTORY | LINK | PIPE | _OTHER_KINDS
_KINDS = {0: stat.S_IFREG, DIRECTORY: stat.S_IFDIR, LINK: stat.S_IFLNK, PIPE: stat.S_IFIFO}
_BITS = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
_SECOND = 10**9  # ns


def followed(patterns: Iterable[bytes]) -> list[str]:
    """The patterns of `ListFiles` as the paths that a client follows. None stands for all files."""
    paths = {posixpath.normpath(f"/{os.fsdecode(pattern)}").lstrip("/") for pattern in patterns}
    return [] if "" in paths else sorted(re.sub("^!", "[!]", path) for path in paths)  # a leading ! would exclude


def entry_of(file: Stat) -> FileEntry | None:
    """Translates BuildKit's description of a file.

    None for devices and sockets. Each name of a hard link becomes a file of its own."""
    mode = _unix_mode(file.mode)
    if mode is None:
        return None
    entry = FileEntry(path=file.path, mode=mode, modified_ns=file.modTime)
    if stat.S_ISLNK(mode):
        entry.link = file.linkname
    elif stat.S_ISREG(mode):
        entry.size = file.size
        # These clients send only size and time. Archives, package managers and coarse filesystems give different contents the
        # same time in whole seconds, so such a file is read in each build.
        entry.stamp = b"time" if file.modTime % _SECOND else b""
    return entry


@lru_cache(maxsize=64)  # the many files of a context have few modes
def _unix_mode(mode: int) -> int | None:
    kind = _KINDS.get(mode & _ANY_KIND)
    return kind and kind | mode & 0o777 | sum(ours for theirs, ours in _BITS.items() if mode & theirs)


def stat_of(member: TarInfo) -> Stat | None:
    """Describes a member of an archive for BuildKit. None for the root and for devices."""
    path = _relative(member.name)
    if not path or member.ischr() or member.isblk():
        return None
    mode = member.mode & 0o777 | sum(theirs for theirs, ours in _BITS.items() if member.mode & ours)
    file = Stat(path=path, mode=mode, size=member.size, modTime=int(member.mtime * _SECOND))
    if member.isdir():
        file.mode |= DIRECTORY
    elif member.isfifo():
        file.mode |= PIPE
    elif member.issym():
        file.mode |= LINK
        file.linkname = os.fsencode(member.linkname)
    return file


def _relative(name: str) -> bytes:
    return os.fsencode(posixpath.normpath(f"/{name}").lstrip("/"))
