"""Compares the old files of a volume, which a move or failover left on this node, with the files that replaced them.

The volume's version history shows that the new files have all writes of the old ones, but not that their bytes are
intact. So each file that has the same mtime in both must also have the same bytes. Only then are the old files reported
as redundant, or removed.
"""

import logging
import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from swarm.host.threads import in_own_thread

from agent.volumes.replication.comparison.pieces import READ_TIMEOUT, Piece, PieceIterator, read_checksums

log = logging.getLogger(__name__)


@dataclass(eq=False)
class OldFilesComparison:
    """One comparison of a volume's `old` contents, which a move or failover left behind, with the `successor` that
    replaced them.

    `if_same` is called at the end, unless some file has the same mtime in both directories but different bytes."""

    volume: str
    old: Path
    successor: Path
    if_same: Callable[[], Awaitable[None]]

    def __post_init__(self) -> None:
        self.is_urgent = False
        self._position: Piece | None = Piece()

    def has_work(self) -> bool:
        return self._position is not None

    async def steps(self) -> AsyncGenerator[None]:
        """Compares the files, and yields after each batch of pieces so that the caller can pause. Raises SwarmError and
        OSError."""
        walk = PieceIterator(self.old, self._position or Piece())
        while batch := await in_own_thread(walk.next_batch, READ_TIMEOUT):
            differing = await in_own_thread(lambda: self._first_mismatch_with_same_mtime(batch), READ_TIMEOUT)
            if differing is not None:
                path = os.fsdecode(differing.path)
                log.warning(
                    "the old files in %s are kept, because %r has the same mtime but other contents in the volume %s; "
                    "one of the two may be damaged, so compare them before you remove the old files",
                    self.old,
                    path,
                    self.volume,
                )
                break
            self._position = batch[-1]
            yield
        else:
            await self.if_same()
        self._position = None

    def _first_mismatch_with_same_mtime(self, batch: list[Piece]) -> Piece | None:
        readings = zip(batch, read_checksums(self.old, batch), read_checksums(self.successor, batch), strict=True)
        return next(
            (piece for piece, old, new in readings if old.modified == new.modified and old.checksum != new.checksum),
            None,
        )
