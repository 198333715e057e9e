"""Copies files through a stream as a tar archive, with the rules of `cp -r`. `pack` writes the archive and `unpack`
reads it."""

# pathlib forgets the dot at the end of `DIR/.`
# ruff: noqa: PTH112, PTH114, PTH119

import os
import tarfile
from collections.abc import Callable
from typing import IO

from swarm.host.unpacking import PLAIN, READ_BYTES, Owner, Unpacker, UnsafeArchive, check_name

TarError = tarfile.TarError
PIECE = 1 << 17  # bytes that tarfile writes at once; its own 10 kB make large files slow
CONTENT = "."  # the name in the archive if only a directory's content is copied


def without_names() -> None:
    """Stops tarfile from looking up user names, which would load more libraries."""
    vars(tarfile).update(pwd=None, grp=None)


def archived_name(source: str) -> str:
    """The name that `source` has in its archive. For `DIR/.` it is CONTENT."""
    return CONTENT if source.endswith("/.") else os.path.basename(os.path.normpath(source)) or CONTENT


def write_archive(path: str, name: str, stream: IO[bytes]) -> None:
    """Writes an archive of a file, or of a directory with its content, under the name `name`. Raises OSError."""

    def absolute(member: tarfile.TarInfo) -> tarfile.TarInfo:
        """Gives the member its leading slash back.

        tarfile removes it, but Docker's clients expect it in an archive of `/`."""
        _rename(member, "/{}".format)
        return member

    with tarfile.open(fileobj=stream, mode="w|", format=tarfile.PAX_FORMAT, bufsize=PIECE) as tar:
        vars(tar).update(copybufsize=PIECE)
        tar.add(path, arcname=name.lstrip("/"), filter=absolute if name == "/" else None)


def pack(source: str, stream: IO[bytes], *, follow_link: bool = False) -> None:
    """Writes a file, or a directory with its content, to `stream`. For `DIR/.` it writes only the content. `follow_link`
    is about `source` itself; links below it stay links. Raises OSError."""
    place = os.path.realpath(source) if follow_link else source
    os.lstat(place)  # fails before anything is written
    write_archive(place, archived_name(source), stream)


def unpack(
    stream: IO[bytes], target: str, owner: Owner | None, permissions: int = PLAIN, expected: str = CONTENT
) -> None:
    """Extracts an archive into the directory `target`. If `target` does not exist, the copy gets that name. `owner` and
    `permissions`: as in `Unpacker`. `expected`: the only name that the archive may bring into the directory; any if it is
    CONTENT. Raises OSError, TarError."""
    if os.path.islink(target):
        target = os.path.realpath(target)  # the user named this link, so write to the place where it leads
    directory, name = (target, "") if os.path.isdir(target) else os.path.split(target)
    directory = directory or "."
    if not os.path.isdir(directory):
        raise NotADirectoryError(20, "there is no such directory", directory)

    def check(member: tarfile.TarInfo) -> None:
        check_name(member)
        if expected not in (CONTENT, member.name.partition("/")[0]):
            raise UnsafeArchive(f"the archive contains {member.name!r}, but only {expected!r} was to be copied")

    with Unpacker(directory, owner, permissions) as unpacker:
        extract(stream, unpacker, lambda path: _with_top(name, path) if name else path, check=check)


def extract(
    stream: IO[bytes],
    unpacker: Unpacker,
    renamed: Callable[[str], str],
    *,
    check: Callable[[tarfile.TarInfo], None] = lambda _: None,
    compressed: bool = False,
) -> None:
    """Passes each member of an archive to `check`, and then under its new name to `unpacker`. Raises OSError, TarError."""
    # tarfile copies the unread rest of its buffer at each read, so that buffer is no larger than a read.
    with tarfile.open(fileobj=stream, mode="r|*" if compressed else "r|", bufsize=READ_BYTES) as tar:
        while (member := _next_member(tar)) is not None:
            check(member)
            _rename(member, renamed)
            unpacker.add(member, tar.extractfile(member) if member.isreg() else None)
    while stream.read(1 << 16):  # read the padding too, so that the writer does not get a broken pipe
        pass


def _rename(member: tarfile.TarInfo, renamed: Callable[[str], str]) -> None:
    member.name = renamed(member.name)
    if member.islnk():
        member.linkname = renamed(member.linkname)


def _next_member(tar: tarfile.TarFile) -> tarfile.TarInfo | None:
    """Returns the next member of an archive that is read once. Raises TarError."""
    tar.members.clear()  # type: ignore[attr-defined]  # otherwise it would keep all members in memory
    try:
        return tar.next()
    except (ValueError, OverflowError, RecursionError) as error:  # for example an invalid number in a header
        raise UnsafeArchive(f"the archive is damaged: {error}") from error


def _with_top(name: str, path: str) -> str:
    _, slash, rest = path.partition("/")
    return f"{name}{slash}{rest}"
