"""Clients that attach to a container, or wait for its next start."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager

from agent.containers.container import Container
from agent.runtime.interface import AttachmentFiles

log = logging.getLogger(__name__)

TIMEOUT = 5.0  # seconds that a start waits for clients that want to see the first output


class AttachClient:
    """A client that waits to attach to a container.

    `streams` has a result when the client can connect, or None if it waits in vain. The client then sets `connected`."""

    def __init__(self) -> None:
        self.streams: asyncio.Future[AttachmentFiles | None] = asyncio.get_running_loop().create_future()
        self.connected = asyncio.Event()


class AttachClients:
    """The clients of one container."""

    def __init__(self, container: Container) -> None:
        self._container = container
        self._waiting: set[AttachClient] = set()

    @contextmanager
    def attach(self) -> Iterator[AttachClient]:
        """A new client. It can connect at once if the container runs, else at its next start."""
        client = AttachClient()
        if self._container.is_running:
            client.streams.set_result(self._container.streams())
        else:
            self._waiting.add(client)
        try:
            yield client
        finally:
            client.connected.set()
            self._waiting.discard(client)

    async def connect_waiting(self) -> None:
        """Lets the waiting clients connect before the container's command starts, so that they miss none of its output."""
        clients, self._waiting = self._waiting, set()
        if not clients:
            return
        for client in clients:
            client.streams.set_result(self._container.streams())
        try:
            async with asyncio.timeout(TIMEOUT):
                await asyncio.gather(*(client.connected.wait() for client in clients))
        except TimeoutError:
            log.warning("%s starts although a client has not connected to its output", self._container)

    def dismiss_waiting(self) -> None:
        """Tells the waiting clients that no output will come, because the start has failed or the container is gone."""
        clients, self._waiting = self._waiting, set()
        for client in clients:
            if not client.streams.cancelled():
                client.streams.set_result(None)
