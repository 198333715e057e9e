"""Divides the files of a tree into *pieces* of 64 KiB, and reads their checksums. The functions block, and raise OSError."""

import errno
import hashlib
import os
import stat
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import groupby, islice
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from agent.volumes.blocks import files
from agent.volumes.blocks.ranges import union
from agent.volumes.listing import PATH_GONE_ERRNOS, Tree, file_version, join, split

PIECE_BYTES = 64 << 10  # in a larger piece, a database would have changed some page since the last round
BATCH = 64  # pieces that are read without a rest
READ_TIMEOUT = 60.0  # seconds for one batch
_UNREADABLE = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)  # from the disk, and from the checksums of file systems


class Piece(NamedTuple):
    """Up to 64 KiB of the file at `path`, from `offset` on."""

    path: bytes = b""
    offset: int = 0


class PieceChecksum(NamedTuple):
    """The checksum of one piece of a file, and the file's state just after the read.

    All fields are empty if the path is not a regular file."""

    checksum: bytes = b""  # also empty if the disk failed
    size: int = 0  # of the piece
    version: bytes = b""  # the inode and its ctime
    modified: int = 0  # the mtime

    @property
    def has_failed(self) -> bool:
        return bool(self.version) and not self.checksum


class PieceIterator:
    """Iterates over the 64 KiB pieces of all files below `root`, from the piece `start` on, sorted by path.

    It keeps no file open, and the tree may change meanwhile. Once a file's path is in `skipped`, it leaves out that
    file's remaining pieces."""

    def __init__(self, root: Path, start: Piece, skipped: Container[bytes] = ()) -> None:
        self._root, self._start, self._skipped = root, start, skipped
        self._pieces = self._pieces_below(b"")

    def next_batch(self) -> list[Piece]:
        """Returns the next batch of pieces, which is empty at the end. After an error, the iterator must not be used
        again."""
        with Tree(str(self._root)) as self._tree:
            return list(islice(self._pieces, BATCH))

    def _pieces_below(self, root: bytes) -> Iterator[Piece]:
        waiting = [(root, self._remaining_names(root))]
        while waiting:
            parent, names = waiting[-1]
            if not names:
                waiting.pop()
            elif (status := self._lstat_or_none(path := join(parent, names.pop()))) is None:
                continue
            elif stat.S_ISDIR(status.st_mode):
                waiting.append((path, self._remaining_names(path)))
            elif stat.S_ISREG(status.st_mode):
                first = self._start.offset if path == self._start.path else 0
                for offset in range(first, status.st_size + 1, PIECE_BYTES):  # an empty piece shows where a file ends
                    if path in self._skipped:
                        break
                    yield Piece(path, offset)

    def _remaining_names(self, directory: bytes) -> list[bytes]:
        """Returns the names in the directory in descending order, without those whose paths sort before the piece `start`."""
        above = join(directory, b"")
        first = self._start.path.removeprefix(above).split(b"/")[0] if self._start.path.startswith(above) else b""
        return sorted((name for name in self._tree.names(directory) if name >= first), reverse=True)

    def _lstat_or_none(self, path: bytes) -> os.stat_result | None:
        parent, name = split(path)
        with files.ignoring_errnos(*PATH_GONE_ERRNOS):
            if (directory := self._tree.directory(parent)) is not None:
                return os.lstat(name, dir_fd=directory)
        return None


def read_checksums(root: Path, pieces: Iterable[Piece], *, cached: bool = False) -> list[PieceChecksum]:
    """Reads the pieces, and returns their checksums in the same order.

    It bypasses the page cache, so that the containers' data stays cached. With `cached`, it reads through the cache,
    as other programs do."""
    found: list[PieceChecksum] = []
    with Tree(str(root)) as tree:
        for path, of_file in groupby(pieces, attrgetter("path")):
            found += _read_checksums_of_file(tree, path, [piece.offset for piece in of_file], cached=cached)
    return found


def _read_checksums_of_file(tree: Tree, path: bytes, offsets: Sequence[int], *, cached: bool) -> list[PieceChecksum]:
    parent, name = split(path)
    with ExitStack() as stack:
        handle = None
        with files.ignoring_errnos(*PATH_GONE_ERRNOS):
            if (directory := tree.directory(parent)) is not None:
                handle = stack.enter_context(files.opened(name, os.O_PATH | os.O_NOFOLLOW, directory))
        if handle is None or not stat.S_ISREG(os.fstat(handle).st_mode):
            return [PieceChecksum()] * len(offsets)
        found: dict[int, tuple[bytes, int]] = {}
        with files.ignoring_errnos(*_UNREADABLE):
            found = _checksums_and_sizes_by_offset(handle, offsets, cached=cached)
        status = os.fstat(handle)
    return [PieceChecksum(*found.get(offset, (b"", 0)), file_version(status), status.st_mtime_ns) for offset in offsets]


def _checksums_and_sizes_by_offset(
    handle: int, offsets: Sequence[int], *, cached: bool
) -> dict[int, tuple[bytes, int]]:
    """Maps each offset to the checksum and the size of its piece."""
    if not cached:
        with files.ignoring_errnos(errno.EINVAL):  # some file systems have no direct reads
            return _checksums_with_open_flags(os.O_DIRECT, handle, offsets)
    return _checksums_with_open_flags(0, handle, offsets)


def _checksums_with_open_flags(flags: int, handle: int, offsets: Sequence[int]) -> dict[int, tuple[bytes, int]]:
    found = {}
    with files.opened(files.descriptor_path(handle), os.O_RDONLY | flags) as file:
        for start, data in files.read_ranges(file, union((offset, offset + PIECE_BYTES) for offset in offsets)):
            for inside in range(0, len(data), PIECE_BYTES):
                found[start + inside] = _checksum_and_size(memoryview(data)[inside : inside + PIECE_BYTES])
    return dict.fromkeys(offsets, _checksum_and_size(b"")) | found


def _checksum_and_size(data: bytes | memoryview) -> tuple[bytes, int]:
    return hashlib.blake2b(data, digest_size=16).digest(), len(data)
