"""Writes the `differences` of a tree from its image as the archive of a layer, in a separate process."""

import contextlib
import tarfile
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import FailedPrecondition
from swarm.host.copying import PIECE, without_names
from swarm.host.operations import Values, main

from agent.images.changes import CAPABILITY, ChangedPath, ChangeKind, attribute
from agent.images.differences import mount_and_compare

_WHITEOUT = ".wh."  # before the name of a deleted file in a layer


class _Padded:
    """Pads short reads with zeros, because the container may truncate the file meanwhile."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def read(self, size: int) -> bytes:
        return self._file.read(size).ljust(size, b"\0")


def pack(changes: Iterable[ChangedPath], tree: Path, archive: IO[bytes]) -> None:
    """Writes a layer with these changes. The files come from `tree`. Files that have vanished are left out."""
    without_names()
    with tarfile.TarFile(fileobj=archive, mode="w", format=tarfile.PAX_FORMAT, copybufsize=PIECE) as tar:
        for path, kind in changes:
            name = path.removeprefix("/")
            if kind is ChangeKind.DELETED:
                parent, slash, last = name.rpartition("/")
                tar.addfile(tarfile.TarInfo(f"{parent}{slash}{_WHITEOUT}{last}"))
                continue
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                _add(tar, tree / name, name)


def _add(tar: tarfile.TarFile, source: Path, name: str) -> None:
    member: Any = tar.gettarinfo(source, name)
    if member is None:  # a socket
        return
    member.mtime = int(member.mtime)  # as in Docker; a fraction would need a second header
    capability = attribute(str(source), CAPABILITY)
    if capability and member.isreg():
        member.pax_headers[f"SCHILY.xattr.{CAPABILITY}"] = capability.decode("utf-8", "surrogateescape")
    if member.isreg():
        with source.open("rb") as content:
            tar.addfile(member, _Padded(content))  # type: ignore[arg-type]
    else:
        tar.addfile(member)


def _write_layer(values: Values) -> Values:
    changes = mount_and_compare(values)
    try:
        with Path(values["archive"]).open("wb") as archive:
            pack(changes, Path(values["merged"]), archive)
    except OSError as error:
        raise FailedPrecondition(f"the container's files cannot be copied: {error}") from error
    return {}


if __name__ == "__main__":
    main({"write": _write_layer})
