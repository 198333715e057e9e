"""Waiting for a number to reach a value. The number only grows, unless the swarm starts a new epoch."""

from __future__ import annotations

from swarm.concurrency.pulse import Pulse


class Gate:
    """Blocks its callers until the number has reached their value."""

    def __init__(self, value: int = 0) -> None:
        self.value = value
        self._changed = Pulse()

    def advance(self, value: int) -> None:
        """Raises the number. A lower value changes nothing."""
        if value <= self.value:
            return
        self.value = value
        self._changed.beat()

    def restart(self) -> None:
        """Starts again at 0, because the old number belongs to another history of the swarm."""
        self.value = 0

    async def reached(self, value: int, timeout: float) -> bool:
        """Whether the value was reached within `timeout` seconds."""
        return await self._changed.wait_until(lambda: self.value >= value, timeout)
