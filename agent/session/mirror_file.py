"""The mirror on disk, in STATE/assignments: a complete set, then the changes since. Each entry has a length and a
checksum.

The agent writes a change before it applies it. So a restarted agent continues where it stopped, and still refuses older
assignments. When the changes grow too large, the file is rewritten as one complete set. If the host lost power during a
write, the last entry is torn. It is cut off, and a manager sends its content again.

If the disk is full, the agent deletes the file and continues from memory. Tasks that need the disk then fail with that
reason and run on other nodes. The file must go because a restarted agent would remove the tasks that are missing from
it. Without a file, it waits for a manager's assignments first.
"""

import contextlib
import logging
import os
import struct
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.errors import ResourceExhausted
from swarm.host.durable import append, write_atomically
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.session.mirror import Mirror, StaleAssignments

log = logging.getLogger(__name__)

_MAGIC = b"swarm-assignments-1\n"
_HEADER = struct.Struct(">II")  # length, CRC-32
COMPACT_ABOVE = 1 << 20  # bytes of changes that never cause a rewrite


@dataclass(frozen=True)
class MirrorEntry:
    """What one set of assignments adds to the file."""

    parts: Sequence[dispatcher.Assignments]
    whole: Mirror | None  # if set, the file is rewritten with this mirror


class MirrorFile:
    """The file that stores the mirror. `load` and `write` block: call them in a thread."""

    def __init__(self, path: Path, compact_above: int = COMPACT_ABOVE) -> None:
        self._path = path
        self._compact_above = compact_above
        self._complete_bytes = 0
        self._changed_bytes = 0
        self._exists = False  # whether there is a file to append to
        self.behind = False  # whether the last write failed

    def load(self) -> Mirror | None:
        """The stored mirror. None if there is no file, or no usable one."""
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            return None
        if not data.startswith(_MAGIC):
            log.error("%s has an unknown format; waiting for a manager's assignments", self._path)
            return None
        mirror, end = Mirror(), len(_MAGIC)
        for message, position in _entries(data):
            with contextlib.suppress(StaleAssignments):
                mirror.receive(message)
            end = position
        mirror.drop_parts()
        if end == len(_MAGIC):
            return None
        if end < len(data):
            log.warning("the last %d bytes of %s were torn and are cut off", len(data) - end, self._path)
            os.truncate(self._path, end)
        self._changed_bytes, self._exists = end, True
        return mirror

    def entry(self, parts: Sequence[dispatcher.Assignments], mirror: Mirror) -> MirrorEntry:
        """What to `write` for a set that `mirror` already contains. The mirror may change before the write."""
        limit = max(self._compact_above, 2 * self._complete_bytes)
        grown = self._changed_bytes + sum(part.ByteSize() for part in parts) > limit
        return MirrorEntry(parts, mirror.copy() if not self._exists or parts[0].complete or grown else None)

    def write(self, entry: MirrorEntry) -> None:
        """Appends an entry to the file, or replaces the file with a complete set.

        Raises ResourceExhausted if the disk refuses. Then there is no file until a later call succeeds."""
        try:
            if entry.whole is not None:
                whole = _MAGIC + _entry(entry.whole.complete_set())
                write_atomically(self._path, whole)
                self._complete_bytes, self._changed_bytes = len(whole), 0
                self._exists, self.behind = True, False
                return
            data = b"".join(_entry(message) for message in entry.parts)
            append(self._path, data)
        except OSError as error:
            self.behind, self._exists = True, False
            with contextlib.suppress(OSError):
                self._path.unlink(missing_ok=True)
            raise ResourceExhausted(f"the assignments cannot be written to {self._path}: {error}") from error
        self._changed_bytes += len(data)


def _entry(message: dispatcher.Assignments) -> bytes:
    body = _without_secrets(message).SerializeToString()
    return _HEADER.pack(len(body), zlib.crc32(body)) + body


def _without_secrets(message: dispatcher.Assignments) -> dispatcher.Assignments:
    """The message without the objects that must not be stored on disk."""
    if not any(change.memory_only for change in message.changes):
        return message
    bare = dispatcher.Assignments()
    bare.CopyFrom(message)
    del bare.changes[:]
    bare.changes.extend(change for change in message.changes if not change.memory_only)
    return bare


def _entries(data: bytes) -> Iterator[tuple[dispatcher.Assignments, int]]:
    """Each intact entry, with the position where it ends."""
    position = len(_MAGIC)
    while position + _HEADER.size <= len(data):
        length, checksum = _HEADER.unpack_from(data, position)
        body = data[position + _HEADER.size : position + _HEADER.size + length]
        if len(body) != length or zlib.crc32(body) != checksum:
            return
        try:
            message = dispatcher.Assignments.FromString(body)
        except DecodeError:
            return
        position += _HEADER.size + length
        yield message, position
