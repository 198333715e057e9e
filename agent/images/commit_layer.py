"""Writes the `differences` of a tree from its image as the archive of a layer."""

import contextlib
import hashlib
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any

from swarm.host.copying import without_names

from agent.images.changes import CAPABILITY, ChangedPath, ChangeKind, attribute

_WHITEOUT = ".wh."  # before the name of a deleted file in a layer


class _Hashed:
    """A file that computes the digest of the data written to it."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.sha256 = hashlib.sha256()
        self.size = 0

    def tell(self) -> int:
        return self.size

    def write(self, data: bytes) -> int:
        self.sha256.update(data)
        self.size += len(data)
        return self._file.write(data)


class _Padded:
    """Pads short reads with zeros, because the container may truncate the file meanwhile."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def read(self, size: int) -> bytes:
        return self._file.read(size).ljust(size, b"\0")


def pack(changes: Iterable[ChangedPath], tree: Path, archive: IO[bytes]) -> _Hashed:
    """Writes a layer with these changes. The files come from `tree`. Files that have vanished are left out."""
    target = _Hashed(archive)
    without_names()
    stream: Any = target  # it has all methods that are called
    with tarfile.open(fileobj=stream, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for path, kind in changes:
            name = path.removeprefix("/")
            if kind is ChangeKind.DELETED:
                parent, slash, last = name.rpartition("/")
                tar.addfile(tarfile.TarInfo(f"{parent}{slash}{_WHITEOUT}{last}"))
                continue
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                _add(tar, tree / name, name)
    return target


def _add(tar: tarfile.TarFile, source: Path, name: str) -> None:
    member: Any = tar.gettarinfo(source, name)
    if member is None:  # a socket
        return
    capability = attribute(str(source), CAPABILITY)
    if capability and member.isreg():
        member.pax_headers[f"SCHILY.xattr.{CAPABILITY}"] = capability.decode("utf-8", "surrogateescape")
    if member.isreg():
        with source.open("rb") as content:
            tar.addfile(member, _Padded(content))  # type: ignore[arg-type]
    else:
        tar.addfile(member)
