"""Unpacks the archive of a layer in one pass that also hashes and describes it. `unpacking` runs it."""

import io
import tarfile
from collections.abc import Generator
from hashlib import sha256
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import is_disk_full
from swarm.host.operations import Values, main
from swarm.images.compression import DAMAGED

from agent.host.disk import disk_error
from agent.images.storage import tar_split
from agent.images.storage.spans import READ_BYTES, Span
from agent.images.storage.tree import Tree, name_of, require_plain

FILES, TAR_SPLIT = "files", "tar-split.gz"  # in the directory of the result
MAX_HEADER_BYTES = 1 << 18  # of one member, and of the zeros at the end
STEP_BYTES = 1 << 20  # of the archive; after each step, the work can be cancelled
_ERRORS = (OSError, ValueError, ArithmeticError, IndexError, RecursionError, tarfile.TarError, *DAMAGED)


class Unusual(Exception):
    """The archive is damaged, or only buildah can unpack it."""


class Unpacker:
    """Unpacks one layer, and computes its digest and its tar-split file.

    tarfile reads the headers through `read` and `tell`. So all bytes pass here once, in their order."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._source: IO[bytes] = io.BytesIO()
        self._checksum, self._position = sha256(), 0
        self._raw = b""  # the padding and the headers since the last content

    def steps(self, archive: Span) -> Generator[int]:
        """Yields the position now and then. Blocks. Raises Unusual and ResourceExhausted."""
        try:
            self._directory.mkdir(mode=0o700, parents=True)
            tree, reported = Tree(self._directory / FILES), 0
            with archive.opened() as self._source, tar_split.writing(self._directory / TAR_SPLIT) as split:
                for position in self._members(tree, split):
                    if position - reported >= STEP_BYTES:
                        yield (reported := position)
            tree.finish()
        except _ERRORS as error:
            if is_disk_full(error):
                raise disk_error(error, self._directory) from error
            raise Unusual(str(error)[:300]) from error

    def diff_id(self) -> str:
        return f"sha256:{self._checksum.hexdigest()}"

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
                        if not (data := self._take(min(missing, READ_BYTES))):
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


def _unpack(values: Values) -> Values:
    unpacker = Unpacker(Path(values["directory"]))
    try:
        for _ in unpacker.steps(Span(Path(values["file"]), values["offset"], values["size"])):
            pass
    except Unusual as error:
        return {"unusual": str(error)}
    return {"diff_id": unpacker.diff_id(), "size": unpacker.tell()}


if __name__ == "__main__":
    main({"unpack": _unpack})
