"""Unpacks a build context, which is untrusted.

Modes and links stay as they are, also links that lead out of the context: a build resolves them inside it.
`swarm.host.unpacking` writes nothing outside of the context. If an archive bypasses it, it still can do no harm: this code
runs in a process that sees only the target directory (`confined`).
"""

import lzma
import os
import tarfile
import zlib
from compression.zstd import ZstdError
from pathlib import Path
from typing import Any, BinaryIO

from swarm.basics.errors import InvalidArgument, ResourceExhausted, is_disk_full
from swarm.builds.limits import MAX_CONTEXT_BYTES
from swarm.host.unpacking import EXACT, Unpacker, UnsafeArchive

from agent.host.disk import check_room

MAX_MEMBERS = 500_000
MAX_DEPTH = 255  # nested directories
MAX_PATH_BYTES = 3500  # leaves room for the node's own directories within the kernel's limit


class StrictMember(tarfile.TarInfo):
    """Makes a damaged header an error. `tarfile` takes it for the end of the archive, and drops the remaining files."""

    @classmethod
    def fromtarfile(cls, archive: Any) -> Any:
        try:
            return super().fromtarfile(archive)
        except (tarfile.InvalidHeaderError, tarfile.TruncatedHeaderError) as error:  # type: ignore[attr-defined]
            raise tarfile.ReadError(str(error)) from error


def unpack(stream: BinaryIO, directory: Path) -> None:
    """Unpacks the archive into a directory.

    Raises InvalidArgument if it is malformed or unsafe, and ResourceExhausted if it is too large or the disk is full.
    """
    owner = os.getuid(), os.getgid()
    try:
        with (
            tarfile.open(fileobj=stream, tarinfo=StrictMember) as tar,
            Unpacker(str(directory), owner, EXACT) as unpacker,
        ):
            _extract(tar, directory, unpacker)
    except UnsafeArchive as error:
        raise InvalidArgument(f"the build context contains an unsafe entry: {error}") from error
    except tarfile.TarError as error:
        reason = str(error).partition(":\n")[0]  # without the error of each decompressor
        raise InvalidArgument(f"the build context is not a tar archive: {reason}") from error
    except (EOFError, zlib.error, lzma.LZMAError, ZstdError) as error:
        raise InvalidArgument(f"the build context is truncated or damaged: {error}") from error
    except (ValueError, OverflowError, RecursionError) as error:  # for example an invalid file name or time
        raise InvalidArgument(f"the build context contains an invalid entry: {error}") from error
    except OSError as error:
        if is_disk_full(error):
            raise ResourceExhausted("the disk is full; free some space on this node") from error
        raise InvalidArgument(f"the build context cannot be unpacked: {error}") from error


def _extract(tar: tarfile.TarFile, directory: Path, unpacker: Unpacker) -> None:
    total = members = 0
    while (member := tar.next()) is not None:
        tar.members.clear()  # type: ignore[attr-defined]  # tarfile would keep all members in memory
        members, total = members + 1, total + member.size
        if members > MAX_MEMBERS or total > MAX_CONTEXT_BYTES:
            raise ResourceExhausted(
                f"the build context has more than {MAX_MEMBERS} files or {MAX_CONTEXT_BYTES >> 20} MiB; "
                "exclude unneeded files in .dockerignore"
            )
        check_room(directory, member.size)
        if member.name.count("/") > MAX_DEPTH:
            raise InvalidArgument(f"the build context has more than {MAX_DEPTH} levels of directories")
        member.name = member.name.lstrip("/")
        if len(os.fsencode(member.name)) > MAX_PATH_BYTES:
            raise InvalidArgument(f"the build context has a path of more than {MAX_PATH_BYTES} bytes")
        if not member.isfifo():  # it has no content, and a reader would wait forever
            unpacker.add(member, tar.extractfile(member) if member.isreg() else None)
