"""The interfaces through which the Raft protocol runs slow work and reports events."""

from collections.abc import Callable
from typing import Any, Protocol

from swarm.v1 import raft_pb2 as pb

from orchestrator.core.consensus import Leadership


class Background(Protocol):
    """Runs `work` on another thread, then calls `done` on the protocol's thread with the result or the exception."""

    def __call__(self, work: Callable[[], Any], done: Callable[[Any, Exception | None], None]) -> None: ...


class Observer(Protocol):
    """Gets the events of the Raft protocol. Its methods run on the protocol's thread and must return at once."""

    def disk_sync_started(self, peers: list[str], message: pb.RaftMessage) -> None:
        """Called before the journal is synced. The protocol sends nothing until `disk_sync_ended`.

        Meanwhile the observer may send `message` to `peers`, to show that this member is alive.
        """
        ...

    def disk_sync_ended(self) -> None: ...

    def leadership_changed(self, leadership: Leadership) -> None: ...

    def configuration_changed(self, configuration: pb.RaftConfiguration) -> None: ...
