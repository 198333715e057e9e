"""Linearizable reads without a clock, by Raft's ReadIndex method.

This fixes defect L of docs/internals/raft.md: `pysyncobj` lets a partitioned leader answer.

The leader notes its commit index for each read. Then it must prove that it still leads: a majority must answer a message
that was sent after the read arrived. Once the noted index is applied too, the local state may be read. A new leader must first
commit an entry of its own term, because until then it cannot know what was committed.
"""

from collections.abc import Callable
from dataclasses import dataclass

type Done = Callable[[int | None], None]  # gets the applied index, or None if this member no longer leads


@dataclass
class _Read:
    sequence: int  # a majority must have answered a message with at least this number
    index: int
    done: Done


class PendingReads:
    """The reads that wait until the leader has proved that it still leads."""

    def __init__(self) -> None:
        self._new: list[Done] = []
        self._asked: list[_Read] = []

    def add(self, done: Done) -> None:
        self._new.append(done)

    @property
    def has_new_reads(self) -> bool:
        """Whether reads have arrived for which the leader has not yet asked a majority to confirm that it still leads."""
        return bool(self._new)

    def assign_sequence_to_new_reads(self, next_sequence: int, commit_index: int) -> None:
        """Makes the new reads wait until a majority answers message `next_sequence` or a later one.

        They also wait until `commit_index` is applied.
        """
        self._asked.extend(_Read(next_sequence, commit_index, done) for done in self._new)
        self._new.clear()

    def answer_confirmed_reads(self, proven_sequence: int, applied_index: int) -> None:
        """Answers the reads that a majority has confirmed, and whose commit index is applied.

        `proven_sequence` is the number of the last message that a majority has answered.
        """
        if not self._asked:
            return
        waiting = []
        for read in self._asked:
            if read.sequence <= proven_sequence and read.index <= applied_index:
                read.done(applied_index)
            else:
                waiting.append(read)
        self._asked = waiting

    def fail_all(self) -> None:
        """Refuses all reads, because this member no longer leads."""
        failed, self._new, self._asked = [*self._new, *(read.done for read in self._asked)], [], []
        for done in failed:
            done(None)
