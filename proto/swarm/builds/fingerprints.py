"""Lets a client leave out the directories whose entries the node has from the previous build. Pure.

Both sides hash the entries of each directory, without those of its subdirectories. The node sends one part of each hash, the
hint. The client responds with the other part, the proof. So a client gets into its build only entries that it could have sent.
"""

import hashlib
from collections.abc import Iterable
from typing import NamedTuple

from swarm.v1.builds_pb2 import FileEntry, FileList


class Fingerprint(NamedTuple):
    hint: int  # 64 bits
    proof: bytes


def by_directory(entries: Iterable[FileEntry]) -> list[list[FileEntry]]:
    """The entries of each directory that has any. A directory still comes before its files."""
    directories: dict[bytes, list[FileEntry]] = {}
    for entry in entries:
        directories.setdefault(entry.path.rpartition(b"/")[0], []).append(entry)
    return list(directories.values())


def serialized(entries: Iterable[FileEntry]) -> bytes:
    """The entries as a serialized FileList. Joined ones are one FileList with all entries."""
    return FileList(entries=entries).SerializeToString()


def fingerprint(listing: bytes) -> Fingerprint:
    """The fingerprint of the serialized entries of one directory."""
    digest = hashlib.sha256(listing).digest()
    return Fingerprint(int.from_bytes(digest[:8]), digest[8:24])
