"""Task statuses on their way to a manager. Pure: no I/O.

The outbox keeps the newest status of each task, and sends it again until the manager acknowledges it. Only a few
batches may be unacknowledged. So a busy leader gets fewer and larger batches. Statuses that are not urgent, for example
"preparing", are held back for a moment because a newer one may replace them.

In a large swarm the outbox has only one batch in flight, and tasks that start together are reported together.
"""

from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

MAX_BATCH = 500  # statuses in one message; keeps it well below 4 MiB
MAX_IN_FLIGHT = 3  # batches that may be unacknowledged
BATCH_DELAY = 1.0  # seconds that a status may be held back if it is not urgent
LARGE_SWARM_DELAY = 1.0  # further seconds in a large swarm


class Outbox:
    def __init__(self) -> None:
        self._waiting: dict[str, types.TaskStatus] = {}
        self._due: dict[str, float] = {}
        self._in_flight: dict[int, dict[str, types.TaskStatus]] = {}  # by sequence number of the batch, in order
        self._deferrable: set[str] = set()  # tasks whose waiting status is not urgent
        self._sequence = 0
        self.large_swarm = False

    def __len__(self) -> int:
        """Number of tasks whose status is not acknowledged yet."""
        return len(self._waiting.keys() | {task_id for batch in self._in_flight.values() for task_id in batch})

    def __contains__(self, task_id: str) -> bool:
        return task_id in self._waiting or any(task_id in batch for batch in self._in_flight.values())

    def put(self, task_id: str, status: types.TaskStatus, now: float, *, urgent: bool) -> None:
        """Replaces the waiting status of the task."""
        self._waiting[task_id] = status
        (self._deferrable.discard if urgent else self._deferrable.add)(task_id)
        self._due[task_id] = min(self._due.get(task_id, now + BATCH_DELAY), now if urgent else now + BATCH_DELAY)

    def drop(self, task_id: str) -> None:
        """Forgets the task because the managers no longer know it."""
        self._waiting.pop(task_id, None)
        self._due.pop(task_id, None)
        self._deferrable.discard(task_id)

    def due_at(self) -> float | None:
        """When `take` will have something to send. None if nothing waits, or if too many batches are unacknowledged."""
        if len(self._in_flight) >= (1 if self.large_swarm else MAX_IN_FLIGHT) or not self._due:
            return None
        return min(self._due.values()) + (LARGE_SWARM_DELAY if self.large_swarm and self._deferrable else 0.0)

    def take(self, now: float) -> dispatcher.StatusBatch | None:
        """The next batch, if one is due. It also takes the statuses that are not due yet."""
        due = self.due_at()
        if due is None or due > now:
            return None
        self._sequence += 1
        batch = dispatcher.StatusBatch(sequence=self._sequence)
        flight = self._in_flight[self._sequence] = {}
        for task_id in sorted(self._waiting, key=lambda each: self._due[each])[:MAX_BATCH]:
            status = self._waiting[task_id]
            self.drop(task_id)
            flight[task_id] = status
            batch.updates.append(dispatcher.TaskStatusUpdate(task_id=task_id, status=status))
        return batch

    def acknowledged(self, sequence: int) -> None:
        """Forgets a batch that the manager has acknowledged, and all earlier ones."""
        for settled in [number for number in self._in_flight if number <= sequence]:
            del self._in_flight[settled]

    def session_lost(self, now: float) -> None:
        """Queues the unacknowledged statuses again for the next session, unless a newer one waits."""
        newest = {task_id: status for batch in self._in_flight.values() for task_id, status in batch.items()}
        for task_id, status in newest.items():
            if task_id not in self._waiting:
                self._waiting[task_id] = status
                self._due[task_id] = now
        self._in_flight.clear()
