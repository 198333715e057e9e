"""A watch notifies a reader of what changed in the store since its last snapshot.

The Raft thread applies entries and adds their changes to each watch. The reader takes them on its own event loop. Several
changes of one object are merged into one, so a slow reader gets fewer and larger batches. If more than `limit` objects are
pending, the reader gets a resync instead: `changes` is None, and the reader has to look at the whole snapshot.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import Unavailable

from orchestrator.core.store.kinds import Key, Kind
from orchestrator.core.store.snapshot import ObjectChange, Snapshot

DEFAULT_WATCH_LIMIT = 50_000  # objects


@dataclass(frozen=True)
class Events:
    """A snapshot, and the changes that led to it since the watch last reported.

    If `changes` is None, the changes are not known, and the reader must read the whole snapshot again.
    """

    snapshot: Snapshot
    changes: tuple[ObjectChange, ...] | None


class Watch:
    """An endless asynchronous iterator of `Events`, for one reader. `close` it, or use it as a context manager."""

    def __init__(
        self,
        snapshot: Snapshot,
        loop: asyncio.AbstractEventLoop,
        limit: int,
        unsubscribe: Callable[[Watch], None],
        only: Collection[Kind[Any]] = (),
    ) -> None:
        self._only = only
        self._loop = loop
        self._limit = limit
        self._unsubscribe = unsubscribe
        self._lock = threading.Lock()
        self._snapshot = snapshot
        self._pending: dict[Key, ObjectChange] = {}
        self._resync = False
        self._wake_scheduled = False
        self._wake = asyncio.Event()
        self._closed = False

    def publish(self, snapshot: Snapshot, changes: Sequence[ObjectChange] | None) -> None:
        """Queues the changes for the reader, and wakes it. The store may call this on any thread.

        `changes` is None if the store's whole state was replaced."""
        with self._lock:
            self._snapshot = snapshot
            if changes is None:
                self._resync = True
            else:
                self._merge([change for change in changes if change.kind in self._only] if self._only else changes)
            if self._resync or len(self._pending) > self._limit:
                self._resync = True
                self._pending.clear()
            if self._wake_scheduled or not (self._resync or self._pending):
                return
            self._wake_scheduled = True
        try:
            self._loop.call_soon_threadsafe(self._wake.set)
        except RuntimeError:  # the reader's loop is closed
            self.close()

    def _merge(self, changes: Sequence[ObjectChange]) -> None:
        if self._resync:
            return
        pending = self._pending
        for change in changes:
            key = change.kind, change.id
            earlier = pending.get(key)
            if earlier is None:
                pending[key] = change
            elif earlier.old is None and change.new is None:
                del pending[key]  # created and removed again
            else:
                pending[key] = ObjectChange(change.kind, change.id, earlier.old, change.new)

    def take(self) -> Events | None:
        """Returns the pending events without waiting, or None if there are none."""
        with self._lock:
            self._wake_scheduled = False
            self._wake.clear()
            if self._resync:
                self._resync = False
                return Events(self._snapshot, None)
            if not self._pending:
                return None
            changes = tuple(self._pending.values())
            self._pending = {}
            return Events(self._snapshot, changes)

    async def wait(self) -> None:
        """Waits until there may be events to `take`. Cancelling it loses nothing."""
        await self._wake.wait()

    async def next(self) -> Events:
        """Waits for the next events. Cancelling it loses nothing. Raises Unavailable if the watch is closed."""
        while True:
            events = self.take()
            if events is not None:
                return events
            if self._closed:
                raise Unavailable("the manager has stopped watching for changes; try again")
            await self._wake.wait()

    async def next_within(self, seconds: float | None) -> Events | None:
        """Like `next`, but returns None if nothing changes in that time."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                return await self.next()
        return None

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Events:
        if self._closed:
            raise StopAsyncIteration
        return await self.next()

    def close(self) -> None:
        """Closes the watch. A reader that waits in `next` gets Unavailable."""
        self._closed = True
        self._unsubscribe(self)
        with contextlib.suppress(RuntimeError):  # raised if the reader's loop is closed
            self._loop.call_soon_threadsafe(self._wake.set)

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()
