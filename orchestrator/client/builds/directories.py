"""Lists and reads the files of a build context. All functions raise OSError."""

import hashlib
import os
import stat
import struct
from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.builds.fingerprints import by_directory, fingerprint, serialized
from swarm.builds.patterns import Ignored, select
from swarm.v1.builds_pb2 import FileContents, FileEntry, FileList

MESSAGE_BYTES = 1 << 20
_LIST_BYTES = 256 << 10
_OVERHEAD = 64  # bytes of an entry or a part, at most, without its names and data
_SECOND = 10**9
_MAX_TIME_NS = (1 << 63) - 1  # the most that an entry can hold, in the year 2262
# A file can change again without a new ctime until the file system's clock has ticked.
_TICK_NS, _COARSE_TICK_NS = _SECOND // 20, 2 * _SECOND
_STAMP = struct.Struct("<QQq")


@dataclass(frozen=True)
class ContextDirectory:
    root: Path
    ignored: Ignored

    def entries(self, patterns: Sequence[str]) -> Iterator[tuple[str, os.stat_result]]:
        """Yields the selected entries, except sockets and devices, which mean nothing on another host."""
        for path, found in select(self.root, patterns, self.ignored):
            if stat.S_IFMT(found.st_mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO):
                yield path, found


def stamp(found: os.stat_result, now_ns: int) -> bytes:
    """A file's stamp, which changes with every write, because programs cannot set the ctime.

    Empty if the last write is too recent to be sure."""
    tick = _TICK_NS if found.st_ctime_ns % _SECOND else _COARSE_TICK_NS
    return b"" if found.st_ctime_ns > now_ns - tick else _identity(found)


def _identity(found: os.stat_result) -> bytes:
    return _STAMP.pack(found.st_dev, found.st_ino, found.st_ctime_ns)


def list_files(directory: ContextDirectory, patterns: Sequence[str], now_ns: int) -> list[list[FileEntry]]:
    """The entries that the patterns name, by directory."""
    files = FileList()
    for path, found in directory.entries(patterns):
        modified_ns = found.st_mtime_ns if abs(found.st_mtime_ns) <= _MAX_TIME_NS else 0
        entry = files.entries.add(path=os.fsencode(path), mode=found.st_mode, modified_ns=modified_ns)
        if stat.S_ISREG(found.st_mode):
            entry.size, entry.stamp = found.st_size, stamp(found, now_ns)
        elif stat.S_ISLNK(found.st_mode):
            entry.link = os.readlink(os.fsencode(directory.root / path))  # noqa: PTH115 – Path would normalize it
    return by_directory(files.entries)


def list_messages(directories: Iterable[Sequence[FileEntry]], known: Set[int]) -> Iterator[FileList]:
    """The list in as few messages as fit. A directory whose hint is `known` to the node takes only one entry."""
    files, size = FileList(), 0
    for entries in directories:
        hint, proof = fingerprint(serialized(entries))
        for entry in [FileEntry(known_directory=proof)] if hint in known else entries:
            files.entries.append(entry)
            size += len(entry.path) + len(entry.link) + _OVERHEAD
            if size >= _LIST_BYTES:
                yield files
                files, size = FileList(), 0
    if size:
        yield files


def read_files(
    root: Path, listed: Sequence[FileEntry], positions: Iterable[int], *, only_digests: bool = False
) -> Iterator[FileContents]:
    """The contents of listed files, many small ones in each message. Raises InvalidArgument for other positions."""
    prefix = os.fsencode(root) + b"/"
    contents, size = FileContents(), 0
    for position in positions:
        if position >= len(listed) or not stat.S_ISREG(listed[position].mode):
            raise InvalidArgument("the node asked for a file that is not in the build context")
        parts = _parts(prefix + listed[position].path, position, listed[position].stamp)
        for part in [_digest_of(parts)] if only_digests else parts:
            contents.parts.append(part)
            size += len(part.data) + _OVERHEAD
            if size >= MESSAGE_BYTES:
                yield contents
                contents, size = FileContents(), 0
    if size:
        yield contents


def _digest_of(parts: Iterable[FileContents.Part]) -> FileContents.Part:
    """Takes all parts of one file."""
    digest = hashlib.sha256()
    for part in parts:
        digest.update(part.data)
    return part if part.gone else FileContents.Part(file=part.file, digest=digest.digest(), changed=part.changed)


def _parts(path: bytes, position: int, listed_stamp: bytes) -> Iterator[FileContents.Part]:
    try:
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)  # it may be a link or a pipe by now
    except FileNotFoundError:
        yield FileContents.Part(file=position, gone=True)
        return
    try:
        found = os.fstat(file)
        left = found.st_size  # a log may grow faster than it is sent
        changed = _identity(found) != listed_stamp  # its directory may have been swapped, and may be swapped back
        while True:
            data = os.read(file, min(left, MESSAGE_BYTES))
            left = left - len(data) if data else 0
            yield FileContents.Part(file=position, data=data, last=not left, changed=changed)
            if not left:
                return
    except OSError as error:
        raise OSError(error.errno, error.strerror, path) from error
    finally:
        os.close(file)
