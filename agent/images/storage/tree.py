"""Creates the members of a layer's archive in a new directory, as buildah's overlay driver would.

The members are not verified yet. Two rules keep them inside the directory: each parent of a path is a directory that this
module has made, and nothing is ever replaced. So no path leads through a link.
The few archives that need more raise ValueError or OSError, and are left to buildah.

Paths are bytes, because `Path` would double the time for many small files.
"""
# ruff: noqa: PTH101, PTH102, PTH123, PTH211

import io
import os
import stat
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path
from typing import IO

from agent.host.disk import check_room

MAX_DIRECTORY_BYTES = 64 << 20  # of their paths in memory; one name can imply a thousand directories
_WHITEOUT, _OPAQUE = b".wh.", b".wh..wh..opq"
_XATTR = "SCHILY.xattr."
_PLAIN_XATTRS = ("security.capability", "user.")
_SPECIAL_FILES = {tarfile.CHRTYPE: stat.S_IFCHR, tarfile.BLKTYPE: stat.S_IFBLK, tarfile.FIFOTYPE: stat.S_IFIFO}
_REGULAR_FILES = (tarfile.REGTYPE, tarfile.AREGTYPE)
_MAX_SECONDS = (1 << 63) // 10**9


def parse(header: bytes, size: int) -> tarfile.TarInfo:
    """Reads the header of one member of a tar archive.

    Raises ValueError unless the blocks describe exactly one member, with `size` bytes of content."""
    try:
        archive = tarfile.TarFile(fileobj=io.BytesIO(header), encoding="utf-8")
        member = archive.next()
    except (tarfile.TarError, RecursionError, IndexError) as error:
        raise ValueError(f"a header is damaged: {error}") from error
    if member is None or member.offset_data != len(header) or member.size != size:
        raise ValueError("a header does not fit its entry")
    require_plain(member, archive)
    return member


def require_plain(member: tarfile.TarInfo, archive: tarfile.TarFile) -> None:
    """Raises ValueError if the member is sparse, has global headers, or has content although it is no file."""
    is_plain = member.size == 0 or (member.size > 0 and member.type in _REGULAR_FILES)
    if not is_plain or member.sparse is not None or archive.pax_headers:
        raise ValueError(f"{member.name!r} has an unusual header")


def name_of(member: tarfile.TarInfo) -> bytes:
    return _encoded(member.name) + (b"/" if member.isdir() else b"")


class Tree:
    """Writes the members of a layer into a directory.

    Call `finish` after the last member. The methods block, and also raise ResourceExhausted."""

    def __init__(self, root: Path) -> None:
        root.mkdir()
        self._disk, self._root = root, bytes(root)
        self._directories: dict[bytes, int | None] = {self._root: None}  # with their times in nanoseconds
        self._directory_bytes = 0

    @contextmanager
    def file(self, member: tarfile.TarInfo) -> Iterator[IO[bytes]]:
        """Creates a regular file, for the caller to fill."""
        path = self._path(name_of(member))
        if path.rpartition(b"/")[2].startswith(_WHITEOUT):
            raise ValueError(f"the whiteout {member.name!r} has content")
        check_room(self._disk, member.size)
        with open(path, "xb") as file:
            yield file
        _set_attributes(path, member)

    def add(self, member: tarfile.TarInfo) -> None:
        """Creates a member without content."""
        path = self._path(name_of(member))
        parent, _, name = path.rpartition(b"/")
        check_room(self._disk)
        if path == self._root:  # the store chooses its attributes
            return
        if name == _OPAQUE:
            os.setxattr(parent, "trusted.overlay.opaque", b"y")
        elif name.startswith(_WHITEOUT):
            hidden = b"%s/%s" % (parent, name.removeprefix(_WHITEOUT))
            os.mknod(hidden, stat.S_IFCHR, 0)
            os.lchown(hidden, member.uid, member.gid)
        elif member.islnk():
            self._link(path, member)
        else:
            self._create(path, member)
            _set_attributes(path, member)

    def finish(self) -> None:
        """Sets the times of directories, which changed with each new file."""
        for path, time in self._directories.items():
            if time is not None:
                os.utime(path, ns=(time, time))

    def _create(self, path: bytes, member: tarfile.TarInfo) -> None:
        if member.isdir():
            self._make_directory(path)
            self._directories[path] = _time_of(member)
        elif member.issym():
            os.symlink(_encoded(member.linkname), path)
        elif member.type in _REGULAR_FILES:
            os.mknod(path, stat.S_IFREG)
        elif member.type in _SPECIAL_FILES:
            os.mknod(path, _SPECIAL_FILES[member.type], os.makedev(member.devmajor, member.devminor))
        else:
            raise ValueError(f"{member.name!r} has an unusual type")

    def _link(self, path: bytes, member: tarfile.TarInfo) -> None:
        """Creates a hard link. A link with other attributes than its file is left to buildah, which applies them to both."""
        os.link(self._path(_encoded(member.linkname)), path, follow_symlinks=False)
        status = os.lstat(path)
        has = (status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode), status.st_mtime_ns)
        if has != (member.uid, member.gid, stat.S_IMODE(member.mode), _time_of(member)) or _xattrs_of(member):
            raise ValueError(f"the hard link {member.name!r} has attributes of its own")

    def _path(self, name: bytes) -> bytes:
        """Returns the path on the host, and makes its missing parents."""
        path = self._root
        for part in name.split(b"/"):
            if part == b"..":
                raise ValueError(f"the name {name!r} leads out of its directory")
            if part not in (b"", b"."):
                self._make_directory(path)
                path += b"/" + part
        return path

    def _make_directory(self, path: bytes) -> None:
        if path not in self._directories:
            self._directory_bytes += len(path)
            if self._directory_bytes > MAX_DIRECTORY_BYTES:
                raise ValueError("there are too many directories")
            os.mkdir(path)
            os.chown(path, 0, 0)
            os.chmod(path, 0o755 | os.lstat(path).st_mode & stat.S_ISGID)
            self._directories[path] = None


def _set_attributes(path: bytes, member: tarfile.TarInfo) -> None:
    os.lchown(path, member.uid, member.gid)  # first, because it clears setuid and capabilities
    if not member.issym():
        os.chmod(path, stat.S_IMODE(member.mode))
    for name, value in _xattrs_of(member).items():
        if not name.startswith(_PLAIN_XATTRS):
            raise ValueError(f"{member.name!r} has the unusual attribute {name!r}")
        os.setxattr(path, name, value, follow_symlinks=False)
    time = _time_of(member)
    os.utime(path, ns=(time, time), follow_symlinks=False)


def _xattrs_of(member: tarfile.TarInfo) -> dict[str, bytes]:
    records = member.pax_headers.items()
    return {key.removeprefix(_XATTR): _encoded(value) for key, value in records if key.startswith(_XATTR) and value}


def _time_of(member: tarfile.TarInfo) -> int:
    """A member's modification time in nanoseconds, which tarfile's float would round.

    As in buildah, a time after 2262 becomes 0. So does one before 1970, except that of a symbolic link."""
    if abs(member.mtime) > _MAX_SECONDS or (member.mtime < 0 and not member.issym()):
        return 0
    return int(Decimal(member.pax_headers.get("mtime", member.mtime)).scaleb(9))


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
