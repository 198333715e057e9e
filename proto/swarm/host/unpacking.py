"""Unpacks tar archives from untrusted sources, and writes nothing outside of the target directory.

Every path is opened one directory at a time, beginning at the target. Symbolic links on the way are followed only while
they lead to places below the target. So neither links in the archive nor links that another program makes meanwhile lead
outside. The links themselves stay as they are, because in a copy of `/etc` they belong to the container's `/`.

Only files, directories and links are unpacked. A device would give access to this host's hardware, and programs block
forever when they open a named pipe.
"""

import contextlib
import errno
import os
import shutil
import stat
import tarfile
from typing import IO, Any

type Owner = tuple[int, int]  # uid and gid

# Permissions that a file may bring along.
PLAIN = 0o755  # like `cp` with an ordinary umask
SHARED = 0o1777  # for containers, whose programs may rely on world-writable directories
EXACT = 0o7777  # for containers, if the owners are kept too
_SET_ID = stat.S_ISUID | stat.S_ISGID

_MAX_LINKS = 40  # followed in one path, as in Linux
READ_BYTES = 1 << 16  # of a file's content at once
_HOLE = bytes(READ_BYTES)


class UnsafeArchive(tarfile.TarError):
    """The archive contains something that is not unpacked. The message is a sentence for the user."""


def check_name(member: Any) -> None:
    """Raises UnsafeArchive if the name leads out of the target directory."""
    name = member.name
    if name.startswith("/") or ".." in name.split("/") or "\0" in name + member.linkname:
        raise UnsafeArchive(f"the archive contains the name {name!r}, which leads out of the target directory")


class Unpacker:
    """Writes the members of an archive into the directory `target`. Use it as a context: its end sets the times and
    permissions of the new directories, which until then only their owner may read.

    `owner` gets all files. If it is None, they keep the owners in the archive, as far as this process may set them.

    With `replace`, a file may take the place of a directory with all its content, and a directory that of a file."""

    def __init__(self, target: str, owner: Owner | None, permissions: int = PLAIN, *, replace: bool = False) -> None:
        self._target = os.path.realpath(target)
        self._root = os.open(target, os.O_RDONLY | os.O_DIRECTORY)
        self._owner = owner
        self._permissions = permissions
        self._replace = replace
        self._directories: list[Any] = []

    def __enter__(self) -> Unpacker:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            for member in reversed(self._directories):  # what is inside comes first
                with contextlib.suppress(OSError, OverflowError, ValueError):  # removed meanwhile, or an odd time
                    directory = self._opened(member.name)
                    try:
                        self._set_attributes(directory, member)
                    finally:
                        os.close(directory)
        finally:
            os.close(self._root)

    def add(self, member: Any, content: IO[bytes] | None) -> None:
        """Writes one member, a `TarInfo`. `content`: of a regular file. Directories that exist already keep their
        permissions and owner; files are replaced. Raises UnsafeArchive, OSError."""
        check_name(member)
        parts = [part for part in member.name.split("/") if part not in ("", ".")]
        if not parts:
            return  # the target itself
        try:
            parent = self._opened("/".join(parts[:-1]), create=True)
            try:
                self._write(member, parent, parts[-1], content)
            finally:
                os.close(parent)
        except OSError as error:
            raise OSError(error.errno, error.strerror, f"{self._target.rstrip('/')}/{member.name}") from error
        except (OverflowError, ValueError) as error:  # for example a time that no clock shows
            raise UnsafeArchive(f"{member.name!r} cannot be unpacked: {error}") from error

    def _write(self, member: Any, parent: int, name: str, content: IO[bytes] | None) -> None:
        if self._replace:
            _remove_other_kind(member, parent, name)
        if member.isdir():
            self._make_directory(member, parent, name)
        elif member.issym():
            _remove(parent, name)
            os.symlink(member.linkname, name, dir_fd=parent)
            with contextlib.suppress(OSError):
                os.chown(name, *self._owner_of(member), dir_fd=parent, follow_symlinks=False)
        elif member.islnk():
            self._link(member, parent, name)
        elif member.isreg() and content is not None:
            with os.fdopen(_opened_file(parent, name), "wb") as file:
                _copy(content, file)
                file.truncate(member.size)
                self._set_attributes(file.fileno(), member)
        else:
            kind = "a named pipe" if member.isfifo() else "a device" if member.isdev() else "no file"
            raise UnsafeArchive(f"{member.name!r} is {kind}; only files, directories and links are unpacked")

    def _make_directory(self, member: Any, parent: int, name: str) -> None:
        try:
            os.mkdir(name, 0o700, dir_fd=parent)
            self._directories.append(member)
        except FileExistsError:
            os.close(self._opened(member.name))  # fails if it is no directory, or a link that leads outside

    def _link(self, member: Any, parent: int, name: str) -> None:
        directory, _, source = member.linkname.rstrip("/").rpartition("/")
        if member.linkname.startswith("/") or source in ("", ".", ".."):
            raise self._outside(member.name)
        try:
            beside = self._opened(directory)
            try:
                found = os.stat(source, dir_fd=beside, follow_symlinks=False)
                if _same(found, parent, name):
                    return
                _remove(parent, name)
                os.link(source, name, src_dir_fd=beside, dst_dir_fd=parent, follow_symlinks=False)
            finally:
                os.close(beside)
        except FileNotFoundError as error:
            raise UnsafeArchive(
                f"{member.name!r} is the same file as {member.linkname!r}, which is not in the archive before it"
            ) from error

    def _opened(self, path: str, *, create: bool = False) -> int:
        """Opens a directory below the target. `create`: with the directories that are missing."""
        left, done = path.split("/")[::-1], list[str]()
        links = 0
        here = os.dup(self._root)
        try:
            while left:
                part = left.pop()
                if part in ("", "."):
                    continue
                if part == "..":  # from a link: walk again from the target, but not into the last directory
                    if not done:
                        raise self._outside(path)
                    left += done[:-1][::-1]
                    here, done = _replaced(here, os.dup(self._root)), []
                    continue
                try:
                    here = _replaced(here, _directory(here, part, create))
                    done.append(part)
                except OSError:
                    links += 1
                    if links > _MAX_LINKS or not _is_link(here, part):
                        raise
                    link = os.readlink(part, dir_fd=here)
                    if link.startswith("/"):
                        link = self._below_target(link, path)
                        here, done = _replaced(here, os.dup(self._root)), []
                    left += link.split("/")[::-1]
        except BaseException:
            os.close(here)
            raise
        return here

    def _below_target(self, link: str, path: str) -> str:
        """The path of an absolute link, relative to the target."""
        target = self._target.rstrip("/") + "/"
        if not f"{link}/".startswith(target):
            raise self._outside(path)
        return link[len(target) :]

    def _outside(self, name: str) -> UnsafeArchive:
        return UnsafeArchive(f"{name!r} leads through a link out of {self._target}; nothing is written there")

    def _owner_of(self, member: Any) -> Owner:
        """The uid and gid to give to a member; -1 leaves the owner as it is."""
        uid, gid = self._owner or (member.uid, member.gid)
        return (-1 if uid is None else uid), (-1 if gid is None else gid)

    def _set_attributes(self, descriptor: int, member: Any) -> None:
        """Sets what the file system and the user's rights allow."""
        mode = (0o755 if member.mode is None else member.mode) & self._permissions
        try:
            os.fchown(descriptor, *self._owner_of(member))
        except OSError, OverflowError:
            mode &= ~_SET_ID  # it would run with the rights of another user
        with contextlib.suppress(OSError):
            os.fchmod(descriptor, mode)
        with contextlib.suppress(OSError):
            os.utime(descriptor, (member.mtime, member.mtime))


def _directory(parent: int, name: str, create: bool) -> int:
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
    try:
        return os.open(name, flags, dir_fd=parent)
    except FileNotFoundError:
        if not create:
            raise
        os.mkdir(name, dir_fd=parent)
        return os.open(name, flags, dir_fd=parent)


def _replaced(before: int, after: int) -> int:
    os.close(before)
    return after


def _is_link(parent: int, name: str) -> bool:
    return stat.S_ISLNK(os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode)


def _same(found: os.stat_result, parent: int, name: str) -> bool:
    """Whether `name` is this file already. Replacing it would lose the content."""
    with contextlib.suppress(FileNotFoundError):
        return os.path.samestat(found, os.stat(name, dir_fd=parent, follow_symlinks=False))
    return False


def _remove(parent: int, name: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(name, dir_fd=parent)


def _remove_other_kind(member: Any, parent: int, name: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        kind = os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode
        if stat.S_ISDIR(kind) and not member.isdir():
            shutil.rmtree(name, dir_fd=parent)
        elif stat.S_ISREG(kind) and member.isdir():
            os.unlink(name, dir_fd=parent)


def _opened_file(parent: int, name: str) -> int:
    """An empty file to write. Writes into a file that exists, as `cp` does, because a container's mounted files cannot be
    replaced. But links and files with further names are replaced, because a write would change other files too."""
    try:
        if stat.S_ISREG(os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode):
            file = os.open(name, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
            found = os.fstat(file)
            if stat.S_ISREG(found.st_mode) and found.st_nlink == 1:
                os.ftruncate(file, 0)
                return file
            os.close(file)
    except OSError as error:
        if error.errno == errno.EROFS:
            raise
    _remove(parent, name)
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)


def _copy(content: IO[bytes], file: IO[bytes]) -> None:
    """Copies the content to the file. Runs of zeros become holes, so that sparse files stay small."""
    while piece := content.read(READ_BYTES):
        if piece == _HOLE:
            file.seek(READ_BYTES, os.SEEK_CUR)
        else:
            file.write(piece)
