"""Compares the contents that a move or failover left on this node with their successor.

Versions say that the successor has all their writes, but not that its bytes are right. So the old contents count as replaced
only after each file whose mtime the successor has kept was found there unchanged.
"""

import logging
import os
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from swarm.host.threads import in_own_thread

from agent.volumes.replication.comparison.pieces import READ_TIMEOUT, Piece, Walk, read

log = logging.getLogger(__name__)


@dataclass(eq=False)
class Leftover:
    """Old contents of a volume that are compared with their successor.

    `if_same` is called if the `successor` has all that is needed of the `old` contents."""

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
        """Yields after each batch. Raises SwarmError and OSError."""
        walk = Walk(self.old, self._position or Piece())
        while batch := await in_own_thread(walk.take, READ_TIMEOUT):
            differing = await in_own_thread(lambda: self._differing(batch), READ_TIMEOUT)
            if differing is not None:
                path = os.fsdecode(differing.path)
                log.warning("%s is kept, because the volume %s has another %r", self.old, self.volume, path)
                break
            self._position = batch[-1]
            yield
        else:
            await self.if_same()
        self._position = None

    def _differing(self, batch: list[Piece]) -> Piece | None:
        readings = zip(batch, read(self.old, batch), read(self.successor, batch), strict=True)
        return next(
            (piece for piece, old, new in readings if old.modified == new.modified and old.checksum != new.checksum),
            None,
        )
