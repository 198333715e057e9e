"""Notices that this member's log has stopped advancing, because its disk hangs or is full.

The *tick thread*, which runs the protocol, then cannot learn that the log is behind, or that another member leads. So the
event loop checks the tick thread's progress periodically. If that check is late, the tick thread knows that the loop hangs.
"""

import asyncio
import time
from collections.abc import Callable

from swarm.concurrency.timers import aligned

from orchestrator.core.raft.keepalives import MAX_KEEPALIVE_SECONDS

INTERVAL = 1.0  # seconds
CHECKS = round(MAX_KEEPALIVE_SECONDS / INTERVAL)  # they are counted, so a pause of the whole process is no stall
MAX_LOOP_STALL = 10.0  # seconds; if the event loop is blocked for longer, the tick thread pauses


class StallWatch:
    """Notices that this member's log has stopped advancing.

    `changed` is called on the event loop when `is_stalled` has changed."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self._changed = changed
        self._missed = 0
        self._timer: asyncio.TimerHandle | None = None
        self._checked_at = time.monotonic()
        self.is_stalled = False

    def record_progress(self) -> None:
        """Records that the tick thread has completed a tick and is not held up by a full disk. Called by that thread."""
        self._missed = 0

    def is_loop_hung(self) -> bool:
        """Whether the event loop's periodic check is over MAX_LOOP_STALL seconds late. Called by the tick thread."""
        return time.monotonic() - self._checked_at > INTERVAL + MAX_LOOP_STALL

    def start(self) -> None:
        self._checked_at = time.monotonic()
        self._timer = asyncio.get_running_loop().call_later(aligned(INTERVAL), self._check_for_stall_and_reschedule)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _check_for_stall_and_reschedule(self) -> None:
        self.start()
        self._missed += 1
        if self.is_stalled != (self._missed > CHECKS):
            self.is_stalled = not self.is_stalled
            self._changed()
