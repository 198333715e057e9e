"""Rebuilds the Raft log, the term and the vote from the *journal*, which stores them on disk in files called *segments*."""

from collections import deque
from dataclasses import dataclass, field, replace

from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.disk import RaftDirectory
from orchestrator.core.raft.records import JournalRecord, Kind, SegmentDamaged, SegmentScan, UnknownSchema
from orchestrator.core.raft.sealing import DecryptionFailed, Sealer, open_sealed

type Entry = tuple[bytes, int, int]  # command, index, term: the library's order

NO_OP = b"\x01"
FIRST_INDEX = 1
SUFFIX = ".journal"


class JournalDamaged(InternalError):
    """The journal is damaged or in a newer format, so this manager must not take part in Raft."""


@dataclass
class Segment:
    """One file of the journal."""

    name: str
    highest_index: int = 0  # of the segment's entries


@dataclass
class Replay:
    """The log, the term and the vote, rebuilt from a journal's records. Call `read` to fill them in."""

    directory: RaftDirectory
    sealer: Sealer | None
    segments: deque[Segment] = field(default_factory=deque)
    entries: list[Entry] = field(default_factory=list)
    term: int = 0
    voted_for: str | None = None
    commit_index: int = FIRST_INDEX
    base_configuration: pb.RaftConfiguration = field(default_factory=pb.RaftConfiguration)

    def read(self) -> SegmentScan | None:
        """Applies the records of all segments, and deletes the last segment if a crash left it without a readable record.

        Returns the scan of the last remaining segment, whose `end` is the offset for the next record, or None if there are no
        segments. Raises JournalDamaged if records are damaged, missing or in a newer format.
        """
        names = [name for name in self.directory.names() if name.endswith(SUFFIX)]
        data = b""
        scan: SegmentScan | None = None
        for position, name in enumerate(names):
            last = position == len(names) - 1
            first_sequence = int(name[: -len(SUFFIX)])
            if scan is not None and first_sequence != scan.sequence:
                raise self._damage_error(names[position - 1], f"record {scan.sequence} is missing")
            data = self._read_file(name)
            found = SegmentScan(data, first_sequence)
            self.segments.append(Segment(name))
            try:
                for record in found:
                    self._apply_record(record, name)
                found.raise_if_tail_was_synced()
            except SegmentDamaged as error:
                raise self._damage_error(name, str(error)) from error
            except UnknownSchema as error:
                raise JournalDamaged(
                    f"the Raft log {name} cannot be read: {error}; start this manager with the newer version"
                ) from error
            if found.end == 0:
                # Older segments are removed only after a newer one is safe. So if none is left, this one was safe once.
                if not last or (scan is None and first_sequence > 1):
                    raise self._damage_error(name, "its first record is unreadable")
                # The host stopped while it created this segment: nothing relies on it.
                self.segments.pop()
                self.directory.remove(name)
                self.directory.sync()
                break
            scan = found
        return scan

    def _read_file(self, name: str) -> bytes:
        file = self.directory.open(name)
        try:
            return file.read(0, file.size())
        finally:
            file.close()

    def _apply_record(self, record: JournalRecord, name: str) -> None:
        if record.sealed:
            try:
                record = replace(record, payload=open_sealed(self.sealer, record.payload, record.context))
            except DecryptionFailed as error:
                raise FailedPrecondition(f"the Raft log {name} cannot be decrypted: {error}") from error
        match record.kind:
            case Kind.ENTRY:
                if self.entries and record.index != self.entries[-1][1] + 1:
                    raise self._damage_error(name, f"entry {record.index} follows entry {self.entries[-1][1]}")
                self.entries.append((record.payload, record.index, record.term))
                self.segments[-1].highest_index = max(self.segments[-1].highest_index, record.index)
            case Kind.TRUNCATE:
                first = self.entries[0][1] if self.entries else record.index
                # This may reach further back than the remaining segments. The next entries then restart the log.
                del self.entries[max(0, record.index - first) :]
            case Kind.VOTE:
                self.term, self.voted_for = record.term, record.payload.decode() or None
            case Kind.COMMIT:
                self.commit_index = max(self.commit_index, record.index)
            case Kind.CHECKPOINT | Kind.RESET:
                checkpoint = pb.RaftJournalCheckpoint.FromString(record.payload)
                self.term, self.voted_for = checkpoint.term, checkpoint.voted_for or None
                self.commit_index = max(self.commit_index, checkpoint.commit_index)
                if record.kind is Kind.RESET or len(self.segments) == 1:
                    self.entries = [(NO_OP, checkpoint.base_index, checkpoint.base_term)]
                    self.base_configuration = checkpoint.configuration

    @staticmethod
    def _damage_error(name: str, what: str) -> JournalDamaged:
        return JournalDamaged(
            f"this manager's state is damaged (Raft log {name}: {what}); remove it from the swarm and let it join again"
        )
