"""Lets a stopping task wait until all live nodes have withdrawn it.

Only the leader can tell a busy node from a dead one, and it soon passes over a dead one. So a task waits long for the leader.
Without a session no watermark can arrive, and the wait is short.
"""

from swarm.concurrency.pulse import Pulse

SHORT_WAIT = 2.0  # seconds
LONG_WAIT = 20.0  # seconds in all; a node that leaves gives its tasks 30 s


class Watermark:
    """The index up to which all live nodes have programmed the endpoint table. It only grows within an epoch."""

    def __init__(self) -> None:
        self._index = 0
        self._has_session = False
        self._changed = Pulse()

    def advance(self, index: int) -> None:
        """A lower index changes nothing."""
        self._index = max(self._index, index)
        self._changed.beat()

    def restart(self) -> None:
        """Starts again at 0, because the old index belongs to another history of the swarm."""
        self._index = 0

    def set_session(self, *, is_open: bool) -> None:
        self._has_session = is_open
        self._changed.beat()

    async def reached(self, index: int, *, is_announced: bool = True) -> bool:
        """Whether the index is reached in time. `is_announced` says that the managers know of this wait."""
        if not await self._changed.wait_until(lambda: self._index >= index, SHORT_WAIT) and is_announced:
            await self._changed.wait_until(
                lambda: self._index >= index or not self._has_session, LONG_WAIT - SHORT_WAIT
            )
        return self._index >= index
