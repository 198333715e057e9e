"""Queues the Raft responses to another member. They are sent on the gRPC stream that this other member opened.

The *tick thread*, which runs the Raft protocol, adds them, and the event loop sends them.
"""

import asyncio
import collections
import contextlib

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.raft.framing import BUNDLE_MESSAGES


class ResponseQueue:
    """The queue of responses to one member, on the stream that it opened."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._outgoing: collections.deque[pb.RaftMessage] = collections.deque()
        self._scheduled = False
        self.changed = asyncio.Event()
        self.replaced = False

    def send(self, message: pb.RaftMessage) -> bool:
        """Queues a message. Called on the tick thread."""
        self._outgoing.append(message)
        if not self._scheduled:
            self._scheduled = True
            with contextlib.suppress(RuntimeError):  # the event loop is closed, and so is the stream
                self._loop.call_soon_threadsafe(self.changed.set)
        return True

    def take_messages(self) -> list[pb.RaftMessage]:
        """Returns the next messages to send. Called on the event loop."""
        self.changed.clear()
        self._scheduled = False
        taken: list[pb.RaftMessage] = []
        while self._outgoing and len(taken) < BUNDLE_MESSAGES:
            taken.append(self._outgoing.popleft())
        if self._outgoing:
            self.changed.set()
        return taken
