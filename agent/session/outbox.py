"""Task statuses on their way to a manager. Pure: no I/O.

The outbox keeps the newest status of each task, and sends it again until the manager acknowledges it. Only a few
batches may be unacknowledged. So a busy leader gets fewer and larger batches. Statuses that nobody waits for, for
example "preparing", are held back for a moment because a newer one may replace them.

In a large swarm the outbox is `sparing`: it has one batch on its way, and tasks that start together are reported together.
"""

from __future__ import annotations

from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

MAX_BATCH = 500  # statuses in one message; keeps it well below 4 MiB
MAX_FLIGHTS = 3  # batches that may be unacknowledged
BATCH_DELAY = 1.0  # seconds that a status may be held back if it is not urgent
GATHER = 1.0  # further seconds, if the outbox is sparing


class Outbox:
    def __init__(self) -> None:
        self._waiting: dict[str, types.TaskStatus] = {}
        self._due: dict[str, float] = {}
        self._under_way: dict[int, dict[str, types.TaskStatus]] = {}  # by sequence number of the batch, in order
        self._passing: set[str] = set()  # tasks whose waiting status is not urgent
        self._sequence = 0
        self.sparing = False

    def __len__(self) -> int:
        """Number of tasks whose status is not acknowledged yet."""
        return len(self._waiting.keys() | {task_id for batch in self._under_way.values() for task_id in batch})

    def put(self, task_id: str, status: types.TaskStatus, now: float, *, urgent: bool) -> None:
        """Replaces the waiting status of the task."""
        self._waiting[task_id] = status
        (self._passing.discard if urgent else self._passing.add)(task_id)
        self._due[task_id] = min(self._due.get(task_id, now + BATCH_DELAY), now if urgent else now + BATCH_DELAY)

    def drop(self, task_id: str) -> None:
        """Forgets the task because the managers no longer know it."""
        self._waiting.pop(task_id, None)
        self._due.pop(task_id, None)
        self._passing.discard(task_id)

    def due_at(self) -> float | None:
        """When `take` will have something to send. None if nothing waits, or if too many batches are unacknowledged."""
        if len(self._under_way) >= (1 if self.sparing else MAX_FLIGHTS) or not self._due:
            return None
        return min(self._due.values()) + (GATHER if self.sparing and self._passing else 0.0)

    def take(self, now: float) -> dispatcher.StatusBatch | None:
        """The next batch, if one is due. It also takes the statuses that are not due yet."""
        due = self.due_at()
        if due is None or due > now:
            return None
        self._sequence += 1
        batch = dispatcher.StatusBatch(sequence=self._sequence)
        flight = self._under_way[self._sequence] = {}
        for task_id in sorted(self._waiting, key=lambda each: self._due[each])[:MAX_BATCH]:
            status = self._waiting[task_id]
            self.drop(task_id)
            flight[task_id] = status
            batch.updates.append(dispatcher.TaskStatusUpdate(task_id=task_id, status=status))
        return batch

    def acknowledged(self, sequence: int) -> None:
        """The manager has acknowledged this batch and all earlier ones."""
        for settled in [number for number in self._under_way if number <= sequence]:
            del self._under_way[settled]

    def session_lost(self, now: float) -> None:
        """Unacknowledged statuses will be sent again in the next session, unless a newer one waits."""
        newest = {task_id: status for batch in self._under_way.values() for task_id, status in batch.items()}
        for task_id, status in newest.items():
            if task_id not in self._waiting:
                self._waiting[task_id] = status
                self._due[task_id] = now
        self._under_way.clear()
