"""Chooses the order in which a command waits for several services.

A command shows one service at a time. But an old task may take minutes to finish its work. So a service that begins to wait
for one goes to the end of the queue, and the others show their progress meanwhile.
"""

from collections import deque
from collections.abc import Iterable, Iterator

from swarm.v1 import control_pb2 as control


class Turns[T]:
    """Yields each service, and yields it again if `postpone` has ended its turn."""

    def __init__(self, services: Iterable[T]) -> None:
        self._queue = deque(services)  # the first has its turn
        self._awaited: set[str] = set()  # the ids of the stopping tasks that have ended a turn

    def __iter__(self) -> Iterator[T]:
        while self._queue:
            yield self._queue[0]
            self._queue.popleft()

    def postpone(self, progress: control.ServiceProgress) -> bool:
        """Queues the current service again if it has begun to wait for a stopping task, and others are left.

        Returns whether its turn is over."""
        task_id = progress.stopping_task_id
        if not task_id or task_id in self._awaited or len(self._queue) == 1:
            return False
        self._awaited.add(task_id)
        self._queue.append(self._queue[0])
        return True
