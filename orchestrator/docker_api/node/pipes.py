"""A pipe between this process and the one that copies a container's files. Through gRPC, archives cost four times the CPU."""

import asyncio
import fcntl
import os
from collections.abc import AsyncIterable, Callable
from contextlib import suppress
from typing import IO

CAPACITY = 1 << 20  # bytes
PIECE = 1 << 19


class Pipe:
    """The other process opens `path`. Use it as a context."""

    def __init__(self) -> None:
        reading, writing = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._reading, self._writing = os.fdopen(reading, "rb", 0), os.fdopen(writing, "wb", 0)
        self.path = f"/proc/{os.getpid()}/fd/{reading}"
        with suppress(OSError):  # it only saves time
            fcntl.fcntl(reading, fcntl.F_SETPIPE_SZ, CAPACITY)

    def __enter__(self) -> Pipe:
        return self

    def __exit__(self, *_: object) -> None:
        self._reading.close()
        self._writing.close()

    async def read(self) -> bytes:
        """Reads the next bytes. Empty at the end. The other process must have opened the pipe."""
        self._writing.close()
        loop = asyncio.get_running_loop()
        await _ready(self._reading, loop.add_reader, loop.remove_reader)
        return os.read(self._reading.fileno(), PIECE)

    async def write_all(self, parts: AsyncIterable[bytes]) -> None:
        """Writes the parts and closes the pipe, so that the other process sees the end.

        If it stops reading, this waits until it is cancelled."""
        loop = asyncio.get_running_loop()
        async for part in parts:
            left = memoryview(part)
            while left := left[self._writing.write(left) or 0 :]:
                await _ready(self._writing, loop.add_writer, loop.remove_writer)
        self._writing.close()


async def _ready(end: IO[bytes], watch: Callable[..., object], unwatch: Callable[[int], object]) -> None:
    ready = asyncio.Event()
    watch(end.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        unwatch(end.fileno())
