"""Compares the checksums of a volume with those of one copy on another node. Runs on the node that uses the volume.

Files are compared in *pieces* of 64 KiB. A *round* of replication updates the copy, and briefly freezes the containers.

A *scan* reads each piece of the volume while the containers run, and asks the receiver for the same piece of the copy. A piece
that does not match may only have changed since the last round. So it becomes a *suspect*, and `judge_piece` decides
after the next round:

* If the copy has caught up, the piece is right.
* If the volume's file was the same before and after that round, the copy is wrong.
* Otherwise the piece is busy. It is read during the next round's freeze, and the copy must then match that.

The receiver saves its versions of the wrong files as a new volume, and the next round sends them again. Their pieces stay
suspects until they match.

Reading all busy pieces of a file can take many freezes, which is too slow while the volume moves to another node. So during a
move, the scan skips the rest of a file after its first mismatch, and rsync compares the whole file in the next round.
"""

import asyncio
import enum
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import grpc
from swarm.basics.clock import Clock, seconds_of, timestamp
from swarm.basics.errors import InternalError, from_rpc
from swarm.concurrency.task_groups import first_failure
from swarm.host.threads import in_own_thread
from swarm.v1.copies_pb2 import ChecksumRequest, ComparisonRecord, FilePiece, UpdateComparisonRequest
from swarm.v1.copies_pb2_grpc import NodeCopiesStub

from agent.volumes.replication.comparison.pieces import (
    READ_TIMEOUT,
    Piece,
    PieceChecksum,
    PieceIterator,
    read_checksums,
)

if TYPE_CHECKING:
    from swarm.v1.copies_pb2_grpc import NodeCopiesAsyncStub

    from agent.volumes.replication.transfer import CopyTarget

log = logging.getLogger(__name__)

PERIOD = 6 * 86400.0  # seconds from the start of one comparison to that of the next, so that each ends within a week
MAX_SUSPECTS = 1000  # the scan then waits for a round
SAVE_INTERVAL = 60.0  # seconds of a scan that a restart can lose
FROZEN_READ = 0.02  # seconds after which a freeze reads no further busy pieces
FROZEN_TIMEOUT = 0.5  # seconds for which a freeze waits for a slow disk


class ComparisonVerdict(enum.Enum):
    """Whether a piece of the copy matches the volume, is damaged, or changes too often to tell."""

    RIGHT = enum.auto()  # or there is nothing to compare with
    WRONG = enum.auto()
    BUSY = enum.auto()


@dataclass(frozen=True)
class MismatchedPiece:
    """A piece whose checksum did not match the copy. It is checked again after the next round of replication."""

    reading: PieceChecksum
    read_at: float  # monotonic
    is_busy: bool = False


def judge_piece(
    copy: bytes, before: PieceChecksum, after: PieceChecksum, frozen: tuple[bytes, bytes] | None = None
) -> ComparisonVerdict:
    """Decides whether one piece of a copy is right, wrong, or changing too often to tell (busy).

    `copy` is the piece's checksum in the copy after a round of replication. `before` and `after` are the volume's piece
    before and after that round. `frozen` has its checksums at the start and the end of the round's freeze, if it was
    read then."""
    if frozen is not None:
        # A piece that changed during the freeze proves nothing. Host processes and `--before` writers still run.
        return ComparisonVerdict.WRONG if frozen[0] and frozen[0] == frozen[1] != copy else ComparisonVerdict.RIGHT
    if not after.checksum or copy in (before.checksum, after.checksum):
        return ComparisonVerdict.RIGHT
    return ComparisonVerdict.WRONG if before == after else ComparisonVerdict.BUSY


@dataclass(eq=False)
class ChecksumComparison:
    """Compares the checksums of one copy with those of its volume, every six days, until either node restarts.

    The first comparison begins at once, because a crash may have damaged files. If `record` shows an unfinished
    comparison, that one is completed first. The methods raise SwarmError and OSError. Each can be cancelled and repeated."""

    volume: str
    generation: int
    source: Path
    target: CopyTarget
    record: ComparisonRecord
    clock: Clock

    def __post_init__(self) -> None:
        self.is_urgent = False  # a move waits for it
        self.compared_bytes = 0
        self._lock = asyncio.Lock()  # a step of the scan and the verdicts after a round both change the record
        self._is_wanted = True  # another comparison should begin, whenever the last one did
        self._position = _position_of(self.record)  # None while there is nothing left to scan
        self._saved_at = self.clock.monotonic()
        self._suspects: dict[Piece, MismatchedPiece] = {}
        self._wrong: set[bytes] = set()  # the files that were sent again, and whose suspects do not match yet
        self._skipped: set[bytes] = set()  # the files that a move leaves to rsync
        self._awaits_rsync = False  # the next round sends files again
        self._frozen: dict[Piece, tuple[bytes, bytes]] = {}  # what this round's freeze has read
        self._freezes = 0  # in this round

    def set_moving(self, *, is_moving: bool) -> None:
        """Records whether the volume is moving to the node with this copy. A move starts a new comparison, which runs
        without pauses."""
        self._is_wanted |= is_moving and not self.is_urgent
        self.is_urgent = is_moving

    @property
    def is_done(self) -> bool:
        """Whether the last comparison has finished, and neither a restart nor a move requires a new one."""
        return not self._is_wanted and not self.record.HasField("position")

    @property
    def awaits_round(self) -> bool:
        """Whether the comparison can only continue after the next round of replication."""
        return not self.is_done and not self.has_work()

    def has_work(self) -> bool:
        if self._should_begin():
            return True
        if self._position is not None:
            return len(self._suspects) < MAX_SUSPECTS
        return self.record.HasField("position") and not (self._suspects or self._awaits_rsync)

    def _should_begin(self) -> bool:
        if self.record.HasField("position"):
            return self._is_wanted and self.is_urgent
        return self._is_wanted or abs(self.clock.wall() - seconds_of(self.record.result.began_at)) >= PERIOD

    # -------------------------------------------------------------------------------------------------------- the scan

    async def steps(self) -> AsyncGenerator[None]:
        """Runs the comparison, and yields after each batch of pieces. The caller takes the next step only if `has_work`
        is true."""
        async with self._connected() as stub:
            walk = None
            while True:
                async with self._lock:
                    if self._should_begin():
                        await self._begin_comparison(stub)
                        walk = None
                    elif self._position is not None:
                        walk = walk or PieceIterator(self.source, self._position, self._skipped)
                        await self._scan_batch(stub, await in_own_thread(walk.next_batch, READ_TIMEOUT))
                    elif self.has_work():
                        await self._finish_comparison(stub)
                yield

    async def _begin_comparison(self, stub: NodeCopiesAsyncStub) -> None:
        record = deepcopy(self.record)
        record.position.CopyFrom(FilePiece())
        record.result.began_at.CopyFrom(timestamp(self.clock.wall()))
        record.result.unreadable = ""
        await self._send_record_and_repair_request(stub, record, UpdateComparisonRequest(drop_spares=True))
        self._is_wanted, self._position, self._skipped, self.compared_bytes = False, Piece(), set(), 0
        self._suspects = {piece: each for piece, each in self._suspects.items() if piece.path in self._wrong}

    async def _scan_batch(self, stub: NodeCopiesAsyncStub, batch: Sequence[Piece]) -> None:
        if not batch:
            self._position = None
            return
        async with first_failure() as group:
            ours, theirs = (
                group.create_task(self._read_local_checksums(batch)),
                group.create_task(self._fetch_checksums(stub, batch)),
            )
        record = deepcopy(self.record)
        for piece, reading, checksum in zip(batch, ours.result(), theirs.result(), strict=True):
            self.compared_bytes += reading.size
            if reading.has_failed:
                record.result.unreadable = _printable_path(piece.path)
            elif reading.checksum not in (b"", checksum) and piece.path not in self._skipped:
                self._suspects[piece] = MismatchedPiece(reading, self.clock.monotonic())
                if self.is_urgent:
                    self._skipped.add(piece.path)
        if record != self.record or self.clock.monotonic() >= self._saved_at + SAVE_INTERVAL:
            path, offset = min([batch[-1], *self._suspects], key=lambda piece: (piece.path.split(b"/"), piece.offset))
            record.position.CopyFrom(FilePiece(path=path, offset=offset))
            await self._send_record_and_repair_request(stub, record, UpdateComparisonRequest())
        self._position = batch[-1]

    async def _finish_comparison(self, stub: NodeCopiesAsyncStub) -> None:
        record = deepcopy(self.record)
        record.ClearField("position")
        record.result.finished_at.CopyFrom(timestamp(self.clock.wall()))
        record.result.differing = 0
        await self._send_record_and_repair_request(stub, record, UpdateComparisonRequest())

    # ---------------------------------------------------------------------------------------------------------- rounds

    def before_round(self) -> None:
        """Forgets the checksums that were read during the freeze of the previous round."""
        self._frozen, self._freezes = {}, 0

    @asynccontextmanager
    async def reading_during_freeze(self) -> AsyncIterator[None]:
        """Reads the checksums of the busy pieces at the start and the end of the `with` block.

        Containers are frozen meanwhile, so the copy that is made in the block must match those checksums. A failed read
        never fails the replication."""
        self._frozen, self._freezes = {}, self._freezes + 1
        is_only = self._freezes == 1  # or it is not known which freeze the copy shows
        first = await self._checksums_within_time_limit(
            [piece for piece, each in self._suspects.items() if each.is_busy and is_only]
        )
        yield
        last = await self._checksums_within_time_limit(list(first))
        self._frozen = {piece: (first[piece], checksum) for piece, checksum in last.items()}

    async def _checksums_within_time_limit(self, pieces: Sequence[Piece]) -> dict[Piece, bytes]:
        def checksums() -> dict[Piece, bytes]:
            found, deadline = {}, self.clock.monotonic() + FROZEN_READ
            for piece in pieces:
                found[piece] = read_checksums(self.source, [piece], cached=True)[0].checksum
                if self.clock.monotonic() > deadline:
                    break
            return found

        with suppress(OSError, RuntimeError):  # the latter if the host has no thread left
            return await in_own_thread(checksums, FROZEN_TIMEOUT) if pieces else {}
        return {}

    async def after_round(self, began: float, *, is_complete: bool) -> None:
        """Rechecks the pieces that mismatched before this round of replication, and asks for the repair of wrong files.

        `began` is the monotonic time at which the round began. No other round may run meanwhile.

        During a move, a round may never produce a complete copy until the tasks stop. If the round is not complete, no
        piece is judged, and rsync compares the files that the scan has skipped."""
        self._awaits_rsync = False
        if not self._suspects:
            return
        async with self._lock, self._connected() as stub:
            judged = {piece: each for piece, each in self._suspects.items() if each.read_at < began}
            left = await self._recheck_suspects(stub, judged) if is_complete else {}
            wrong = {piece.path for piece, each in left.items() if not each.is_busy}
            skipped = self._skipped.intersection(piece.path for piece in judged) - self._wrong
            suspects = {piece: each for piece, each in left.items() if piece.path in wrong or piece.path not in skipped}
            suspects |= {piece: each for piece, each in self._suspects.items() if piece not in judged}
            new, known = sorted(wrong - self._wrong), wrong | self._wrong.intersection(each.path for each in suspects)
            record = self._log_and_add_differences_to_record(new, len(known)) if is_complete else self.record
            request = UpdateComparisonRequest(set_aside=new, send_again=sorted(wrong | skipped))
            if request.send_again or record != self.record:
                await self._send_record_and_repair_request(stub, record, request)
            self._suspects, self._wrong, self._awaits_rsync = suspects, known, bool(request.send_again)
        if unrepaired := wrong.difference(new):
            raise InternalError(
                f"the file {_printable_path(min(unrepaired))!r} still differs on {self.target.name} after it was sent again; "
                "check the disks of both nodes"
            )

    async def _recheck_suspects(
        self, stub: NodeCopiesAsyncStub, suspects: dict[Piece, MismatchedPiece]
    ) -> dict[Piece, MismatchedPiece]:
        """Compares the mismatched pieces with the copy again. Returns those that are wrong, or that changed too often
        to tell."""
        copy = dict(zip(suspects, await self._fetch_checksums(stub, list(suspects)), strict=True))
        unmatched = [piece for piece, each in suspects.items() if copy[piece] != each.reading.checksum]
        left = {}
        # As rsync reads: if only the page cache still has the right bytes, the copy has them too, and must keep them.
        for piece, reading in zip(unmatched, await self._read_local_checksums(unmatched, cached=True), strict=True):
            verdict = judge_piece(copy[piece], suspects[piece].reading, reading, self._frozen.get(piece))
            if verdict is not ComparisonVerdict.RIGHT:
                left[piece] = MismatchedPiece(
                    reading, self.clock.monotonic(), is_busy=verdict is ComparisonVerdict.BUSY
                )
        return left

    def _log_and_add_differences_to_record(self, new: Sequence[bytes], differing: int) -> ComparisonRecord:
        """Returns a copy of `record` that includes the newly found wrong files `new`, and logs a warning if there are any.

        `differing` is the total number of files that are wrong now."""
        record = deepcopy(self.record)
        result = record.result
        result.differing = differing
        if new:
            if seconds_of(result.found_at) < seconds_of(result.began_at):
                result.found = result.not_set_aside = 0
            result.found, result.example = result.found + len(new), _printable_path(new[0])
            result.found_at.CopyFrom(timestamp(self.clock.wall()))
            log.warning(
                "the copy of the volume %s on %s differs in %d files, such as %r; they will be sent again",
                *(self.volume, self.target.name, len(new), result.example),
            )
        return record

    # ----------------------------------------------------------------------------------------------------------- parts

    @asynccontextmanager
    async def _connected(self) -> AsyncIterator[NodeCopiesAsyncStub]:
        try:
            async with self.target.connect() as channel:
                yield NodeCopiesStub(channel)
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, self.target.name) from error

    async def _read_local_checksums(self, pieces: Sequence[Piece], *, cached: bool = False) -> list[PieceChecksum]:
        return await in_own_thread(lambda: read_checksums(self.source, pieces, cached=cached), READ_TIMEOUT)

    async def _fetch_checksums(self, stub: NodeCopiesAsyncStub, pieces: Sequence[Piece]) -> Sequence[bytes]:
        """Fetches the checksums of these pieces from the node that has the copy."""
        request = ChecksumRequest(volume=self.volume, generation=self.generation)
        request.pieces.extend(FilePiece(path=path, offset=offset) for path, offset in pieces)
        checksums: Sequence[bytes] = (await stub.Checksum(request, timeout=2 * READ_TIMEOUT)).checksums
        if len(checksums) != len(pieces):
            raise InternalError(
                f"{self.target.name} sent {len(checksums)} checksums instead of {len(pieces)}, which is a bug"
            )
        return checksums

    async def _send_record_and_repair_request(
        self, stub: NodeCopiesAsyncStub, record: ComparisonRecord, request: UpdateComparisonRequest
    ) -> None:
        """Sends `record` to the node with the copy, which stores it and prepares the repairs in `request`."""
        request.volume, request.generation = self.volume, self.generation
        request.record.CopyFrom(record)
        self.record = await stub.UpdateComparison(request, timeout=2 * READ_TIMEOUT)
        self._saved_at = self.clock.monotonic()


def _position_of(record: ComparisonRecord) -> Piece | None:
    return Piece(record.position.path, record.position.offset) if record.HasField("position") else None


def _printable_path(path: bytes) -> str:
    return path.decode(errors="replace")
