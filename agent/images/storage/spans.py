"""Reads the archive of a layer in place, also inside an archive of images."""

import asyncio
import io
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import IO, Any, NamedTuple

from swarm.concurrency.cancellation import run_shielded
from swarm.images.compression import BOUNDED, uncompressed

from agent.host.disk import check_room

READ_BYTES = 1 << 20


class Span(NamedTuple):
    """A part of a file. It may be compressed. The methods raise OSError and `compression.DAMAGED`."""

    file: Path
    offset: int
    size: int

    @classmethod
    def whole(cls, file: Path) -> Span:
        return cls(file, 0, file.stat().st_size)

    @contextmanager
    def opened(self) -> Iterator[IO[bytes]]:
        """Yields the uncompressed bytes."""
        with io.FileIO(self.file) as file:
            yield uncompressed(io.BufferedReader(_Part(file, self), READ_BYTES), BOUNDED)

    async def write_to(self, archive: Path) -> str:
        """Writes the uncompressed bytes, and returns their digest. Also raises ResourceExhausted."""
        checksum = sha256()
        with self.opened() as source, archive.open("wb") as target:

            def copy_piece() -> int:  # in pieces, so that it can be cancelled
                checksum.update(piece := source.read(4 * READ_BYTES))
                check_room(archive.parent, len(piece))
                return target.write(piece)

            while await run_shielded(asyncio.to_thread(copy_piece)):
                pass
        return f"sha256:{checksum.hexdigest()}"


class _Part(io.RawIOBase):
    def __init__(self, file: io.FileIO, span: Span) -> None:
        self._file, self._span, self._position = file, span, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._position = offset + (0, self._position, self._span.size)[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        self._file.seek(self._span.offset + self._position)
        count = self._file.readinto(memoryview(buffer)[: max(0, self._span.size - self._position)])
        self._position += count
        return count
