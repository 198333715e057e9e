"""The binary format of the journal (the Raft log on disk), and how a *segment*, one of its files, is read after a crash.

Each record has a checksum, a consecutive sequence number, and the field `synced`: the highest sequence number that was synced
when the record was written. That field tells two kinds of unreadable data apart. A *torn tail* was never synced, so nothing in
it was acknowledged, and it is cut off. *Damage* is an unreadable record that had been synced. It is an error, because cutting
it off would lose acknowledged writes and votes.
"""

import enum
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass

SCHEMA = 1  # raise it if the meaning of a record changes; newer schemas are refused
_MAGIC = 0x4A525753  # "SWRJ"
_HEADER = struct.Struct(
    "<IIIBBHQQQQ"
)  # magic, payload length, crc, kind, schema, sealed, sequence, synced, index, term
_CONTEXT = struct.Struct("<BQQQ")
HEADER_BYTES = _HEADER.size
_CHECKED_FROM = 12  # the checksum covers everything after itself
_ALIGNMENT = 8


class Kind(enum.IntEnum):
    """What a journal record stores, such as a log entry, a vote or a truncation."""

    CHECKPOINT = 1  # first record of each segment: summarises the earlier segments
    ENTRY = 2
    TRUNCATE = 3  # removes the entries from `index` on
    VOTE = 4  # the current term, and the member that got our vote (payload)
    RESET = 5  # a snapshot replaced the log
    COMMIT = 6  # a hint: everything up to `index` is committed


@dataclass(frozen=True, slots=True)
class JournalRecord:
    """One record of a journal file. `synced` is the highest sequence number that was synced when it was written."""

    kind: Kind
    sequence: int
    synced: int
    index: int
    term: int
    payload: bytes
    sealed: bool = False  # the payload is encrypted, see sealing.py

    @property
    def context(self) -> bytes:
        """The associated data for encryption, which makes the payload undecryptable in any other record."""
        return _CONTEXT.pack(self.kind, self.sequence, self.index, self.term)


class SegmentDamaged(Exception):
    """A segment holds bytes that were synced once and are unreadable now."""


class UnknownSchema(Exception):
    """A record was written by a newer version."""


def encoded_size(payload: int) -> int:
    """The size of a record with a payload of `payload` bytes."""
    return -(-(HEADER_BYTES + payload) // _ALIGNMENT) * _ALIGNMENT


def encode(record: JournalRecord) -> bytes:
    length = len(record.payload)
    rest = _HEADER.pack(
        _MAGIC, length, 0, record.kind, SCHEMA, record.sealed, record.sequence, record.synced, record.index, record.term
    )[_CHECKED_FROM:]
    crc = zlib.crc32(record.payload, zlib.crc32(rest, length))
    start = struct.pack("<III", _MAGIC, length, crc)
    return b"".join((start, rest, record.payload, bytes(encoded_size(length) - HEADER_BYTES - length)))


def _decode(data: bytes | memoryview, offset: int) -> JournalRecord | None:
    """The record at `offset`, or None if it is missing, incomplete or fails its checksum.

    Raises UnknownSchema if a newer version wrote it.
    """
    if offset + HEADER_BYTES > len(data):
        return None
    magic, length, crc, kind, schema, sealed, sequence, synced, index, term = _HEADER.unpack_from(data, offset)
    end = offset + HEADER_BYTES + length
    if magic != _MAGIC or end > len(data):
        return None
    if (
        zlib.crc32(
            data[offset + HEADER_BYTES : end], zlib.crc32(data[offset + _CHECKED_FROM : offset + HEADER_BYTES], length)
        )
        != crc
    ):
        return None
    if schema > SCHEMA or kind not in Kind.__members__.values():
        raise UnknownSchema(f"a newer version of swarmctl wrote record {sequence} (schema {schema}, kind {kind})")
    return JournalRecord(
        Kind(kind), sequence, synced, index, term, bytes(data[offset + HEADER_BYTES : end]), bool(sealed)
    )


@dataclass
class SegmentScan:
    """Iterates over the records of one journal file. Afterwards `end` is the offset at which the readable part ends."""

    data: bytes
    sequence: int  # expected of the next record
    end: int = 0

    def __iter__(self) -> Iterator[JournalRecord]:
        view = memoryview(self.data)
        while (record := _decode(view, self.end)) is not None and record.sequence == self.sequence:
            yield record
            self.end += encoded_size(len(record.payload))
            self.sequence += 1

    def raise_if_tail_was_synced(self) -> None:
        """Raises SegmentDamaged if a later record proves that the unreadable record at `end` had been synced."""
        view = memoryview(self.data)
        # Records start at aligned offsets. find() skips the zeros of unused space quickly.
        magic = struct.pack("<I", _MAGIC)
        at = self.data.find(magic, self.end)
        while at >= 0:
            if at % _ALIGNMENT == 0:
                later = _decode(view, at)
                if later is not None and later.sequence > self.sequence and later.synced >= self.sequence:
                    raise SegmentDamaged(
                        f"record {self.sequence} at byte {self.end} is unreadable, although record {later.sequence} "
                        "says that it was stored safely"
                    )
            at = self.data.find(magic, at + 1)
