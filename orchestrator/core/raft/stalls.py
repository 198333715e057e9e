"""Notices that this member's log has stopped advancing, because its disk hangs or is full.

The tick thread then cannot learn that it is behind, or that another member leads. So the event loop watches it.
"""

import asyncio
from collections.abc import Callable

from orchestrator.core.raft.presence import LONGEST

INTERVAL = 1.0  # seconds
CHECKS = round(LONGEST / INTERVAL)  # they are counted, so a pause of the whole process is no stall


class StallWatch:
    """Notices that this member's log has stopped advancing.

    `changed` is called on the event loop when `is_stalled` has changed."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self._changed = changed
        self._missed = 0
        self._timer: asyncio.TimerHandle | None = None
        self.is_stalled = False

    def advanced(self) -> None:
        """Records that the log has advanced. Called by the tick thread."""
        self._missed = 0

    def start(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(INTERVAL, self._check)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _check(self) -> None:
        self.start()
        self._missed += 1
        if self.is_stalled != (self._missed > CHECKS):
            self.is_stalled = not self.is_stalled
            self._changed()
