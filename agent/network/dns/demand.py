"""Lets questions about a large service wait until the agent has brought all its endpoints.

The agent collects the services that containers asked for. If it or the managers do not answer, only the first questions
wait. The resolver then answers with the tasks that it knows.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Set

WAIT_TIMEOUT = 2.0  # seconds; clients repeat a question after 2.5 s or more
AGAIN = 600.0  # seconds after which questions wait again for a service that never came
PERIOD = 0.5  # seconds that `take` waits

log = logging.getLogger("swarm.resolver")


class Demand:
    """Services are named `NETWORK/SERVICE`."""

    def __init__(self) -> None:
        self.sampled: Set[str] = frozenset()  # services with endpoints that this host does not know
        self._asked: set[str] = set()
        self._deadlines: dict[str, float] = {}
        self._urgent = asyncio.Event()  # a question began to wait since the last `take`
        self._updated = asyncio.Event()

    def update(self, sampled: Set[str]) -> None:
        self.sampled = sampled
        self._deadlines = {key: deadline for key, deadline in self._deadlines.items() if key in sampled}
        self._updated.set()  # wakes the questions that wait now
        self._updated.clear()

    def ask(self, services: Set[str]) -> float:
        """Notes a question about these services. Returns the seconds that it may wait for them."""
        self._asked |= services
        now = latest = time.monotonic()
        for key in services & self.sampled:
            if key not in self._deadlines or now > self._deadlines[key] + AGAIN:
                self._deadlines[key] = now + WAIT_TIMEOUT
                self._urgent.set()
            latest = max(latest, self._deadlines[key])
        return latest - now

    async def wait(self, services: Set[str]) -> None:
        """Waits until these services are whole, or their time is over."""
        try:
            while seconds := self.ask(services):
                async with asyncio.timeout(seconds):
                    await self._updated.wait()
        except TimeoutError:
            log.warning("no manager sent all tasks of %s; answers have only some", ", ".join(sorted(services)))

    async def take(self) -> list[str]:
        """The services that were asked for since the last call. Returns early if a question waits."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PERIOD):
                await self._urgent.wait()
        self._urgent.clear()
        asked, self._asked = self._asked, set()
        return sorted(asked)
