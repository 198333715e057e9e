"""Writes and reads the file format of Debian's packages, deb(5): an ar archive of a version and two tar archives."""

import email
import hashlib
import io
import tarfile
from collections.abc import Mapping
from compression import zstd
from pathlib import PurePosixPath
from typing import IO

type Tree = Mapping[str, bytes | PurePosixPath]  # by path without the first slash: a file's content, or a link's target

_START = b"!<arch>\n"
_FORMAT = b"2.0\n"
_HEADER_BYTES = 60
_MAX_CONTROL_BYTES = 16 << 20


def write(stream: IO[bytes], fields: Mapping[str, str], scripts: Tree, files: Tree, modified: int) -> None:
    """Adds the size and the checksums of `files`. All files belong to root, and have the time `modified`."""
    contents = {path: data for path, data in sorted(files.items()) if isinstance(data, bytes)}
    fields = {"Installed-Size": str(sum(len(data) // 1024 + 1 for data in contents.values())), **fields}
    sums = (f"{hashlib.md5(data, usedforsecurity=False).hexdigest()}  {path}\n" for path, data in contents.items())
    control = {
        "control": "".join(f"{name}: {value}\n" for name, value in fields.items()).encode(),
        "md5sums": "".join(sums).encode(),
        **scripts,
    }
    stream.write(_START)
    for name, data in (
        ("debian-binary", _FORMAT),
        ("control.tar", _tar(control, modified)),
        ("data.tar.zst", zstd.compress(_tar(files, modified))),  # xz takes many times as long
    ):
        stream.write(f"{name:<16}{modified:<12}{0:<6}{0:<6}{100644:<8}{len(data):<10}`\n".encode())
        stream.write(data + b"\n" * (len(data) % 2))


def read_fields(stream: IO[bytes]) -> dict[str, str]:
    """The fields of a package that `write` made. Raises ValueError for other files, and for incomplete ones."""
    if stream.read(len(_START)) != _START:
        raise ValueError("no ar archive")
    stream.seek(_HEADER_BYTES + len(_FORMAT), io.SEEK_CUR)
    control = stream.read(min(_next_size(stream), _MAX_CONTROL_BYTES))
    if _next_size(stream) + stream.tell() > stream.seek(0, io.SEEK_END):
        raise ValueError("incomplete")
    try:
        with tarfile.open(fileobj=io.BytesIO(control), mode="r:") as archive:
            text = archive.extractfile("./control") or io.BytesIO()
            return dict(email.message_from_string(text.read().decode()))
    except (tarfile.TarError, KeyError) as error:
        raise ValueError("no control file") from error


def _next_size(stream: IO[bytes]) -> int:
    return int(stream.read(_HEADER_BYTES)[48:58])


def _tar(files: Tree, modified: int) -> bytes:
    directories = {str(parent) for path in files for parent in PurePosixPath(path).parents} - {"."}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for path in sorted({"", *directories, *files}):
            member, content = tarfile.TarInfo(f"./{path}"), files.get(path)
            member.mtime, member.uname, member.gname = modified, "root", "root"
            if content is None:
                member.type, member.mode = tarfile.DIRTYPE, 0o755
            elif isinstance(content, PurePosixPath):
                member.type, member.mode, member.linkname = tarfile.SYMTYPE, 0o777, str(content)
            else:
                is_program = PurePosixPath(path).parent.name == "bin" or (
                    content.startswith(b"#!") and not path.endswith(".py")
                )
                member.size, member.mode = len(content), 0o755 if is_program else 0o644
            archive.addfile(member, io.BytesIO(content) if isinstance(content, bytes) else None)
    return buffer.getvalue()
