"""Collects and merges the messages for one agent.

The agent's *assignments* are the objects that its node needs, such as tasks and networks.
A *read* is a read-only request to the agent.

The size of an outbox is bounded:

* Only the newest acknowledgement, watermark, leases and settings are kept.
* A read that is cancelled before it was sent is dropped.
* Changes of the assignments are kept by key, so a key that changed twice is sent once.
* If more than `LIMIT_BYTES` of changes wait for a slow agent, they are dropped. The agent gets all its assignments
  instead, which are serialized when they can be sent.

`take_messages` returns the messages in a safe order. The message that starts the session comes first, the one that ends it
comes last, and a watermark follows the assignments that it refers to.

The `SendQueue` decides when an outbox may send. Only reads, and the start and the end of a session, bypass it: nothing can be
merged with them, and users or a manager that shuts down cannot wait.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.wire import Fragments

LIMIT_BYTES = 4 << 20

type SerializeAllAssignments = Callable[[], tuple[int, int, Sequence[bytes]]]  # → (epoch, index, fragments)


class Outbox:
    """Collects and merges the messages for one agent.

    `complete` serializes all of the agent's assignments from the current state. `enqueue(outbox, urgent)` puts the outbox
    into the `SendQueue`; the dispatcher calls `allow_sending` when its turn comes."""

    def __init__(
        self, start: dispatcher.SessionStart, complete: SerializeAllAssignments, enqueue: Callable[[Outbox, bool], None]
    ) -> None:
        self._enqueue = enqueue
        self._same_endpoints = True
        self._make_complete = complete
        self._start: dispatcher.SessionStart | None = start
        self._complete = True
        self._changes: Fragments = {}
        self._size = 0
        self._position = (0, 0)
        self._acknowledged = 0
        self._watermark = 0
        self._sent_watermark = 0
        self._leases: dispatcher.Leases | None = None
        self._settings: dispatcher.SessionSettings | None = None
        self._reads: dict[int, dispatcher.AgentRead] = {}  # by id
        self._end: dispatcher.SessionEnd | None = None
        self._ended = False
        self._released = asyncio.Event()
        self._released.set()

    def allow_sending(self) -> None:
        """Lets `next_messages` return the queued messages. The dispatcher calls this when it is the session's turn to send."""
        self._released.set()

    def resend_all_assignments(self) -> None:
        """Drops the queued changes, and sends the agent all its assignments instead."""
        self._complete = True
        self._changes, self._size = {}, 0
        self._enqueue(self, True)

    def queue_assignments(
        self, epoch: int, index: int, changes: Fragments, *, urgent: bool = True, same_endpoints: bool = False
    ) -> None:
        """Queues changes of the agent's assignments up to `index`. Call this in the order of the indexes."""
        if self._complete:
            return  # the full set of assignments will include these changes
        self._position = (epoch, index)
        self._same_endpoints &= same_endpoints
        self._changes.update(changes)
        self._size += sum(map(len, changes.values()))
        self._enqueue(self, urgent)
        if self._size > LIMIT_BYTES:
            self.resend_all_assignments()

    def queue_status_ack(self, sequence: int, *, urgent: bool = True) -> None:
        """Notifies the agent that its statuses up to `sequence` are committed."""
        self._acknowledged = max(self._acknowledged, sequence)
        self._enqueue(self, urgent)

    def queue_watermark(self, index: int, *, urgent: bool = True) -> None:
        """Queues the watermark: the index up to which all live nodes have applied the changes of endpoints.

        The agent only waits for the index of a change that it got. So nothing is queued if the last watermark that was sent
        has already reached the index of the agent's newest change.
        """
        if self._complete or self._sent_watermark < self._position[1]:
            self._watermark = max(self._watermark, index)
            self._enqueue(self, urgent)

    def queue_leases(self, leases: dispatcher.Leases) -> None:
        self._leases = leases
        self._enqueue(self, True)

    def queue_settings(self, settings: dispatcher.SessionSettings) -> None:
        if self._start is not None:
            self._start.settings.CopyFrom(settings)
        else:
            self._settings = settings
            self._enqueue(self, True)

    def queue_read(self, read: dispatcher.AgentRead) -> None:
        """Queues a read-only request for the agent. A cancellation removes the request if it has not been sent yet."""
        if read.cancel and read.id in self._reads:
            del self._reads[read.id]
        else:
            self._reads[read.id] = read
            self.allow_sending()

    def end_session(self, reason: dispatcher.SessionEndReason.ValueType, message: str) -> None:
        """Ends the session without sending the queued messages. If called several times, the agent gets the first reason."""
        if self._end is None:
            self._end = dispatcher.SessionEnd(reason=reason, message=message)
        self.allow_sending()

    def close(self) -> None:
        """Drops the callback `complete`, whose reference cycle would keep the session in memory after its stream has ended."""
        del self._make_complete

    async def next_messages(self) -> list[bytes]:
        """Waits until there are messages that may be sent. Returns an empty list after the end was sent."""
        while not self._ended:
            await self._released.wait()
            messages = list(self.take_messages())
            if messages:
                return messages
        return []

    def take_messages(self) -> Iterator[bytes]:
        """Removes and returns all messages, serialized."""
        self._released.clear()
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
        yield from self._take_assignments()
        if self._acknowledged:
            ack = dispatcher.StatusAck(sequence=self._acknowledged)
            self._acknowledged = 0
            yield dispatcher.ManagerMessage(status_ack=ack).SerializeToString()
        if self._watermark:
            watermark = dispatcher.Watermark(index=self._watermark)
            self._sent_watermark, self._watermark = self._watermark, 0
            yield dispatcher.ManagerMessage(watermark=watermark).SerializeToString()
        for id_ in list(self._reads):
            yield dispatcher.ManagerMessage(read=self._reads.pop(id_)).SerializeToString()

    def _take_assignments(self) -> Iterator[bytes]:
        if self._complete:
            epoch, index, fragments = self._make_complete()  # includes changes that arrive meanwhile
            self._complete, self._position, self._sent_watermark = False, (epoch, index), 0
            yield from wire.serialize_manager_messages(fragments, epoch=epoch, index=index, complete=True)
        elif self._changes:
            extras = dispatcher.Assignments(status_ack=self._acknowledged, same_endpoints=self._same_endpoints)
            (epoch, index), fragments = self._position, [*self._changes.values(), extras.SerializeToString()]
            self._changes, self._size, self._same_endpoints, self._acknowledged = {}, 0, True, 0
            yield from wire.serialize_manager_messages(fragments, epoch=epoch, index=index, complete=False)
