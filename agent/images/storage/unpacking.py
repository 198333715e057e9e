"""Unpacks the archives of layers for `placing`, in one pass that also hashes and describes them.

buildah would copy each archive, hash it several times and only then unpack it. It still gets those that `tree` refuses.
"""

import io
import tarfile
from collections.abc import Generator
from contextlib import aclosing
from hashlib import sha256
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import is_disk_full
from swarm.images.compression import DAMAGED

from agent.host.disk import disk_error
from agent.images.storage import tar_split
from agent.images.storage.layer_archives import PIECE_BYTES, on_threads
from agent.images.storage.placing import UnpackedLayer
from agent.images.storage.spans import Span
from agent.images.storage.tree import Tree, name_of, require_plain

MAX_HEADER_BYTES = 1 << 18  # of one member, and of the zeros at the end
STEP_BYTES = 1 << 20  # of the archive; after each step, the work can be cancelled


class Unusual(Exception):
    """The archive is damaged, or only buildah can unpack it."""


async def unpack(archive: Span, directory: Path) -> tuple[str, UnpackedLayer]:
    """Returns the layer with its diff id. It creates `directory`. Raises Unusual and ResourceExhausted."""
    unpacking = _Unpacking(directory)
    try:
        async with aclosing(on_threads(unpacking.steps(archive), int)) as steps:
            async for _ in steps:
                pass
    except (OSError, ValueError, ArithmeticError, IndexError, RecursionError, tarfile.TarError, *DAMAGED) as error:
        if is_disk_full(error):
            raise disk_error(error, directory) from error
        raise Unusual(str(error)[:300]) from error
    return unpacking.result()


class _Unpacking:
    """Unpacks one layer, and computes its digest and its tar-split file.

    tarfile reads the headers through `read` and `tell`. So all bytes pass here once, in their order."""

    def __init__(self, directory: Path) -> None:
        self._files, self._tar_split = directory / "files", directory / "tar-split.gz"
        self._source: IO[bytes] = io.BytesIO()
        self._checksum, self._position = sha256(), 0
        self._raw = b""  # the padding and the headers since the last content

    def steps(self, archive: Span) -> Generator[int]:
        """Yields the position now and then. Blocks."""
        self._files.parent.mkdir(mode=0o700, parents=True)
        tree, reported = Tree(self._files), 0
        with archive.opened() as self._source, tar_split.writing(self._tar_split) as split:
            for position in self._members(tree, split):
                if position - reported >= STEP_BYTES:
                    yield (reported := position)
        tree.finish()

    def result(self) -> tuple[str, UnpackedLayer]:
        return f"sha256:{self._checksum.hexdigest()}", UnpackedLayer(self._files, self._tar_split, self._position)

    def read(self, size: int) -> bytes:
        if not 0 <= size <= MAX_HEADER_BYTES - len(self._raw):
            raise ValueError("a header is too long")
        self._raw += (data := self._take(size))
        return data

    def tell(self) -> int:
        return self._position

    def seek(self, _position: int) -> None:
        raise ValueError("a member is out of place")

    def _members(self, tree: Tree, split: tar_split.TarSplit) -> Generator[int]:
        source: Any = self
        archive: Any = tarfile.TarFile(fileobj=source, encoding="utf-8")
        while (member := archive.next()) is not None:
            archive.members.clear()  # tarfile would keep all members in memory
            require_plain(member, archive)
            split.raw(self._raw)
            self._raw, crc, missing = b"", 0, member.size
            if missing:
                with tree.file(member) as file:
                    while missing:
                        if not (data := self._take(min(missing, PIECE_BYTES))):
                            raise ValueError("the archive is truncated")
                        missing, crc = missing - file.write(data), tar_split.crc64(data, crc)
                        yield self._position
            else:
                tree.add(member)
                yield self._position
            split.member(name_of(member), member.size, crc)
            self.read(-member.size % tarfile.BLOCKSIZE)
        self._read_end(archive.offset)
        split.raw(self._raw)

    def _read_end(self, start: int) -> None:
        """Reads the rest of the archive, and raises ValueError unless it is zeros.

        tarfile also takes a damaged or missing header for the end."""
        while self.read(tarfile.BLOCKSIZE):
            pass
        if self._position - start < tarfile.BLOCKSIZE or any(self._raw):
            raise ValueError("the archive does not end with zeros")

    def _take(self, size: int) -> bytes:
        self._checksum.update(data := self._source.read(size))
        self._position += len(data)
        return data
