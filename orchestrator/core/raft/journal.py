"""Stores the log, the term and the vote on disk, as records in a series of files called *segments*.

These rules fix the defects E, F, G and J of `pysyncobj` (see docs/internals/raft.md):

1. The journal is append-only. A truncation is a record and overwrites nothing. Old segments are removed whole, oldest
   first. So a crash between any two writes leaves a readable journal.
2. A record is durable only after `sync` has returned. `entries_synced` is the last durable entry. The protocol checks
   `has_unsynced_term_or_vote` at each send, so the term and the vote are durable before a message reveals them.
3. A tail that was never synced is cut off. Any other unreadable record is an error that names the file and the byte.
4. Space is allocated before it is used: `reserve` raises DiskFull before anything has changed. A margin stays free for
   terms, votes and a leader's first entry.
5. The current segment allocates `spare_bytes` more than it needs, so the log continues when another program fills the disk.
   Space in a separate file would not do: that program could take it as soon as the file shrinks.

In memory the journal is what `pysyncobj` expects: a list of (command, index, term). Its first element is the *base*, an
entry that was applied long ago. Only its index and term matter.
"""

import logging
from contextlib import suppress
from typing import Any, overload

from pysyncobj.journal import Journal as LibraryJournal
from swarm.basics.errors import InternalError, is_disk_full
from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.disk import DiskFull, RaftDirectory, StoredFile
from orchestrator.core.raft.records import JournalRecord, Kind, SegmentScan, encode, encoded_size
from orchestrator.core.raft.replay import FIRST_INDEX, NO_OP, SUFFIX, Entry, JournalDamaged, Replay, Segment
from orchestrator.core.raft.sealing import OVERHEAD_BYTES, Sealer

log = logging.getLogger(__name__)

SEGMENT_BYTES = 8 << 20
ALLOCATION_STEP = 1 << 20
MARGIN_BYTES = 64 << 10
_SMALL_SEGMENT = 256 << 10  # after a snapshot, a smaller segment continues to be used


def _segment_name(sequence: int) -> str:
    return f"{sequence:020d}{SUFFIX}"


class Journal(LibraryJournal):  # type: ignore[misc]
    """Stores the log, the term and the vote in append-only files. Records are durable after `sync`. Used by one thread."""

    def __init__(
        self,
        directory: RaftDirectory,
        configuration: pb.RaftConfiguration,
        *,
        sealer: Sealer | None = None,
        spare_bytes: int = 0,
    ) -> None:
        """Reads the journal, or creates one with `configuration` if there is none.

        Raises JournalDamaged if a synced record is missing or unreadable.
        """
        self._directory = directory
        self._sealer = sealer
        self._spare_bytes = spare_bytes
        stored = Replay(directory, sealer)
        scan = stored.read()
        self._segments, self._entries = stored.segments, stored.entries
        self._term, self._voted_for = stored.term, stored.voted_for
        self._commit_index = self._stored_commit_index = stored.commit_index
        self.base_configuration = stored.base_configuration
        self._next_sequence = 1
        self._synced_sequence = 0
        self._pending: list[bytes] = []
        self._pending_bytes = 0
        self._hard_state_dirty = False
        self._file: StoredFile | None = None
        self._offset = 0
        self._allocated = 0
        self._retry_roll_at = 0  # an offset; the disk had no room for the next segment
        self.entries_synced = 0
        self.bytes_in_memory = 0
        self.created = scan is None
        if scan is not None:
            self._reopen_last_segment(scan)
        else:
            self.base_configuration.CopyFrom(configuration)
            self._entries = [(NO_OP, FIRST_INDEX, 0)]
            self._create_and_switch_to_segment(self._build_checkpoint(configuration))
        self.bytes_in_memory = sum(len(entry[0]) for entry in self._entries)
        self.entries_synced = self._entries[-1][1] if self._entries else 0
        self._allocate_spare_space()

    # ---- called by the library

    def add(self, command: bytes, idx: int, term: int) -> None:
        if self._entries and idx != self._entries[-1][1] + 1:
            raise InternalError(
                f"the Raft log was told to append entry {idx} after entry {self._entries[-1][1]}; this is a bug"
            )
        self._entries.append((command, idx, term))
        self.bytes_in_memory += len(command)
        self._queue_record(Kind.ENTRY, command, idx, term)
        self._segments[-1].highest_index = max(self._segments[-1].highest_index, idx)

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Drops the entries from position `entryFrom` of the list on. On disk, this only appends a record."""
        if entryFrom >= len(self._entries):
            return
        if entryFrom < 1:
            raise InternalError(
                "the Raft log was told to drop its first entry, which is already applied; this is a bug"
            )
        index = self._entries[entryFrom][1]
        self.bytes_in_memory -= sum(len(entry[0]) for entry in self._entries[entryFrom:])
        del self._entries[entryFrom:]
        self.entries_synced = min(self.entries_synced, index - 1)
        self._queue_record(Kind.TRUNCATE, b"", index, 0)

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Drops the first `entryTo` entries, and removes unused segments. A synced snapshot must include their effects."""
        entryTo = min(entryTo, len(self._entries) - 1)
        if entryTo > 0:
            self.bytes_in_memory -= sum(len(entry[0]) for entry in self._entries[:entryTo])
            del self._entries[:entryTo]
        self._remove_obsolete_segments()

    def clear(self) -> None:
        raise InternalError("the Raft log was told to drop all its entries; this is a bug")

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        self._commit_index = raftCommitIndex

    def getRaftCommitIndex(self) -> int:
        return max(FIRST_INDEX, min(self._commit_index, self._entries[-1][1]))

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        if (term, votedForNodeId) == (self._term, self._voted_for):
            return
        self._term, self._voted_for = term, votedForNodeId
        self._hard_state_dirty = True
        self._queue_record(Kind.VOTE, (votedForNodeId or "").encode(), 0, term)

    def getCurrentTerm(self) -> int:
        return self._term

    def getVotedForNodeId(self) -> str | None:
        return self._voted_for

    def onOneSecondTimer(self) -> None:
        """Allocates spare disk space, and queues a record of the commit index, which only saves work after a restart."""
        self._allocate_spare_space()
        if self._commit_index > self._stored_commit_index and self.has_room_for_vote():
            self._stored_commit_index = self._commit_index
            self._queue_record(Kind.COMMIT, b"", self._commit_index, 0)

    def _destroy(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    # ---- called by the core

    @property
    def has_unsynced_records(self) -> bool:
        """Whether some records are not synced yet."""
        return bool(self._pending)

    @property
    def has_unsynced_term_or_vote(self) -> bool:
        """Whether a crash would forget the current term or vote."""
        return self._hard_state_dirty

    def sync(self) -> None:
        """Makes all records durable, with one write and one fdatasync.

        Errors are final: the kernel may have dropped the written pages, so the member must stop.
        """
        if not self._pending:
            return
        self._write_pending()
        assert self._file is not None
        self._file.sync()
        self._synced_sequence = self._next_sequence - 1
        self._hard_state_dirty = False
        self.entries_synced = self._entries[-1][1]
        if self._offset >= max(SEGMENT_BYTES, self._retry_roll_at):
            self._switch_to_new_segment_if_room()

    def reserve(self, payload_bytes: int, records: int = 1) -> None:
        """Allocates space for `records` records with `payload_bytes` in all, plus a margin for terms and votes.

        Raises DiskFull, without changing anything, if the disk has no room for them.
        """
        self._allocate_ahead(payload_bytes + records * encoded_size(OVERHEAD_BYTES + 8) + MARGIN_BYTES)

    def has_room_for_vote(self) -> bool:
        """Whether the disk has room for a term, a vote and a leader's first entry."""
        try:
            self._allocate_ahead(4096)
        except DiskFull:
            return False
        return True

    def reset(self, index: int, term: int, configuration: pb.RaftConfiguration) -> None:
        """Drops all entries, so that the log continues after `index`. The snapshot at `index` must already be synced."""
        self._entries = [(NO_OP, index, term)]
        self.bytes_in_memory = 1
        self._commit_index = max(self._commit_index, index)
        self.base_configuration = configuration
        self._queue_record(Kind.RESET, self._build_checkpoint(configuration).SerializeToString(), index, term)
        self.sync()
        self._switch_to_new_segment_if_room()
        self._remove_obsolete_segments()

    def align_with_snapshot(self, index: int, term: int, configuration: pb.RaftConfiguration, keep: int) -> None:
        """Makes the log consistent with the newest snapshot, when the member starts.

        If the log holds the snapshot's last entry, all but `keep` of the entries before it are dropped. If the log is shorter
        or has another term there, it is reset: a crash came between the snapshot's installation and `reset`.

        Raises JournalDamaged if entries between the snapshot and the log are missing. It also does if no journal was found,
        because the term, the vote and acknowledged entries are then lost.
        """
        if self.created:
            raise JournalDamaged(
                f"this manager has a Raft snapshot of entry {index}, but its Raft log is missing; if restoring a backup "
                "was interrupted, restore it again; otherwise remove this manager from the swarm and let it join again"
            )
        first, last = self._entries[0][1], self._entries[-1][1]
        if index < first:
            raise JournalDamaged(
                f"the Raft log begins at entry {first}, but the newest snapshot ends at {index}; a snapshot file is "
                "missing: remove this manager and let it join again"
            )
        if index > last or self._entries[index - first][2] != term:
            self.reset(index, term, configuration)
            return
        self.base_configuration = configuration
        self._commit_index = max(self._commit_index, index)
        self.deleteEntriesTo(max(0, index - keep - first))

    def start_new_segment_unless_small(self) -> None:
        """Starts a new segment, unless the current one is small.

        Called after a snapshot is stored, so that the current segment can be removed later."""
        if self._offset > _SMALL_SEGMENT:
            self.sync()
            self._switch_to_new_segment_if_room()

    # ---- writing

    def _queue_record(self, kind: Kind, payload: bytes, index: int, term: int) -> None:
        """Adds a record to those that the next `sync` writes."""
        data = self._encode_record(
            JournalRecord(kind, self._next_sequence, self._synced_sequence, index, term, payload)
        )
        self._next_sequence += 1
        self._pending.append(data)
        self._pending_bytes += len(data)

    def _encode_record(self, record: JournalRecord) -> bytes:
        if self._sealer is not None:
            payload = self._sealer.seal(record.payload, record.context)
            # Not `dataclasses.replace`: it costs as much as the encryption.
            record = JournalRecord(
                record.kind, record.sequence, record.synced, record.index, record.term, payload, sealed=True
            )
        return encode(record)

    def _write_pending(self) -> None:
        assert self._file is not None
        self._allocate_ahead(0)
        data, self._pending, self._pending_bytes = b"".join(self._pending), [], 0
        self._file.write(self._offset, data)
        self._offset += len(data)

    def _allocate_ahead(self, more: int) -> None:
        """Allocates disk space for the queued records and `more` bytes. Raises DiskFull if the disk has no room."""
        needed = self._offset + self._pending_bytes + more
        if needed > self._allocated:
            assert self._file is not None
            target = -(-needed // ALLOCATION_STEP) * ALLOCATION_STEP
            self._file.allocate(target)
            self._allocated = target

    def _allocate_spare_space(self) -> None:
        """Allocates extra space if the disk has it, so that the log can still grow when another program fills the disk."""
        with suppress(DiskFull):
            self._allocate_ahead(self._spare_bytes)

    def _build_checkpoint(self, configuration: pb.RaftConfiguration | None = None) -> pb.RaftJournalCheckpoint:
        """Summarises the journal so far (term, vote, commit index, last entry), so that older segments can be removed."""
        _, index, term = self._entries[-1]
        return pb.RaftJournalCheckpoint(
            term=self._term,
            voted_for=self._voted_for or "",
            commit_index=self._commit_index,
            base_index=index,
            base_term=term,
            configuration=configuration,
        )

    def _create_and_switch_to_segment(self, checkpoint: pb.RaftJournalCheckpoint) -> None:
        """Creates the next segment. If the disk has no room, it raises DiskFull and the current segment stays in use."""
        name, sequence = _segment_name(self._next_sequence), self._next_sequence
        data = self._encode_record(
            JournalRecord(Kind.CHECKPOINT, sequence, sequence - 1, 0, checkpoint.term, checkpoint.SerializeToString())
        )
        size = ALLOCATION_STEP + (
            self._spare_bytes if self._file is not None else 0
        )  # it must not lose its spare space
        file: StoredFile | None = None
        try:
            file = self._directory.open(name, create=True)
            file.allocate(size)
            file.write(0, data)
            file.sync()
            self._directory.sync()
        except (DiskFull, OSError) as error:
            if not isinstance(error, DiskFull) and not is_disk_full(error):
                raise
            # A failed sync is safe as well: nothing depends on this file yet.
            if file is not None:
                file.close()
            self._directory.remove(name)
            # Make the removal durable. The current segment continues with the sequence number in this file's name. If
            # the file came back after a power loss, records would seem to be missing.
            self._directory.sync()
            raise DiskFull("the disk that holds this manager's Raft log is full; free some space") from error
        if self._file is not None:
            self._file.truncate(self._offset)  # unused zeros; harmless if a crash keeps them
            self._file.close()
        self._file, self._offset, self._allocated = file, len(data), size
        self._next_sequence, self._synced_sequence = sequence + 1, sequence
        self._segments.append(Segment(name))

    def _switch_to_new_segment_if_room(self) -> None:
        """Starts a new segment if the disk has room for one, and frees the unused space of the old one."""
        assert self._file is not None and not self._pending
        try:
            self._create_and_switch_to_segment(self._build_checkpoint())
            self._retry_roll_at = 0
        except DiskFull:
            self._retry_roll_at = self._offset + min(ALLOCATION_STEP, self._spare_bytes)
            log.warning(
                "the disk has no room for a new file of the Raft log, so the current one stays in use; free some space"
            )

    def _remove_obsolete_segments(self) -> None:
        """Removes the oldest segment files if a snapshot has replaced all their entries."""
        removed = False
        while len(self._segments) > 1 and self._segments[0].highest_index <= self._entries[0][1]:
            # The next segment holds the base, or names it in its checkpoint; `Replay` reads both.
            self._directory.remove(self._segments[0].name)
            self._segments.popleft()
            removed = True
        if removed:
            self._directory.sync()

    def _reopen_last_segment(self, scan: SegmentScan) -> None:
        """Opens the last segment for writing, and cuts off any records that a crash left half written."""
        name = self._segments[-1].name
        file = self._directory.open(name)
        size = file.size()
        if scan.data.count(0, scan.end) < len(scan.data) - scan.end:
            log.warning(
                "Raft log %s: dropped %d bytes that a crash left half written; no confirmed write is lost",
                name,
                size - scan.end,
            )
        # Overwrite the tail with zeros and sync them: an old record must not reappear behind new ones.
        file.truncate(scan.end)
        try:
            file.allocate(-(-scan.end // ALLOCATION_STEP) * ALLOCATION_STEP)
        except DiskFull as error:
            log.warning("%s", error)
        file.sync()
        self._file, self._offset, self._allocated = file, scan.end, file.size()
        self._next_sequence, self._synced_sequence = scan.sequence, scan.sequence - 1


def patch_library_journal_factory(library: Any) -> None:
    """Lets `SyncObjConf.journalFile` accept a Journal. Other values go to the library's own function."""
    original = library.createJournal
    if getattr(original, "takes_journals", False):
        return

    def create(journal: Any = None) -> Any:
        return journal if isinstance(journal, Journal) else original(journal)

    create.takes_journals = True  # type: ignore[attr-defined]
    library.createJournal = create
