"""Checks a client's list of files, and finds what a copy lacks to match it. Pure.

In a valid list, the parent of each entry is a directory of the same list. So no path leads through a link or out of the copy.
"""

import itertools
import os
import stat
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.builds.fingerprints import by_directory, fingerprint, serialized
from swarm.builds.limits import MAX_CONTEXT_BYTES
from swarm.v1.builds_pb2 import FileEntry, FileList

_TYPES = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK, stat.S_IFIFO)
_MAX_MODE = 0o177777
_MAX_NAME, _MAX_LINK = 255, 4095  # bytes, in Linux
_MAX_PATH = 3500  # bytes; the rest of Linux's 4,096 is for the directories around the copy
_MAX_DEPTH = 255
_MAX_HINTS = 250_000  # 2 MB, so that they fit into one message


@dataclass(frozen=True)
class Limits:
    """The limits for the files of one context that a build uses."""

    files: int = 500_000
    size_bytes: int = MAX_CONTEXT_BYTES
    list_bytes: int = 100 << 20

    def check(self, *, files: int = 0, size_bytes: int = 0, list_bytes: int = 0) -> None:
        """Raises ResourceExhausted if one of the amounts is over its limit."""
        if files > self.files:
            excess = f"{self.files:,} files"
        elif size_bytes > self.size_bytes:
            excess = f"{self.size_bytes >> 20:,} MiB"
        elif list_bytes > self.list_bytes:
            excess = f"{self.list_bytes >> 20:,} MiB of file names"
        else:
            return
        raise ResourceExhausted(f"the build context has more than {excess}; exclude unneeded files in .dockerignore")


LIMITS = Limits()


class IncomingList:
    """Collects a client's list. `previous` is the serialized list of the copy, whose directories the client may refer to."""

    def __init__(self, previous: bytes, limits: Limits) -> None:
        self.hints: list[int] = []
        self.listing = bytearray()  # a serialized FileList
        self._limits, self._count = limits, 0
        self._known: dict[bytes, tuple[bytes, int]] = {}  # serialized entries and their number, by proof
        for entries in by_directory(FileList.FromString(previous).entries)[:_MAX_HINTS]:
            listing = serialized(entries)
            hint, proof = fingerprint(listing)
            self.hints.append(hint)
            self._known[proof] = listing, len(entries)

    def add(self, files: FileList) -> None:
        """Takes the client's next message. Raises InvalidArgument, ResourceExhausted."""
        for proof, run in itertools.groupby(files.entries, lambda entry: entry.known_directory):
            if not proof:
                entries = list(run)
                listing, count = serialized(entries), len(entries)
            elif proof in self._known:
                listing, count = self._known.pop(proof)
            else:
                raise InvalidArgument(
                    "the client left out a directory of the build context that the node does not have"
                )
            self.listing += listing
            self._count += count
            self._limits.check(files=self._count, list_bytes=len(self.listing))


class ListingChanges(NamedTuple):
    removed: list[FileEntry]  # of the old list; files come before their directory
    added: list[int]  # positions in the new list. A changed file is removed and added


def check_entries(entries: Sequence[FileEntry]) -> None:
    """Raises InvalidArgument unless the client's list describes a valid tree of files."""
    paths, directories = set[bytes](), {b""}
    for entry in entries:
        path = entry.path
        parent, _, name = path.rpartition(b"/")
        if name in (b"", b".", b"..") or path.startswith(b"/") or b"\0" in name:
            raise _refusal(entry, "is not a plain relative path")
        if len(name) > _MAX_NAME or len(path) > _MAX_PATH or path.count(b"/") > _MAX_DEPTH:
            limits = f"{_MAX_NAME} bytes in a name, {_MAX_PATH:,} in a path, and {_MAX_DEPTH} levels of directories"
            raise _refusal(entry, f"is too long; the limits are {limits}")
        if parent not in directories:
            raise _refusal(entry, "is not in a directory that was listed before it")
        if path in paths:
            raise _refusal(entry, "is listed twice")
        mode = entry.mode
        if mode > _MAX_MODE or stat.S_IFMT(mode) not in _TYPES or entry.size < 0:
            raise _refusal(entry, "is not a file, directory, link or named pipe; exclude it in .dockerignore")
        if stat.S_ISLNK(mode) and (not 0 < len(entry.link) <= _MAX_LINK or b"\0" in entry.link):
            raise _refusal(entry, "is a link without a valid target")
        paths.add(path)
        if stat.S_ISDIR(mode):
            directories.add(path)


def _refusal(entry: FileEntry, problem: str) -> InvalidArgument:
    return InvalidArgument(f"{os.fsdecode(entry.path[:200])!r} in the build context {problem}")


def changes(old: Sequence[FileEntry], new: Sequence[FileEntry]) -> ListingChanges:
    """What turns a copy of `old` into one of `new`. Directories stay, even if their mode or time differs."""
    left = {entry.path: entry for entry in old}
    added = []
    for position, entry in enumerate(new):
        before = left.get(entry.path)
        if before is not None and (before == entry or (stat.S_ISDIR(before.mode) and stat.S_ISDIR(entry.mode))):
            del left[entry.path]
        else:
            added.append(position)
    return ListingChanges(list(reversed(left.values())), added)


def forget_content(entry: FileEntry) -> None:
    """Makes the entry differ from every valid one, so that the next build reads the file again."""
    entry.size = -1
