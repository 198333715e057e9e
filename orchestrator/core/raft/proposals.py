"""Proposals: the commands that callers want committed. Each one always gets a response.

This fixes defect M of docs/internals/raft.md: `pysyncobj` loses commands.

The response is `Committed` or an error. `Unavailable` means that the command is not in the log and never will be.
`OutcomeUnknown` means that it may be. The library's own callbacks stay silent in several cases, and report some applied
commands as lost. Callers repeat commands themselves: the state machine recognises a repeated command by its request id.
"""

import enum
import threading
from collections.abc import Callable

from pysyncobj import FAIL_REASON
from swarm.basics.errors import NotLeader, OutcomeUnknown, ResourceExhausted, SwarmError, Unavailable

from orchestrator.core.consensus import Committed

Outcome = Committed | SwarmError


class Stage(enum.Enum):
    """Whether a proposal is still queued, is in the leader's log, or has been answered."""

    QUEUED = enum.auto()  # not in any log
    APPENDED = enum.auto()  # in the log of the leader that took it
    ENDED = enum.auto()


class Proposal:
    """A command whose caller waits for its commit. The protocol's thread answers it, and the caller may withdraw it."""

    __slots__ = ("_answer", "_lock", "command", "deadline", "index", "stage")

    def __init__(self, command: bytes, deadline: float, answer: Callable[[Outcome], None]) -> None:
        self.command = command
        self.deadline = deadline  # on the member's monotonic clock
        self.index = 0
        self.stage = Stage.QUEUED
        self._answer = answer
        self._lock = threading.Lock()

    def mark_appended(self) -> bool:
        """Marks the command as appended. Call this just before appending it to the log.

        Returns False if the proposal is no longer queued, for example after its deadline. Do not append the command then.
        """
        with self._lock:
            if self.stage is not Stage.QUEUED:
                return False
            self.stage = Stage.APPENDED
            return True

    def end(self, outcome: Outcome) -> None:
        """Answers the caller. Later calls do nothing."""
        with self._lock:
            if self.stage is Stage.ENDED:
                return
            self.stage = Stage.ENDED
        self._answer(outcome)

    def expire(self, full_disk_reason: str = "") -> SwarmError:
        """Ends the proposal at the caller's deadline, and returns the error for the caller.

        If full disks keep a majority from storing the write, `full_disk_reason` says so, and is included in the error.
        """
        with self._lock:
            stage, self.stage = self.stage, Stage.ENDED
        if stage is Stage.QUEUED:
            return Unavailable("the manager was too busy to take the write in time; nothing was written, repeat it")
        cause = f": {full_disk_reason}" if full_disk_reason else ""
        return OutcomeUnknown(
            f"the write was not confirmed by a majority of managers in time{cause}; it may "
            "still happen. Repeat it with the same request id"
        )

    def __call__(self, _result: object, reason: int) -> None:
        """Fails the proposal when the library rejects it: with ResourceExhausted for a full queue, otherwise with NotLeader."""
        if reason == FAIL_REASON.QUEUE_FULL:
            self.end(
                ResourceExhausted("too many writes are waiting on this manager; nothing was written, repeat later")
            )
        else:
            self.end(NotLeader("this manager is not the leader; nothing was written, try again"))


def entry_overwritten_error() -> SwarmError:
    """The error for a proposal whose entry a later leader has replaced, so that it is certainly not written."""
    return Unavailable("leadership changed before the write was replicated; it was not written, repeat it")


def leadership_lost_error() -> SwarmError:
    """The error for a proposal if, after a change of leader, this member cannot find out whether it was committed."""
    return OutcomeUnknown(
        "leadership changed while the write was being replicated; it may or may not have happened. Repeat it with the "
        "same request id"
    )
