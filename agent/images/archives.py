"""Reads archives of images in the format of `docker save`: one tar file with several images."""

import json
import lzma
import posixpath
import re
import tarfile
import zlib
from collections.abc import Mapping
from compression.zstd import ZstdError
from gzip import BadGzipFile
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from swarm.basics.errors import InvalidArgument, ResourceExhausted, SwarmError

from agent.host.disk import check_room, disk_error
from agent.images.contexts import StrictMember
from agent.images.messages import explain

_LIST = "manifest.json"
_INDEX = "index.json"  # of OCI's format
LISTS = (_LIST, _INDEX)
_BESIDE_LIST = re.compile(r"oci-layout|[0-9a-f]{64}(/layer)?\.tar")  # a web site may have a manifest.json too
MAX_LIST_BYTES = 4 << 20
MAX_MEMBERS = 50_000  # files in an archive of images; each layer needs only a few
_MAX_LINKS = 8
_PIECE_BYTES = 1 << 20
_DAMAGED = (tarfile.TarError, zlib.error, lzma.LZMAError, ZstdError)

type Part = tuple[int, int] | None


class Listed(NamedTuple):
    """An image in a Docker archive. Each part is the offset and the size of a file, or None if the archive lacks it."""

    names: list[str]
    config: Part
    layers: list[Part]


def images(
    archive: BinaryIO, max_members: int = MAX_MEMBERS, max_list_bytes: int = MAX_LIST_BYTES
) -> list[Listed] | None:
    """Returns the images of a Docker archive, or None for an OCI archive, which buildah reads itself.

    Raises InvalidArgument if the file is not an archive of images, and OSError.
    """
    if not archive.read(1):
        raise _no_images("it is empty")
    archive.seek(0)
    try:
        with tarfile.open(fileobj=archive) as opened:
            members = _members_of(opened, max_members)
            content = _list_of(opened, members, max_list_bytes)
        return None if content is None else [_listed(entry, members) for entry in json.loads(content)]
    except tarfile.ReadError as error:
        if "unexpected end of data" in str(error):
            raise _no_images("it is truncated") from error
        raise _no_images("it is not a tar file") from error
    except EOFError as error:
        raise _no_images("it is truncated") from error
    except _DAMAGED as error:
        raise damaged(error) from error
    except (ValueError, TypeError, AttributeError, RecursionError) as error:  # RecursionError: deeply nested JSON
        raise _no_images(f"its {_LIST} is not a list of images") from error


def decompress(archive: BinaryIO, target: BinaryIO, disk: Path) -> bool:
    """Writes the tar file in a compressed archive to `target`, which is on `disk`. False if it is not compressed.

    The offsets of `images` count in that file. Also, buildah 1.28 loses the end of some gzip files.
    Raises InvalidArgument and ResourceExhausted.
    """
    archive.seek(0)
    try:
        with tarfile.open(fileobj=archive) as opened:
            plain: Any = opened.fileobj
            if plain is archive:
                return False
            plain.seek(0)
            while piece := plain.read(_PIECE_BYTES):
                check_room(disk, len(piece))
                target.write(piece)
            target.flush()
    except EOFError as error:
        raise _no_images("it is truncated") from error
    except _DAMAGED as error:
        raise damaged(error) from error
    except OSError as error:  # gzip and bz2 raise this too
        raise disk_error(error, "this node", damaged(error)) from error
    return True


def repack_root(archive: BinaryIO, layer: BinaryIO) -> None:
    """Writes a root filesystem as a layer. Raises InvalidArgument if it is no intact tar file, and OSError.

    A layer must not be compressed. It must not have sparse files either, because the store cannot rebuild such an archive."""
    if not archive.read(1):
        raise _no_root("it is empty")
    archive.seek(0)
    reason, has_list, has_layers = "it is not a tar file", False, False
    try:
        with (
            tarfile.open(fileobj=archive, tarinfo=StrictMember) as source,
            tarfile.open(fileobj=layer, mode="w", format=tarfile.PAX_FORMAT) as target,
        ):
            reason = "it is truncated or damaged"
            while (member := source.next()) is not None:
                name = posixpath.normpath(member.name)
                has_list = has_list or name in LISTS
                has_layers = has_layers or _BESIDE_LIST.fullmatch(name) is not None
                if has_list and has_layers:
                    raise InvalidArgument(
                        "the input is an image archive, not a root filesystem; use `image load` for it"
                    )
                content = source.extractfile(member) if member.isreg() else None
                member.type = tarfile.REGTYPE if member.isreg() else member.type
                member.pax_headers = {key: value for key, value in member.pax_headers.items() if ".xattr." in key}
                target.addfile(member, content)
                for tar in (source, target):
                    tar.members.clear()  # type: ignore[attr-defined]  # tarfile would keep all members in memory
    except (EOFError, ValueError, OverflowError, RecursionError, BadGzipFile, *_DAMAGED) as error:
        raise _no_root(reason) from error


def _no_root(reason: str) -> InvalidArgument:
    return InvalidArgument(f"the input is not a root filesystem: {reason}; send one packed with tar")


def unreadable(subject: str, stderr: str) -> SwarmError:
    """Returns the error for an archive that buildah failed to read."""
    error = explain(subject, stderr)
    reason = stderr.rpartition("\n")[2].removeprefix("Error: ")  # `explain` would blame a registry
    return error if isinstance(error, ResourceExhausted) else damaged(reason)


def damaged(reason: object) -> InvalidArgument:
    return _no_images(f"it is damaged ({reason})")


def _no_images(reason: str) -> InvalidArgument:
    return InvalidArgument(
        f"the input is not an image archive: {reason}; "
        "send one that `image save` (or docker save) wrote, with --input FILE or through a pipe"
    )


def _members_of(opened: tarfile.TarFile, max_members: int) -> dict[str, tarfile.TarInfo]:
    """The files of the archive, by their normalized names.

    The archive is untrusted, so the number of its files is limited."""
    members = {}
    for number, member in enumerate(opened):
        if number >= max_members:
            raise _no_images(f"it has more than {max_members} files")
        members[posixpath.normpath(member.name)] = member
    return members


def _list_of(opened: tarfile.TarFile, members: Mapping[str, tarfile.TarInfo], max_list_bytes: int) -> bytes | None:
    """Returns Docker's list of images, or None if the archive has an OCI index instead."""
    if (member := members.get(_LIST)) is not None and member.isfile():
        if member.size > max_list_bytes:
            raise _no_images(f"its {_LIST} is larger than {max_list_bytes >> 20} MiB")
        content = opened.extractfile(member)
        return content.read() if content is not None else None
    if _INDEX not in members:
        raise _no_images(f"it has neither {_LIST} nor {_INDEX}; a root filesystem is for `image import`")
    return None


def _listed(entry: Any, members: Mapping[str, tarfile.TarInfo]) -> Listed:
    names = [str(name) for name in entry.get("RepoTags") or ()]
    layers = [_part(path, members) for path in entry.get("Layers") or ()]
    return Listed(names, _part(entry.get("Config", ""), members), layers)


def _part(path: str, members: Mapping[str, tarfile.TarInfo]) -> Part:
    """Follows links: Docker stores equal layers once."""
    for _ in range(_MAX_LINKS):
        if (member := members.get(posixpath.normpath(path))) is None:
            break
        if member.isfile() and member.sparse is None:
            return member.offset_data, member.size
        path = posixpath.join(posixpath.dirname(path) if member.issym() else "", member.linkname)
    return None
