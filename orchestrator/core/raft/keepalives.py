"""Keeps a member from looking dead while its disk is slow.

The protocol's thread syncs the journal itself, and a busy disk may block it for longer than an election timeout. Meanwhile
another thread sends keepalives: a leader to its followers, a follower to its leader. These
messages carry the term, but they acknowledge and commit nothing, and confirm no reads. The thread stops after
MAX_KEEPALIVE_SECONDS, because the others must replace a member whose disk hangs permanently.
"""

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from swarm.v1 import raft_pb2 as pb

MAX_KEEPALIVE_SECONDS = 10.0


@dataclass(frozen=True)
class _PendingSync:
    """A disk sync that is under way, with the keepalive message to send to `peers` until it ends."""

    peers: Sequence[str]
    message: pb.RaftMessage
    since: float


class KeepaliveSender:
    """Sends keepalives from its own thread while the protocol's thread waits for a disk sync."""

    def __init__(
        self, transmit: Callable[[str, pb.RaftMessage], bool], period: float, clock: Callable[[], float]
    ) -> None:
        self._transmit = transmit
        self._period = period
        self._clock = clock
        self._held: _PendingSync | None = None
        self._has_work = threading.Event()  # an idle member syncs nothing, so this thread sleeps
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        self._thread = threading.Thread(target=self._run, name="raft-presence", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._has_work.set()

    def disk_sync_started(self, peers: Sequence[str], message: pb.RaftMessage) -> None:
        self._held = _PendingSync(peers, message, self._clock())
        self._has_work.set()

    def disk_sync_ended(self) -> None:
        self._held = None

    def _run(self) -> None:
        while self._has_work.wait() and not self._stopping.wait(self._period):
            self.send_keepalives_if_sync_is_slow()
            self._has_work.clear()
            if self._held is not None or self._stopping.is_set():
                self._has_work.set()

    def send_keepalives_if_sync_is_slow(self) -> None:
        """Sends each peer a keepalive if a disk sync has lasted for at least one period, and at most MAX_KEEPALIVE_SECONDS."""
        held = self._held
        if held is None or not self._period <= self._clock() - held.since <= MAX_KEEPALIVE_SECONDS:
            return
        for peer in held.peers:
            message = pb.RaftMessage()
            message.CopyFrom(held.message)  # each link's thread needs its own copy
            self._transmit(peer, message)
