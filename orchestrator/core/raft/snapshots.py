"""Snapshots of the replicated state, as files.

This fixes two defects of `pysyncobj` that docs/internals/raft.md lists: it takes a damaged snapshot for an empty state (H), and
it blocks the protocol while it writes one (O).

A file is a sequence of checksummed blocks: a header (schema, index, term, configuration), compressed pieces of the
state, and an empty block that marks the end. It is written under a temporary name, synced, and then renamed. So a file
with a final name is complete. If it is unreadable, the disk has damaged it: that is an error, never an empty state.
Writing and sending run in the background. The protocol's thread only takes the state machine's copy-on-write view.
"""

import itertools
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.disk import RaftDirectory, StoredFile
from orchestrator.core.raft.sealing import OVERHEAD_BYTES, DecryptionFailed, Sealer, open_sealed

SCHEMA = 1
PART_BYTES = 512 << 10  # size of the parts in a transfer
# Sync a file as it grows. One large sync at the end would delay syncs of the journal.
_SYNC_BYTES = 256 << 10
_BLOCK = struct.Struct("<IIII")  # magic, kind, length, checksum
_MAGIC = 0x53525753  # "SWRS"
_HEADER, _STATE, _END, _SEALED = 1, 2, 3, 4
_MAX_BLOCK = 8 << 20
_SUFFIX = ".snapshot"
_TEMPORARY = ".part"


class SnapshotDamaged(InternalError):
    """A snapshot is damaged. `what` describes only the damage, without the file's name or the message's advice.

    `in_transfer` means that the snapshot was still arriving from the leader, so this manager's own files are not affected.
    """

    def __init__(self, name: str, what: str, *, in_transfer: bool = False) -> None:
        super().__init__(
            f"the Raft snapshot {name} from the leader was discarded ({what}); the leader will send it again"
            if in_transfer
            else f"this manager's state is damaged (Raft snapshot {name}: {what}); "
            "remove it from the swarm and let it join again"
        )
        self.what = what


@dataclass(frozen=True)
class SnapshotFile:
    """A complete snapshot on disk: the state after entry `index`, whose term is `term`."""

    name: str
    index: int
    term: int
    configuration: pb.RaftConfiguration


def _encode_block(kind: int, data: bytes) -> bytes:
    return _BLOCK.pack(_MAGIC, kind, len(data), zlib.crc32(data, kind)) + data


def _block_associated_data(number: int) -> bytes:
    return b"block %d" % number


def file_name(index: int, term: int) -> str:
    return f"{index:020d}-{term:010d}{_SUFFIX}"


class SnapshotStore:
    """The snapshots in a directory. Only the newest is used."""

    def __init__(
        self, directory: RaftDirectory, sealer: Sealer | None = None, *, yield_cpu: Callable[[], None] = lambda: None
    ) -> None:
        """Keeps the snapshots in `directory`. `write` calls `yield_cpu` after each block, so that the other threads can run."""
        self._directory = directory
        self._sealer = sealer
        self._yield_cpu = yield_cpu
        self._attempts = itertools.count()

    def newest(self) -> SnapshotFile | None:
        """Removes the unfinished files that a crash left behind, and returns the newest snapshot, or None.

        Raises SnapshotDamaged if that snapshot's header is unreadable.
        """
        found = None
        for name in self._directory.names():
            if name.endswith(_TEMPORARY):
                self._directory.remove(name)
            elif name.endswith(_SUFFIX):
                found = name
        return None if found is None else self.read_header(found)

    def write(
        self, index: int, term: int, configuration: pb.RaftConfiguration, chunks: Iterable[bytes]
    ) -> SnapshotFile:
        """Stores a snapshot and syncs it. This may take long, so keep it off the protocol's thread. Raises DiskFull."""
        return self.write_as(file_name(index, term), index, term, configuration, chunks)

    def write_as(
        self, name: str, index: int, term: int, configuration: pb.RaftConfiguration, chunks: Iterable[bytes]
    ) -> SnapshotFile:
        """Stores a snapshot in the file `name`, and syncs it. Raises DiskFull."""
        header = pb.RaftSnapshotHeader(schema=SCHEMA, index=index, term=term, configuration=configuration)
        with self.begin_file(name) as incoming:
            incoming.add_block(_HEADER, header.SerializeToString())
            for chunk in chunks:
                incoming.add_block(_STATE, zlib.compress(chunk, 1))
                self._yield_cpu()
            incoming.add_block(_END, b"")
            incoming.finish()
        return SnapshotFile(name, index, term, configuration)

    def begin_file(self, name: str) -> SnapshotFileWriter:
        """Returns a writer for a new snapshot file, which has a temporary name until the writer's `finish` is called."""
        return SnapshotFileWriter(self._directory, name, next(self._attempts), self._sealer)

    def verify_received(self, name: str) -> SnapshotFile:
        """Checks every block of a snapshot that came from another member. Raises SnapshotDamaged."""
        snapshot = self.read_header(name)
        for _ in self.chunks(snapshot):
            pass
        return snapshot

    def chunks(self, snapshot: SnapshotFile) -> Iterator[bytes]:
        """Yields the serialised state in a snapshot file, decrypted and decompressed. Raises SnapshotDamaged."""
        file = self._directory.open(snapshot.name)
        try:
            for kind, data in self._read_blocks(file, snapshot.name):
                if kind == _STATE:
                    try:
                        yield zlib.decompress(data)
                    except zlib.error as error:
                        raise SnapshotDamaged(snapshot.name, str(error)) from error
        finally:
            file.close()

    def _read_blocks(self, file: StoredFile, name: str) -> Iterator[tuple[int, bytes]]:
        """Yields the kind and the data of each block of a snapshot file, decrypted if necessary."""
        offset, number, kind = 0, 0, 0
        while kind != _END:
            kind, data, offset = self._read_block(file, name, offset)
            if kind == _SEALED:
                try:
                    yield _STATE, open_sealed(self._sealer, data, _block_associated_data(number))
                except DecryptionFailed as error:
                    raise FailedPrecondition(f"the Raft snapshot {name} cannot be decrypted: {error}") from error
            else:
                yield kind, data
            number += 1

    def open_for_transfer(self, snapshot: SnapshotFile) -> tuple[int, Iterator[bytes]]:
        """The decrypted size of the file, and its decrypted bytes in parts, for a transfer.

        The parts stay readable even if the file is removed meanwhile.
        """
        file = self._directory.open(snapshot.name)
        size = self._decrypted_size(file, snapshot.name)

        def read() -> Iterator[bytes]:
            try:
                for kind, data in self._read_blocks(file, snapshot.name):
                    block = _encode_block(kind, data)
                    for start in range(0, len(block), PART_BYTES):
                        yield block[start : start + PART_BYTES]
            finally:
                file.close()

        return size, read()

    @staticmethod
    def _decrypted_size(file: StoredFile, name: str) -> int:
        offset, size, end = 0, 0, file.size()
        while offset < end:
            head = file.read(offset, _BLOCK.size)
            if len(head) < _BLOCK.size:
                raise SnapshotDamaged(name, f"it ends at byte {offset}")
            _, kind, length, _ = _BLOCK.unpack(head)
            offset += _BLOCK.size + length
            size += _BLOCK.size + length - (OVERHEAD_BYTES if kind == _SEALED else 0)
        return size

    def remove_older_than(self, index: int) -> None:
        """Removes the snapshots that end before the log entry `index`."""
        for name in self._directory.names():
            if name.endswith(_SUFFIX) and int(name.partition("-")[0]) < index:
                self._directory.remove(name)
        self._directory.sync()

    def read_header(self, name: str) -> SnapshotFile:
        """Reads the header of the snapshot file `name`.

        Raises SnapshotDamaged if the header is unreadable, and InternalError if a newer version wrote it.
        """
        file = self._directory.open(name)
        try:
            kind, data, _ = self._read_block(file, name, 0)
        finally:
            file.close()
        if kind != _HEADER:
            raise SnapshotDamaged(name, "it does not begin with a header")
        header = pb.RaftSnapshotHeader.FromString(data)
        if header.schema > SCHEMA:
            raise InternalError(
                f"a newer version of swarmctl wrote the Raft snapshot {name} (schema {header.schema}); "
                "start this manager with the newer version"
            )
        return SnapshotFile(name, header.index, header.term, header.configuration)

    @staticmethod
    def _read_block(file: StoredFile, name: str, offset: int) -> tuple[int, bytes, int]:
        head = file.read(offset, _BLOCK.size)
        if len(head) < _BLOCK.size:
            raise SnapshotDamaged(name, f"it ends at byte {offset}")
        magic, kind, length, checksum = _BLOCK.unpack(head)
        if magic != _MAGIC or length > _MAX_BLOCK:
            raise SnapshotDamaged(name, f"no block begins at byte {offset}")
        data = file.read(offset + _BLOCK.size, length)
        if len(data) < length or zlib.crc32(data, kind) != checksum:
            raise SnapshotDamaged(name, f"the block at byte {offset} is unreadable")
        return kind, data, offset + _BLOCK.size + length


class SnapshotFileWriter:
    """Writes one snapshot file under a temporary name. Leaving the `with` block before `finish` removes the file."""

    def __init__(self, directory: RaftDirectory, name: str, attempt: int, sealer: Sealer | None = None) -> None:
        self._directory = directory
        self._name = name
        self._temporary = f"{name}.{attempt}{_TEMPORARY}"  # a second transfer must not write into this
        self._file: StoredFile | None = directory.open(self._temporary, create=True)
        self._offset = 0
        self._synced = 0
        self._sealer = sealer
        self._number = 0
        self._partial = bytearray()

    def add(self, data: bytes) -> None:
        """Adds the next bytes of a snapshot that the leader is sending. Raises SnapshotDamaged if they are not valid blocks."""
        self._partial += data
        while len(self._partial) >= _BLOCK.size:
            magic, kind, length, checksum = _BLOCK.unpack_from(self._partial)
            if magic != _MAGIC or length > _MAX_BLOCK:
                raise SnapshotDamaged(self._name, "the received bytes are not a snapshot", in_transfer=True)
            end = _BLOCK.size + length
            if len(self._partial) < end:
                return
            block = bytes(self._partial[_BLOCK.size : end])
            if zlib.crc32(block, kind) != checksum:
                raise SnapshotDamaged(self._name, "a block arrived damaged", in_transfer=True)
            del self._partial[:end]
            self.add_block(kind, block)

    def add_block(self, kind: int, data: bytes) -> None:
        assert self._file is not None
        if kind == _STATE and self._sealer is not None:
            kind, data = _SEALED, self._sealer.seal(data, _block_associated_data(self._number))
        self._number += 1
        block = _encode_block(kind, data)
        self._file.write(self._offset, block)
        self._offset += len(block)
        if self._offset - self._synced >= _SYNC_BYTES:
            self._file.sync()
            self._synced = self._offset

    def finish(self) -> None:
        """Syncs the file and gives it its final name."""
        assert self._file is not None
        if self._partial:
            raise SnapshotDamaged(self._name, "it arrived incomplete", in_transfer=True)
        self._file.sync()
        self._file.close()
        self._file = None
        self._directory.rename(self._temporary, self._name)
        self._directory.sync()

    def __enter__(self) -> SnapshotFileWriter:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None
            self._directory.remove(self._temporary)
