"""Linearizable reads without a clock, by the ReadIndex method (fixes defect L).

A read notes the commit index. Then the leader must prove that it still leads: a majority must answer a message that was
sent after the read arrived. Once the noted index is applied too, the local state may be read. A new leader must first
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


class Reads:
    """The reads that wait until the leader has proved that it still leads."""

    def __init__(self) -> None:
        self._new: list[Done] = []
        self._asked: list[_Read] = []

    def add(self, done: Done) -> None:
        self._new.append(done)

    @property
    def waiting(self) -> bool:
        return bool(self._new)

    def ask(self, next_sequence: int, commit_index: int) -> None:
        """Ties the new reads to the next message, which has at least the number `next_sequence`."""
        self._asked.extend(_Read(next_sequence, commit_index, done) for done in self._new)
        self._new.clear()

    def settle(self, proven_sequence: int, applied_index: int) -> None:
        """Answers the reads that are proven by a majority's responses up to `proven_sequence` and are applied."""
        if not self._asked:
            return
        waiting = []
        for read in self._asked:
            if read.sequence <= proven_sequence and read.index <= applied_index:
                read.done(applied_index)
            else:
                waiting.append(read)
        self._asked = waiting

    def fail(self) -> None:
        """Refuses all reads, because this member no longer leads."""
        failed, self._new, self._asked = [*self._new, *(read.done for read in self._asked)], [], []
        for done in failed:
            done(None)
