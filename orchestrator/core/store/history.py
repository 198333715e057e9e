"""Keeps the newest events of the swarm, for `swarmctl events`.

Every manager derives the same events from the log entries it applies, so a new leader continues the history without gaps, and
the log needs no second copy. Raft snapshots contain the events.

Each action of each type of object has its own limit. So a service that restarts all the time does not displace the rare
events, for example who used `exec`.
"""

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import Event

MAX_EVENTS = 2000  # of each action of each type of object
type _Kept = tuple[int, int, bytes]  # the index of the entry, the position among all events, the serialised event


class EventHistory:
    """The newest events of the swarm.

    All methods are safe on any thread. Events are kept serialised, which takes a fraction of a message's memory."""

    def __init__(self) -> None:
        self._kept: dict[tuple[str, str], deque[_Kept]] = {}
        self._added = 0
        self._newest = 0
        self._readers: set[_EventWaiter] = set()
        self._lock = threading.Lock()

    def add(self, index: int, at: Timestamp, events: Sequence[Event]) -> None:
        """Adds the events that the Raft log entry `index` caused at the time `at`, and wakes the readers."""
        if not events:
            return
        for event in events:
            event.index = index
            event.at.CopyFrom(at)
        self._store_events(
            (event, event.SerializeToString(deterministic=True)) for event in events
        )  # the same on every member
        for reader in tuple(self._readers):
            reader.wake()

    def replace(self, events: Iterable[bytes]) -> None:
        """Replaces the whole history by that of a Raft snapshot."""
        with self._lock:
            self._kept.clear()
        self._store_events((Event.FromString(data), data) for data in events)

    def _store_events(self, events: Iterable[tuple[Event, bytes]]) -> None:
        with self._lock:
            for event, data in events:
                self._added += 1
                self._newest = event.index
                action = event.action.partition(":")[0]  # the rest may be anything, as in `exec_start: ls`
                kept = self._kept.setdefault((event.type, action), deque(maxlen=MAX_EVENTS))
                kept.append((event.index, self._added, data))

    @property
    def newest_index(self) -> int:
        """The index of the log entry that caused the newest event."""
        return self._newest

    def serialized_after(self, index: int) -> list[bytes]:
        """The serialised events of the log entries after `index`, the oldest first."""
        found: list[_Kept] = []
        with self._lock:
            for kept in self._kept.values():
                for each in reversed(kept):
                    if each[0] <= index:
                        break
                    found.append(each)
        return [data for _, _, data in sorted(found)]

    def events_since(self, kind: str, action: str, *, since: float) -> list[Event]:
        """The events with this object type and action from the wall-clock time `since` on, the newest first."""
        found = []
        with self._lock:
            kept = tuple(self._kept.get((kind, action), ()))
        for _, _, data in reversed(kept):
            event = Event.FromString(data)
            if seconds_of(event.at) < since:
                break
            found.append(event)
        return found

    def name_of_removed(self, kind: str, object_id: str) -> str:
        """The name of an object that was removed. Empty if the history does not reach back so far."""
        with self._lock:
            removals = [Event.FromString(data) for _, _, data in self._kept.get((kind, "remove"), ())]
        return next((event.attributes["name"] for event in reversed(removals) if event.id == object_id), "")

    @contextlib.contextmanager
    def watch_for_events(self) -> Iterator[asyncio.Event]:
        """An `asyncio.Event` of the running loop that is set whenever events were added."""
        reader = _EventWaiter(asyncio.get_running_loop())
        self._readers.add(reader)
        try:
            yield reader.updates
        finally:
            self._readers.discard(reader)


class _EventWaiter:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.updates = asyncio.Event()
        self._loop = loop

    def wake(self) -> None:
        if not self.updates.is_set():
            with contextlib.suppress(RuntimeError):  # raised if the reader's loop is closed
                self._loop.call_soon_threadsafe(self.updates.set)
