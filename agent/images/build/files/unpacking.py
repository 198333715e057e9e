"""Unpacks the tar archives of ADD.

An archive is untrusted, so it is unpacked by a process with the limits of `confined`, whose `/` is the destination. That
process stays root, because archives of root filesystems have owners, devices and capabilities.
"""

import bz2
import gzip
import io
import lzma
import os
import posixpath
import shutil
import stat
import tarfile
import zlib
from collections.abc import Callable
from compression import zstd
from functools import partial
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import InvalidArgument
from swarm.builds.patterns import clean, follow
from swarm.host.operations import Values, main
from swarm.host.unpacking import Owner

from agent.images import confined
from agent.images.build.files.attributes import mode_change
from agent.images.build.files.roots import file_errors
from agent.images.build.files.sources import Match
from agent.images.build.files.writing import CAPABILITIES, Attributes, Writer
from agent.images.contexts import StrictMember

_DECOMPRESSORS: dict[bytes, Callable[[IO[bytes]], Any]] = {
    b"\x1f\x8b\x08": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ\0": lzma.open,
    b"\x28\xb5\x2f\xfd": zstd.open,
}
_DAMAGED = (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile, lzma.LZMAError, zstd.ZstdError)
_SPECIAL_FILES = {tarfile.CHRTYPE: stat.S_IFCHR, tarfile.BLKTYPE: stat.S_IFBLK, tarfile.FIFOTYPE: stat.S_IFIFO}
_PIECE = 1 << 20


def is_archive(path: Path) -> bool:
    """Whether a file begins with a tar header, perhaps compressed. Its name does not count."""
    if not stat.S_ISREG(path.lstat().st_mode):
        return False
    with path.open("rb") as file:
        start = io.BytesIO(file.read(_PIECE))  # enough for the first block of bzip2
    try:
        tarfile.TarInfo.frombuf(_decompressed(start).read(tarfile.BLOCKSIZE), "utf-8", "surrogateescape")
    except (*_DAMAGED, OSError):
        return False
    return True


async def unpack(archive: Match, directory: Path, owner: Owner | None, mode: str) -> None:
    """Unpacks an archive of ADD in a confined process.

    `owner` and `mode` are those of --chown and --chmod. Raises SwarmError."""
    subject = f'the archive "{archive.name}"'
    values = {"subject": subject, "owner": owner, "mode": mode}
    await confined.read(__name__, "unpack", subject, Path(archive.path), directory, values=values)


def _decompressed(file: IO[bytes]) -> Any:
    start = file.read(8)
    file.seek(0)
    return next((opened(file) for magic, opened in _DECOMPRESSORS.items() if start.startswith(magic)), file)


# ------------------------------------------------------------------------------------------------------- in the other process


def _unpack(values: Values) -> Values:
    with Path(values["archive"]).open("rb") as file, file_errors([]):
        confined.enter(values)
        try:
            with tarfile.open(fileobj=_decompressed(file), mode="r:", encoding="utf-8", tarinfo=StrictMember) as tar:
                _extract(tar, values["owner"], mode_change(values["mode"]))
        except (*_DAMAGED, ValueError, OverflowError, RecursionError) as error:
            raise InvalidArgument(f"{values['subject']} is truncated or damaged: {error}") from error
    return {}


def _extract(tar: tarfile.TarFile, owner: Owner | None, permissions: Callable[[int], int]) -> None:
    writer = Writer("/", replace=True)
    while (member := tar.next()) is not None:
        tar.members.clear()  # type: ignore[attr-defined]  # tarfile would keep all members in memory
        if posixpath.normpath(member.name).split("/")[0] == "..":
            raise InvalidArgument(f"the archive contains the name {member.name!r}, which leads out of the destination")
        if not clean(member.name):
            continue
        path = _resolved(member.name)
        writer.parents(posixpath.dirname(path), owner)
        mode = permissions(stat.S_IMODE(member.mode) | (stat.S_IFDIR if member.isdir() else 0))
        attributes = Attributes(mode, owner or (member.uid, member.gid), int(member.mtime * 1_000_000) * 1000)
        if member.isdir():
            writer.directory(path, attributes)
        elif member.issym():
            writer.symbolic_link(path, attributes, member.linkname)
        elif member.islnk():
            writer.hard_link(path, _resolved(member.linkname))
        elif member.type in _SPECIAL_FILES:
            device = os.makedev(member.devmajor, member.devminor)
            writer.special_file(path, attributes, _SPECIAL_FILES[member.type], device)
        elif member.isreg():
            capabilities = member.pax_headers.get(f"SCHILY.xattr.{CAPABILITIES}", "").encode(errors="surrogateescape")
            writer.file(path, attributes, member.size, partial(_fill, tar.extractfile(member)), capabilities)
        else:
            raise InvalidArgument(f"the archive contains {member.name!r}, which has an unknown type")
    writer.finish()


def _resolved(name: str) -> str:
    parent, last = posixpath.split(clean(name))
    return posixpath.join(follow("", parent), last)


def _fill(content: Any, descriptor: int) -> None:
    with open(descriptor, "wb", closefd=False) as file:
        shutil.copyfileobj(content, file, _PIECE)


if __name__ == "__main__":
    main({"unpack": confined.bounded(_unpack)})
