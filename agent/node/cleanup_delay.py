"""Delays the limits of garbage on an upgraded host, so that the upgrade deletes no image and no log at once.

The first start of `swarmd` stores how long they wait: `CLEANUP_DELAY` on a host that has state already, and no time on a new
one. Only the time that `swarmd` runs counts. So neither a wrong clock nor a year without power ends the delay early.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.host import durable
from swarm.host.paths import exists
from swarm.rules.feature_levels import CLEANUP_DELAY

from agent.node import record

FILE_NAME = "cleanup-delay"  # the seconds that are left
STORE_PERIOD = 3600.0  # seconds; a restart of `swarmd` prolongs the delay by at most this


def note_first_start(state: Path) -> None:
    """Decides at the first start whether the cleanup must wait, as it does on an upgraded host.

    Call this before anything else writes to the state directory."""
    with suppress(OSError):  # the disk is full; the host then counts as upgraded
        if not exists(state / FILE_NAME):
            is_upgraded = any(exists(state / name) for name in (record.FILE_NAME, "images"))
            _store(state, CLEANUP_DELAY if is_upgraded else 0)


class CleanupDelay:
    """The part of the delay that is left. If the file is missing or damaged, that is all of it."""

    def __init__(self, state: Path, clock: Clock) -> None:
        self._state, self._clock = state, clock
        self._stored = CLEANUP_DELAY
        with suppress(OSError, ValueError):
            self._stored = int((state / FILE_NAME).read_text())
        self._ends_at = clock.monotonic() + self._stored

    @property
    def left(self) -> float:
        """The seconds until the cleanup may begin."""
        return max(0.0, self._ends_at - self._clock.monotonic())

    async def store(self) -> None:
        """Stores the remaining delay, so that a restart continues it. Call this regularly. Raises OSError."""
        left = self.left
        if self._stored - left >= STORE_PERIOD or left == 0 < self._stored:
            await asyncio.to_thread(_store, self._state, left)
            self._stored = left


def _store(state: Path, left: float) -> None:
    durable.write_atomically(state / FILE_NAME, f"{left:.0f}\n".encode(), 0o644)
