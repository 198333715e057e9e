"""Decides which archived logs a node deletes. Pure.

A log is deleted when it reaches the age limit. If the others are too large or too many, the service with the largest share
loses its oldest log, so a noisy service does not displace a quiet one.

A log is *protected* if no later task of its slot was healthy for as long. Protected logs are deleted last, the shortest run
first. So a crash loop cannot push out the log of the last healthy task.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

from swarm.basics.clock import seconds_of
from swarm.v1.node_pb2 import ArchivedLog

LONG_RUN = 3600.0  # seconds; all tasks that were healthy for longer count the same


@dataclass(frozen=True)
class Retention:
    """The limits of a node's archive."""

    age: float = 7 * 86400.0  # seconds since the task exited
    size: int = 512 << 20  # bytes on disk
    count: int = 1000  # logs; a reader opens all logs of a service at once

    def surplus(self, logs: Iterable[ArchivedLog], now: float) -> list[ArchivedLog]:
        """The logs to delete. `now` is the wall-clock time."""
        by_age = sorted(logs, key=lambda log: (seconds_of(log.exited_at), log.task_id))
        deleted = [log for log in by_age if now - seconds_of(log.exited_at) >= self.age]
        recent = by_age[len(deleted) :]
        size, count = sum(log.size_bytes for log in recent), len(recent)
        protected, others = _by_protection(recent)
        for log in chain(self._largest_share_first(others), sorted(protected, key=_healthy_for)):
            if size <= self.size and count <= self.count:
                break
            deleted.append(log)
            size, count = size - log.size_bytes, count - 1
        return deleted

    def _largest_share_first(self, by_age: Iterable[ArchivedLog]) -> Iterator[ArchivedLog]:
        services: dict[str, deque[ArchivedLog]] = defaultdict(deque)
        sizes: Counter[str] = Counter()
        for log in by_age:
            services[log.service_id].append(log)
            sizes[log.service_id] += log.size_bytes
        while services:
            largest = max(services, key=lambda id_: max(sizes[id_] / self.size, len(services[id_]) / self.count))
            log = services[largest].popleft()
            sizes[largest] -= log.size_bytes
            if not services[largest]:
                del services[largest]
            yield log


def _healthy_for(log: ArchivedLog) -> float:
    return min(log.healthy_seconds, LONG_RUN)


def _by_protection(by_age: Sequence[ArchivedLog]) -> tuple[deque[ArchivedLog], deque[ArchivedLog]]:
    """The protected logs and the others, both oldest first."""
    protected: deque[ArchivedLog] = deque()
    others: deque[ArchivedLog] = deque()
    longest: dict[str, float] = {}  # among the later tasks of each slot
    for log in reversed(by_age):
        if _healthy_for(log) > longest.get(log.task_name, 0.0):
            longest[log.task_name] = _healthy_for(log)
            protected.appendleft(log)
        else:
            others.appendleft(log)
    return protected, others
