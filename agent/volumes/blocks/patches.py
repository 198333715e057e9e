"""Collects the changed blocks of a volume's large files, on the node that uses the volume (its primary node).

A *round* of replication brings the volume's copies on other nodes up to date. A file's *baseline* is its state in the
last complete round. A *patch* has all blocks that were written since then, even those that got their old bytes back. So
the patch fits every copy of the file that was read at the baseline or later, even one that was read during writes.

rsync makes the first copy. From then on, rsync skips the file for each node that has completed the last round. A node
that has missed a round gets the file from rsync again, and then the same patch.
"""

import hashlib
import os
import secrets
import stat
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from swarm.v1.copies_pb2 import FilePatch

from agent.volumes.blocks import files
from agent.volumes.blocks.attributes import read_attributes
from agent.volumes.blocks.changes import BlockChanges, ChangedBlockTracker, track_changed_blocks
from agent.volumes.blocks.ranges import Ranges, intersect_ranges, union
from agent.volumes.listing import PATH_GONE_ERRNOS, SettledFiles, Tree, split

IN_MEMORY = 32 << 20  # bytes of a round's patches; more go to the disk
BUSY_ROUNDS = 250  # after so many without a change, rsync looks at a file again, and its spares are removed


@dataclass
class _TrackedFile:
    """A large file whose changed blocks are tracked from one round of replication to the next."""

    blocks: ChangedBlockTracker
    status: os.stat_result  # at the start of the round
    last: BlockChanges
    settled_ctime: int = 0  # `last` is current while the file has this ctime
    unsent: Ranges = field(default_factory=list)  # changes that rounds have taken, but not delivered
    is_sent: bool = False  # the last complete round has sent the file
    busy_for: int = 0  # rounds without a change until rsync handles the file again


class PatchBaseline:
    """The state of a volume's large files in the last complete round of replication. Patches are relative to it.

    `moment` is the id of that round. The baseline is kept in memory only."""

    def __init__(self) -> None:
        self.moment = ""
        self.files: dict[bytes, _TrackedFile] = {}

    def track_files(self, source: Path, paths: Sequence[bytes]) -> None:
        """Tracks the changed blocks of these files, and stops tracking all others.

        Call this with the volume's large files, before a round reads any of them. Blocks, and raises OSError."""
        before, self.files = self.files, {}
        with Tree(str(source)) as tree:
            for path in sorted(paths):
                parent, name = split(path)
                if (directory := tree.directory(parent)) is not None:
                    with (
                        files.ignoring_errnos(*PATH_GONE_ERRNOS),
                        files.opened(name, os.O_PATH | os.O_NOFOLLOW, directory) as handle,
                    ):
                        self._track_file_if_possible(source, path, handle, before.get(path))

    def _track_file_if_possible(self, source: Path, path: bytes, handle: int, known: _TrackedFile | None) -> None:
        if not stat.S_ISREG((status := os.fstat(handle)).st_mode):
            return
        if known is not None and known.blocks.has_tracked_all_writes and known.status.st_ino == status.st_ino:
            known.busy_for = known.busy_for - 1 if known.status.st_ctime_ns == status.st_ctime_ns else BUSY_ROUNDS
            known.status = status
            self.files[path] = known
        elif (blocks := track_changed_blocks(source)) is not None:
            with files.opened(files.descriptor_path(handle), os.O_RDONLY) as file:
                if (everything := blocks.take_changes(file, status.st_size)) is not None:
                    self.files[path] = _TrackedFile(blocks, status, everything)

    def recently_patched_files(self) -> list[bytes]:
        """The paths of the large files that have changed in the last BUSY_ROUNDS rounds, and that patches keep up to
        date.

        rsync can skip them for a node that has completed the round with the id `self.moment`."""
        return [path for path, file in self.files.items() if file.is_sent and file.busy_for > 0]

    def mark_as_sent(self, moment: str) -> None:
        """Makes the round with the id `moment` the new baseline. Call this when a node has received all its patches."""
        self.moment = moment
        for file in self.files.values():
            file.unsent, file.is_sent = [], True


class BlockPatches:
    """The changed blocks that one round of replication sends for large files.

    Blocks that do not fit into memory go to a temporary file in `directory`."""

    def __init__(self, baseline: PatchBaseline, directory: Path) -> None:
        self._baseline = baseline
        self._spool = tempfile.SpooledTemporaryFile(IN_MEMORY, dir=str(directory))  # noqa: SIM115  see `close`
        self._parts: dict[bytes, list[tuple[int, int]]] = {}  # path → offsets and sizes of messages in the spool
        self._ends: dict[bytes, FilePatch] = {}  # the last message of each patch
        self.close = self._spool.close

    def tracks_file(self, path: bytes) -> bool:
        return path in self._baseline.files

    def add_changed_blocks(
        self, path: bytes, handle: int, status: os.stat_result, check: Callable[[int], None], settled: SettledFiles
    ) -> bool:
        """Adds the blocks that have changed since the last call to the file's patch. Returns False if the file cannot be
        patched, and must be copied whole.

        `check` is called with the size of each part of the patch before it is stored, and may raise to stop the work.
        A file in `settled` has no write in progress, so the next call reads none of its blocks unless its ctime has changed.
        Blocks, and raises OSError."""
        known = self._baseline.files.pop(path, None)  # so an error cannot lose changes
        if known is None or not stat.S_ISREG(status.st_mode) or status.st_nlink != 1:
            return False
        if status.st_ino != known.status.st_ino:  # all its blocks are new, but rsync may find them in the old file
            return False
        with files.opened(files.descriptor_path(handle), os.O_RDONLY | os.O_DIRECT) as file:
            is_same = status.st_ctime_ns == known.settled_ctime
            changes = replace(known.last, changed=[]) if is_same else known.blocks.take_changes(file, status.st_size)
            if changes is None:
                return False
            known.last, known.unsent = changes, union(known.unsent, changes.changed)
            known.settled_ctime = status.st_ctime_ns if settled.includes(status) else 0
            wanted = changes.changed if path in self._parts else intersect_ranges(known.unsent, changes.data)
            self._spool_blocks(path, files.read_ranges(file, wanted), check)
        holes = [edge for hole in changes.holes for edge in hole]
        self._ends[path] = FilePatch(path=path, size=status.st_size, holes=holes)
        self._baseline.files[path] = known
        return True

    def finish_patch(self, path: bytes, handle: int, status: os.stat_result) -> None:
        """Finishes the patch of a file by adding the file's attributes.

        Call this after the last `add_changed_blocks` of the file, while no container writes. Blocks, and raises
        OSError. As a spot check, on average one patch of each round also gets the digest of a random MiB of its file.
        The receiver checks its patched file against that digest."""
        end = self._ends[path]
        end.attributes.CopyFrom(read_attributes(files.descriptor_path(handle), status))
        if self._parts[path] and status.st_size and not secrets.randbelow(len(self._ends)):
            start = end.sample_at = secrets.randbelow(status.st_size) // files.PIECE_BYTES * files.PIECE_BYTES
            with files.opened(files.descriptor_path(handle), os.O_RDONLY | os.O_DIRECT) as file:
                end.sample_digest = sha256_of_mebibyte_at(file, start)

    def _spool_blocks(self, path: bytes, found: Iterator[tuple[int, bytes]], check: Callable[[int], None]) -> None:
        parts = self._parts.setdefault(path, [])
        for message in _serialize_in_batches(path, found):
            check(len(message))
            parts.append((self._spool.seek(0, os.SEEK_END), len(message)))
            self._spool.write(message)

    def __len__(self) -> int:
        return sum(len(self._parts[path]) + 1 for path, end in self._ends.items() if end.HasField("attributes"))

    def __iter__(self) -> Iterator[FilePatch]:
        """Yields the `FilePatch` messages of each file for which `finish_patch` was called, file by file."""
        for path, end in self._ends.items():
            if end.HasField("attributes"):
                for offset, size in self._parts[path]:
                    self._spool.seek(offset)
                    yield FilePatch.FromString(self._spool.read(size))
                yield end


def sha256_of_mebibyte_at(file: int, start: int) -> bytes:
    """The SHA-256 of up to 1 MiB of the file, from the offset `start` on."""
    ((_, data),) = files.read_ranges(file, [(start, start + files.PIECE_BYTES)])
    return hashlib.sha256(data).digest()


def _serialize_in_batches(path: bytes, found: Iterator[tuple[int, bytes]]) -> Iterator[bytes]:
    message, size = FilePatch(path=path), 0
    for offset, data in found:
        message.parts.add(offset=offset, data=data)
        if (size := size + len(data)) >= files.PIECE_BYTES:
            yield message.SerializeToString()
            message, size = FilePatch(path=path), 0
    if size:
        yield message.SerializeToString()
