"""Carries the progress of a build to the call that shows it."""

import asyncio
from collections.abc import AsyncGenerator

from swarm.buildkit.control_pb2 import StatusResponse

MAX_UNREAD = 256  # updates; then the build waits for its client


class Updates:
    def __init__(self) -> None:
        self._queue: asyncio.Queue[StatusResponse | None] = asyncio.Queue()
        self._room = asyncio.Semaphore(MAX_UNREAD)

    async def put(self, update: StatusResponse) -> None:
        await self._room.acquire()
        self._queue.put_nowait(update)

    def close(self) -> None:
        self._queue.put_nowait(None)

    async def read(self) -> AsyncGenerator[StatusResponse]:
        """Yields all updates, until `close`."""
        while (update := await self._queue.get()) is not None:
            self._room.release()
            yield update
