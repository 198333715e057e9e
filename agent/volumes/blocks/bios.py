"""Derives from trace events which sectors of a device-mapper (LVM, LUKS) or md (software RAID) device are written. Pure.

These devices have no request queue, so the kernel emits no request events for them. They pass each write, a bio, on to other
devices. Two events report a bio:

* `block_bio_queue` lists all sectors of the bio before its data is written. The write is *running* until it completes.
* `block_bio_complete` comes when all data has arrived. If the device has split the bio, the event has only the last part.
  So the two events are matched by their end. md has further events for the other parts, and the device mapper has none.

This holds for every target of the device mapper, because a target sees only clones of the bio.
"""

from bisect import insort

from agent.volumes.blocks.ranges import Ranges

MAX_RUNNING = 200_000  # writes; more would take too much memory


class RunningWriteTracker:
    """Tracks the block I/O writes (bios) that a device has queued but not completed yet.

    `reports_parts` is true if the device reports a completion for each part of a split bio."""

    def __init__(self, *, reports_parts: bool) -> None:
        self._reports_parts = reports_parts
        self._starts: dict[int, list[int]] = {}  # the end of running writes → their starts, sorted
        self._queued = self._completed = 0  # sectors

    @property
    def written_sector_count(self) -> int:
        """How many written sectors the trace has shown. The caller compares this with the device's own counter.

        Linux 6.1 counts a write at its start, and 6.12 at its end."""
        return max(self._queued, self._completed)

    def running_writes(self) -> Ranges:
        """The ranges of the writes that have not completed, unsorted."""
        return [(starts[0], end) for end, starts in self._starts.items()]

    def record_events(self, queued: Ranges, completed: Ranges) -> Ranges:
        """Records the queued and completed writes of one read of the trace.

        Returns the sectors that these writes may have changed, unsorted. Raises OSError if more than MAX_RUNNING writes are
        still running."""
        written = list(queued)
        for start, end in queued:
            insort(self._starts.setdefault(end, []), start)
            self._queued += end - start
        for start, end in completed:
            whole = self._remove_running_write(end)
            if self._reports_parts:
                written.append((start, end))
            elif whole is None:  # it is older than the trace, and may have begun anywhere
                written.append((0, end))
            self._completed += end - (start if self._reports_parts or whole is None else whole)
        if len(self._starts) > MAX_RUNNING:
            raise OSError(f"more than {MAX_RUNNING:,} writes to the disk are pending, which is too many to track")
        return written

    def _remove_running_write(self, end: int) -> int | None:
        """Marks the running write that ends at the sector `end` as completed. Returns its start, or None if it is
        unknown.

        If several writes end there, the event does not say which has completed. The shortest is removed, so that the
        longest stays listed until all have completed."""
        starts = self._starts.pop(end, [])
        if len(starts) > 1:
            self._starts[end] = starts
        return starts.pop() if starts else None
