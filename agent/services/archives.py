"""Writes uploaded archives to files, up to a size limit, and opens the pipes through which local callers take archives."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from io import FileIO
from pathlib import Path

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.images.limits import MAX_ARCHIVE_BYTES, check_archive_size

from agent.host.disk import disk_error, make_room

DISCARD_TIMEOUT = 10.0  # seconds


@asynccontextmanager
async def drain_on_error(requests: AsyncIterator[object]) -> AsyncIterator[None]:
    """Discards the rest of an upload before an error leaves the block. While an asynchronous gRPC client still sends, it
    often reports a broken connection instead of our error."""
    try:
        yield
    except SwarmError:
        with suppress(TimeoutError):
            async with asyncio.timeout(DISCARD_TIMEOUT):
                async for _ in requests:
                    pass
        raise


async def receive(pieces: AsyncIterator[bytes], path: Path, limit: int = MAX_ARCHIVE_BYTES) -> int:
    """Writes the pieces to `path` and returns their total size in bytes.

    Raises ResourceExhausted if they exceed `limit` or the disk is full.
    """
    total = 0
    # Unbuffered, so that closing the file cannot fail on a full disk.
    with path.open("wb", buffering=0) as stream:
        async for piece in pieces:
            total += len(piece)
            check_archive_size(total, limit)
            await make_room(path.parent, len(piece))
            await asyncio.to_thread(_write, stream, piece)
    return total


def callers_pipe(path: str) -> FileIO:
    """Opens /proc/PID/fd/N for writing. Raises InvalidArgument unless it is a pipe without a name."""
    with suppress(OSError, ValueError), ExitStack() as stack:
        stack.callback(os.close, found := os.open(path, os.O_PATH))
        if (own := Path(f"/proc/self/fd/{found}")).readlink().parts[0].startswith("pipe:"):
            return FileIO(own, "w")
    raise InvalidArgument(f"{path[:80]!r} is not a pipe of a process on this node")


def _write(stream: FileIO, piece: bytes) -> None:
    rest = memoryview(piece)
    try:
        while rest:
            rest = rest[stream.write(rest) :]
    except OSError as error:
        raise disk_error(error, stream.name) from error
