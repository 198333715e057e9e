"""The queue of messages for one agent.

Its size is bounded:

* Only the newest acknowledgement, watermark, leases and settings are kept.
* Changes of the mirror are kept by key, so a key that changed twice is sent once.
* If more than `LIMIT_BYTES` of changes wait for a slow agent, they are dropped. The agent gets its complete mirror
  instead, which is built when it can be sent.

`take` returns the messages in a safe order. The start comes first and the end last, and a watermark follows the
assignments that it refers to.

Each message with changes costs the agent a synced write and a check of all containers. When a service starts, each new
running task is a change for every node. These changes are sent with `may_wait`: the first one is sent at once, and
those of the next `PATIENCE` seconds are sent together. All other changes are sent at once, along with those that wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.dispatcher.assignments import wire
from orchestrator.dispatcher.assignments.wire import Fragments

LIMIT_BYTES = 4 << 20
PATIENCE = 0.2  # seconds between two messages of changes that may wait

CompleteMirror = Callable[[], tuple[int, int, Sequence[bytes]]]  # → (epoch, index, fragments)


class Outbox:
    """`complete` builds the agent's complete mirror from the current state. `terse`: the agent knows
    `Assignments.status_ack` and `same_endpoints`."""

    def __init__(self, start: dispatcher.SessionStart, complete: CompleteMirror, *, terse: bool = False) -> None:
        self._terse = terse
        self._deferred = False
        self._same_endpoints = True
        self._make_complete = complete
        self._start: dispatcher.SessionStart | None = start
        self._complete = True
        self._changes: Fragments = {}
        self._size = 0
        self._position = (0, 0)
        self._acknowledged = 0
        self._watermark = 0
        self._told = 0  # the last watermark that was sent
        self._leases: dispatcher.Leases | None = None
        self._settings: dispatcher.SessionSettings | None = None
        self._end: dispatcher.SessionEnd | None = None
        self._ended = False
        self._wake = asyncio.Event()
        self._wake.set()
        self._pause: asyncio.TimerHandle | None = None  # runs after each message of changes that may wait
        self._held = False  # all queued changes wait until the pause is over

    def defer(self) -> None:
        """Until `resume`, only an urgent change causes a message (see `turns`). That message carries all that waits."""
        self._deferred = True

    def resume(self) -> None:
        self._deferred = False
        self._wake.set()

    def _wake_in_turn(self) -> None:
        if not self._deferred or (self._changes and not self._same_endpoints):
            self._wake.set()

    def resynchronise(self) -> None:
        """Sends the complete mirror next."""
        self._complete = True
        self._changes, self._size = {}, 0
        self._wake.set()

    def add(
        self, epoch: int, index: int, changes: Fragments, *, may_wait: bool = False, same_endpoints: bool = False
    ) -> None:
        """Adds changes of the mirror up to `index`. Call this in the order of the indexes."""
        if self._complete:
            self._wake.set()
            return  # the complete mirror will include these changes
        if same_endpoints:
            self._held = False
            self._wake_in_turn()
        elif not may_wait:
            self._release()
        elif not self._changes or (self._deferred and self._same_endpoints):  # nothing else will cause a message
            self._send_or_hold()
        self._position = (epoch, index)
        self._same_endpoints &= same_endpoints
        self._changes.update(changes)
        self._size += sum(map(len, changes.values()))
        if self._size > LIMIT_BYTES:
            self.resynchronise()

    def _send_or_hold(self) -> None:
        if self._pause is not None:
            self._held = True
            return
        self._pause = asyncio.get_running_loop().call_later(PATIENCE, self._pause_over)
        self._release()

    def _pause_over(self) -> None:
        self._pause = None
        if self._held:
            self._send_or_hold()

    def _release(self) -> None:
        self._held = False
        self._wake.set()

    def acknowledge(self, sequence: int) -> None:
        """Tells the agent that its statuses up to `sequence` are committed."""
        self._acknowledged = max(self._acknowledged, sequence)
        self._wake_in_turn()

    def watermark(self, index: int) -> None:
        """The agent waits for the index of a change that it got. So after a watermark for all of them it needs no other."""
        if self._complete or self._told < self._position[1]:
            self._watermark = max(self._watermark, index)
            self._wake_in_turn()

    def leases(self, leases: dispatcher.Leases) -> None:
        self._leases = leases
        self._wake.set()

    def settings(self, settings: dispatcher.SessionSettings) -> None:
        if self._start is not None:
            self._start.settings.CopyFrom(settings)
        else:
            self._settings = settings
        self._wake.set()

    def end(self, reason: dispatcher.SessionEndReason.ValueType, message: str) -> None:
        """Ends the session. The end replaces all queued messages, and the first reason given is kept."""
        if self._end is None:
            self._end = dispatcher.SessionEnd(reason=reason, message=message)
        self._wake.set()

    def close(self) -> None:
        """Nobody takes messages any more. Drops `complete`, which would keep the session in a cycle, and so in memory."""
        del self._make_complete

    @property
    def ended(self) -> bool:
        return self._end is not None

    async def next(self, allowed: Callable[[], Awaitable[None]] | None = None) -> list[bytes]:
        """Waits until there are messages to send, and then for `allowed`. Returns an empty list after the end was sent."""
        while not self._ended:
            await self._wake.wait()
            if allowed is not None:
                await allowed()
            messages = list(self.take())
            if messages:
                return messages
        return []

    def take(self) -> Iterator[bytes]:
        """Removes and returns all messages that can be sent now, serialized."""
        self._wake.clear()
        if self._start is not None and self._end is None:
            yield dispatcher.ManagerMessage(start=self._start).SerializeToString()
            self._start = None
        if self._end is not None:
            self._ended = True
            yield dispatcher.ManagerMessage(end=self._end).SerializeToString()
            return
        if self._settings is not None:
            yield dispatcher.ManagerMessage(settings=self._settings).SerializeToString()
            self._settings = None
        if self._leases is not None:
            yield dispatcher.ManagerMessage(leases=self._leases).SerializeToString()
            self._leases = None
        yield from self._assignments()
        if self._acknowledged:
            ack = dispatcher.StatusAck(sequence=self._acknowledged)
            self._acknowledged = 0
            yield dispatcher.ManagerMessage(status_ack=ack).SerializeToString()
        if self._watermark:
            watermark = dispatcher.Watermark(index=self._watermark)
            self._told, self._watermark = self._watermark, 0
            yield dispatcher.ManagerMessage(watermark=watermark).SerializeToString()

    def _assignments(self) -> Iterator[bytes]:
        if self._complete:
            epoch, index, fragments = self._make_complete()  # includes changes that arrive meanwhile
            self._complete, self._position, self._told = False, (epoch, index), 0
            yield from wire.messages(fragments, epoch=epoch, index=index, complete=True)
        elif self._changes and (self._watermark or not self._held):
            self._held = False
            (epoch, index), fragments = self._position, list(self._changes.values())
            if self._terse:
                extras = dispatcher.Assignments(status_ack=self._acknowledged, same_endpoints=self._same_endpoints)
                fragments, self._acknowledged = [*fragments, extras.SerializeToString()], 0
            self._changes, self._size, self._same_endpoints = {}, 0, True
            yield from wire.messages(fragments, epoch=epoch, index=index, complete=False)
