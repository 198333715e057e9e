"""Creates the files of COPY and ADD.

The caller passes paths whose parents are real directories. The last name is never followed: a file or link that is there
is replaced. Paths are strings, because `Path` would double the time for many small files.
"""
# ruff: noqa: PTH101, PTH102, PTH108, PTH211

import errno
import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition
from swarm.builds.patterns import lstat
from swarm.host.unpacking import Owner

from agent.host.disk import check_room

CAPABILITIES = "security.capability"  # the only extended attribute that Docker keeps in layers
_ROOM_CHECK_BYTES = 16 << 20
_BYTES_PER_FILE = 4096


class Attributes(NamedTuple):
    permissions: int
    owner: Owner
    modified_ns: int


def capabilities_of(file: int) -> bytes:
    try:
        return os.getxattr(file, CAPABILITIES)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise
        return b""


class Writer:
    """Writes below `root`, with paths relative to it. Call `finish` at the end. Raises OSError, SwarmError.

    With `replace`, a directory may take the place of a file or link, and the other way round."""

    def __init__(self, root: str, *, replace: bool) -> None:
        self._root = root.rstrip("/")
        self._replace = replace
        self._directory_times: dict[str, int] = {}
        self._unchecked_bytes = 0

    def parents(self, path: str, owner: Owner | None) -> None:
        """Creates the missing directories of a path, including the last one."""
        here = ""
        for name in filter(None, path.split("/")):
            here = f"{here}/{name}" if here else name
            if self._make_directory(here):
                if owner is not None:
                    os.chown(f"{self._root}/{here}", *owner)
                inherited = os.lstat(f"{self._root}/{here}").st_mode & stat.S_ISGID
                os.chmod(f"{self._root}/{here}", 0o755 | inherited)

    def directory(self, path: str, attributes: Attributes, *, keep_existing: bool = False) -> None:
        if self._make_directory(path) or not keep_existing:
            os.chown(f"{self._root}/{path}", *attributes.owner)
            os.chmod(f"{self._root}/{path}", attributes.permissions)
            self._directory_times[path] = attributes.modified_ns

    def file(
        self, path: str, attributes: Attributes, size: int, fill: Callable[[int], None], capabilities: bytes
    ) -> None:
        """Creates a regular file. `fill` writes the content to a descriptor."""
        self._reserve(size)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        try:
            file = os.open(f"{self._root}/{path}", flags, 0o600)
        except FileExistsError:
            file = os.open(self._vacated(path), flags, 0o600)
        try:
            fill(file)
            os.fchown(file, *attributes.owner)  # first, because it clears setuid and capabilities
            os.fchmod(file, attributes.permissions)
            if capabilities:
                os.setxattr(file, CAPABILITIES, capabilities)
            os.utime(file, ns=(attributes.modified_ns, attributes.modified_ns))
        finally:
            os.close(file)

    def symbolic_link(self, path: str, attributes: Attributes, target: str) -> None:
        self._reserve(0)
        link = self._vacated(path)
        os.symlink(target, link)
        os.lchown(link, *attributes.owner)
        os.utime(link, ns=(attributes.modified_ns, attributes.modified_ns), follow_symlinks=False)

    def hard_link(self, path: str, existing: str) -> None:
        if path != existing:
            os.link(f"{self._root}/{existing}", self._vacated(path), follow_symlinks=False)

    def special_file(self, path: str, attributes: Attributes, kind: int, device: int) -> None:
        """A device or a named pipe. `kind` is one of stat's S_IF constants."""
        self._reserve(0)
        node = self._vacated(path)
        os.mknod(node, kind | 0o600, device)
        os.chown(node, *attributes.owner)
        os.chmod(node, attributes.permissions)
        os.utime(node, ns=(attributes.modified_ns, attributes.modified_ns))

    def finish(self) -> None:
        """Sets the times of directories, which changed with each new file."""
        for path, time in self._directory_times.items():
            os.utime(f"{self._root}/{path}", ns=(time, time), follow_symlinks=False)
        self._directory_times.clear()

    def _make_directory(self, path: str) -> bool:
        """Makes sure that the path is a directory, and returns whether it is new."""
        status = lstat(f"{self._root}/{path}")
        if status is not None and stat.S_ISDIR(status.st_mode):
            return False
        if status is not None and not self._replace:
            kind = "a symbolic link" if stat.S_ISLNK(status.st_mode) else "a file"
            raise FailedPrecondition(f'cannot create the directory "/{path}": the image has {kind} there')
        self._reserve(0)
        os.mkdir(self._vacated(path), 0o700)
        return True

    def _vacated(self, path: str) -> str:
        """Removes what is at the path, and returns the path on the host."""
        full = f"{self._root}/{path}"
        try:
            os.unlink(full)
        except FileNotFoundError:
            pass
        except IsADirectoryError:
            if not self._replace or not path:
                raise FailedPrecondition(f'cannot replace the directory "/{path}" with a file') from None
            self.finish()  # while the directories still exist
            shutil.rmtree(full)
        return full

    def _reserve(self, size: int) -> None:
        self._unchecked_bytes += size + _BYTES_PER_FILE
        if self._unchecked_bytes > _ROOM_CHECK_BYTES:
            self._unchecked_bytes = 0
            check_room(Path(self._root or "/"), size)
