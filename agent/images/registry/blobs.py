"""Writes a blob to a file while it arrives, and computes its digest on the way. Reads it again for an upload."""

import asyncio
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path

from swarm.concurrency.cancellation import run_shielded
from swarm.http.client import Response

from agent.host.disk import disk_error

WRITE_BYTES = 1 << 20  # at a time, because each write costs a switch of threads
_PARTIAL_CONTENT = 206


class BlobFile:
    """The file for the blob with `digest`. Its first `size` bytes have arrived."""

    def __init__(self, digest: str, path: Path) -> None:
        self.digest, self.path = digest, path
        self.start_again()

    def start_again(self) -> None:
        self.size, self._checksum = 0, sha256()

    def actual_digest(self) -> str:
        return f"sha256:{self._checksum.hexdigest()}"

    def is_complete(self) -> bool:
        return self.actual_digest() == self.digest

    def begins_with(self, magic: bytes) -> bool:
        with self.path.open("rb") as file:
            return file.read(len(magic)) == magic

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yields the whole file each time, because a request may be repeated."""
        with self.path.open("rb") as file:
            while chunk := await run_shielded(asyncio.to_thread(file.read, WRITE_BYTES)):
                yield chunk

    async def receive(self, response: Response, chunks: AsyncIterator[bytes]) -> None:
        """Takes the whole blob, or the rest of it. Raises SwarmError if the disk fails."""
        if response.status != _PARTIAL_CONTENT:
            self.start_again()
        waiting, size = list[bytes](), 0
        async for chunk in chunks:
            if size >= WRITE_BYTES:  # the last chunk waits for the end, so a broken download always has a rest
                await run_shielded(asyncio.to_thread(self.append, b"".join(waiting)))
                waiting, size = [], 0
            waiting.append(chunk)
            size += len(chunk)
        await run_shielded(asyncio.to_thread(self.append, b"".join(waiting)))

    def append(self, data: bytes) -> int:
        """Returns the new size. Blocks."""
        try:
            with self.path.open("ab" if self.size else "wb") as file:
                file.write(data)
        except OSError as error:
            raise disk_error(error, self.path.parent) from error
        self._checksum.update(data)
        self.size += len(data)
        return self.size
