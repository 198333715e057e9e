"""Unpacks a build context, which is untrusted.

`swarm.host.unpacking` writes nothing outside of the context. Python's `data` filter (PEP 706) also rejects links that
lead out of it, because the build follows them. If an archive bypasses both, it still can do no harm: this code runs in a
process that sees only the target directory (`confined`).
"""

from __future__ import annotations

import lzma
import os
import sys
import zlib
from pathlib import Path
from typing import BinaryIO

from swarm.errors import InvalidArgument, ResourceExhausted, is_disk_full
from swarm.host.unpacking import Unpacker, UnsafeArchive

from agent.host.disk import check_room
from agent.images.limits import MAX_CONTEXT_BYTES

if sys.version_info >= (3, 14):
    import tarfile

    from compression.zstd import ZstdError
else:
    from backports.zstd import ZstdError, tarfile

MAX_MEMBERS = 500_000
MAX_DEPTH = 255  # nested directories
MAX_LINK_PATH = 3500  # characters of a link's own resolved path


def unpack(stream: BinaryIO, directory: Path) -> None:
    """Unpacks the archive into a directory.

    Raises InvalidArgument if it is malformed or unsafe, and ResourceExhausted if it is too large or the disk is full.
    """
    try:
        with tarfile.open(fileobj=stream) as tar, Unpacker(str(directory), owner=None) as unpacker:
            _extract(tar, directory, unpacker)
    except (tarfile.FilterError, UnsafeArchive) as error:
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
        # The `data` filter accepts any link whose path exceeds the kernel's limit, because it cannot resolve it.
        if member.issym() and len(os.path.realpath(directory / member.name)) > MAX_LINK_PATH:
            raise InvalidArgument(f"the build context has links in paths of more than {MAX_LINK_PATH} characters")
        content = tar.extractfile(member) if member.isreg() else None
        unpacker.add(tarfile.data_filter(member, str(directory)), content)
