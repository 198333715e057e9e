"""Clients that are attached to a container, or wait for its next start."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from agent.runtime.interface import Runtime, Streams

log = logging.getLogger(__name__)

TIMEOUT = 5.0  # seconds that a start waits for clients that want to see the first output


class Guest:
    """`streams` has a result when the client can connect. It then sets `connected`."""

    def __init__(self) -> None:
        self.streams: asyncio.Future[Streams] = asyncio.get_running_loop().create_future()
        self.connected = asyncio.Event()


class Guests:
    """The clients of one container."""

    def __init__(self, container_id: str, runtime: Runtime) -> None:
        self._id = container_id
        self._runtime = runtime
        self._waiting: set[Guest] = set()

    @asynccontextmanager
    async def coming(self, *, is_running: bool) -> AsyncIterator[Guest]:
        """A client that attaches itself: at once if the container runs, else at its next start."""
        guest = Guest()
        if is_running:
            guest.streams.set_result(self._runtime.streams(self._id))
        else:
            self._waiting.add(guest)
        try:
            yield guest
        finally:
            guest.connected.set()
            self._waiting.discard(guest)

    async def welcome(self) -> None:
        """Lets all who wait connect before the container's command begins, so that they miss none of its output."""
        guests, self._waiting = self._waiting, set()
        if not guests:
            return
        for guest in guests:
            guest.streams.set_result(self._runtime.streams(self._id))
        try:
            async with asyncio.timeout(TIMEOUT):
                await asyncio.gather(*(guest.connected.wait() for guest in guests))
        except TimeoutError:
            log.warning("container %s starts although a client has not connected to its output", self._id[:12])
