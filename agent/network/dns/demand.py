"""Delays queries for a large service until the agent has fetched all its endpoints.

The agent collects the services that containers asked for. If it or the managers do not answer, only the first queries
wait. The resolver then answers with the tasks that it knows.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Set

WAIT_AGAIN_AFTER = 600.0  # seconds after which queries wait again for a service that never arrived

log = logging.getLogger("swarm.resolver")


class Demand:
    """Delays queries for large services until all their endpoints are known.

    Services are named `NETWORK/SERVICE`. A query waits `timeout` seconds at most, and `take` waits `period`."""

    def __init__(self, timeout: float, period: float) -> None:
        self._timeout, self._period = timeout, period
        self.sampled: Set[str] = frozenset()  # services with endpoints that this host does not know
        self._asked: set[str] = set()
        self._deadlines: dict[str, float] = {}
        self._urgent = asyncio.Event()  # a query began to wait since the last `take`
        self._updated = asyncio.Event()

    def update(self, sampled: Set[str]) -> None:
        self.sampled = sampled
        self._deadlines = {key: deadline for key, deadline in self._deadlines.items() if key in sampled}
        self._updated.set()  # wakes the queries that wait now
        self._updated.clear()

    def ask(self, services: Set[str]) -> float:
        """Records a query for these services. Returns the seconds that it may wait for them."""
        self._asked |= services
        now = latest = time.monotonic()
        for key in services & self.sampled:
            if key not in self._deadlines or now > self._deadlines[key] + WAIT_AGAIN_AFTER:
                self._deadlines[key] = now + self._timeout
                self._urgent.set()
            latest = max(latest, self._deadlines[key])
        return latest - now

    async def wait(self, services: Set[str]) -> None:
        """Waits until all endpoints of these services are known, or until the timeout."""
        try:
            while seconds := self.ask(services):
                async with asyncio.timeout(seconds):
                    await self._updated.wait()
        except TimeoutError:
            log.warning("no manager sent all tasks of %s; answers have only some", ", ".join(sorted(services)))

    async def take(self) -> list[str]:
        """The services that were asked for since the last call. Returns early if a query waits."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._period):
                await self._urgent.wait()
        self._urgent.clear()
        asked, self._asked = self._asked, set()
        return sorted(asked)
