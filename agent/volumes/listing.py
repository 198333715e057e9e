"""Lists a volume's files with their inodes and ctimes, and later finds the files that have changed since that list.

A list has one record `VERSION TIME PATH` for each name, ended by a zero byte. Parents come first, and the root has an empty
path. VERSION is the inode and its ctime, which no process can set. TIME is the mtime of a regular file, or else the letter of
the file's type, as `find` prints them.

A file is *settled* if any further change must give it a new ctime (`capture.sync_running_writes`). A file that was written very
recently is not. It has a new random VERSION in each list, so it always appears to have changed.

The work on each file runs in separate processes (`main`), so that several cores can share it.

inotify and fanotify would be quicker, but they miss writes to mapped files, which would silently damage a database's copy.
"""

import errno
import os
import stat
import sys
from collections.abc import Iterator
from typing import NamedTuple

_CHUNK_BYTES = 1 << 20
PATH_GONE_ERRNOS = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


class SettledFiles(NamedTuple):
    """Says which files are *settled*: no write to them is still running, so any further change gives them a new ctime.
    By default, no file is settled."""

    before: float = 0.0  # those with a lower ctime
    but: frozenset[int] = frozenset()  # except these inodes, in which a write may still be running

    def includes(self, status: os.stat_result) -> bool:
        return status.st_ctime < self.before and status.st_ino not in self.but


class Tree:
    """Opens the directories below a volume's root without following symbolic links.

    So a container cannot lead the agent out of the volume by replacing a directory with a link. The most recently opened
    directory and its parents stay open, so a `Tree` does not notice if they are moved."""

    def __init__(self, root: str) -> None:
        self._names: list[bytes] = []
        self._handles = [os.open(root, os.O_RDONLY | os.O_DIRECTORY)]

    def __enter__(self) -> Tree:
        return self

    def __exit__(self, *_: object) -> None:
        for handle in self._handles:
            os.close(handle)

    def directory(self, path: bytes) -> int | None:
        """Opens the directory at the relative `path`. None if there is no such directory. Raises OSError.

        The descriptor is valid until the next call."""
        names = path.split(b"/") if path else []
        while self._names != names[: len(self._names)]:
            self._names.pop()
            os.close(self._handles.pop())
        for name in names[len(self._names) :]:
            try:
                self._handles.append(
                    os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=self._handles[-1])
                )
            except OSError as error:
                if error.errno not in PATH_GONE_ERRNOS:
                    raise
                return None
            self._names.append(name)
        return self._handles[-1]

    def names(self, path: bytes) -> list[bytes]:
        """The entries of a directory. Raises OSError."""
        handle = self.directory(path)
        return [] if handle is None else os.listdir(b"/proc/self/fd/%d" % handle)  # noqa: PTH208

    def walk(self) -> Iterator[tuple[bytes, os.stat_result]]:
        """Yields the path and `lstat` result of each file and directory below the root, parents first.

        It skips entries that are deleted during the walk. Raises OSError."""
        waiting = [b""]
        while waiting:
            parent = waiting.pop()
            handle = self.directory(parent)
            if handle is None:
                continue
            for name in self.names(parent):
                try:
                    status = os.lstat(name, dir_fd=handle)
                except FileNotFoundError:
                    continue
                yield (path := join(parent, name)), status
                if stat.S_ISDIR(status.st_mode):
                    waiting.append(path)


def split(path: bytes) -> tuple[bytes, bytes]:
    """Splits a relative path into its parent and its last component. The root's last component is `.`."""
    parent, _, name = path.rpartition(b"/")
    return parent, name or b"."


def join(parent: bytes, name: bytes) -> bytes:
    return parent + b"/" + name if parent else name


def is_safe_relative_path(path: bytes) -> bool:
    """Whether a path is relative, and has no zero byte and no empty, `.` or `..` component. It does not read the disk."""
    return not {b"", b".", b".."} & set(path.split(b"/")) and b"\0" not in path


def file_version(status: os.stat_result) -> bytes:
    """A text that changes with each change of the file: its inode and its ctime."""
    return b"%d:%d.%09d0" % (status.st_ino, *divmod(status.st_ctime_ns, 10**9))


def record(path: bytes, status: os.stat_result, settled: SettledFiles) -> bytes:
    """A file's entry in a list: its version, time and path, and a zero byte."""
    if stat.S_ISREG(status.st_mode):
        time = b"%d.%09d0" % divmod(status.st_mtime_ns, 10**9)
    else:
        time = stat.filemode(status.st_mode)[0].encode()
    return b"%b %b %b\0" % (
        file_version(status) if settled.includes(status) else os.urandom(16).hex().encode(),
        time,
        path,
    )


def read_records(descriptor: int) -> Iterator[bytes]:
    """Yields the records of the file list that is open as `descriptor`, without their terminating zero bytes."""
    rest, offset = b"", 0
    while chunk := os.pread(descriptor, _CHUNK_BYTES, offset):
        offset += len(chunk)
        *found, rest = (rest + chunk).split(b"\0")
        yield from found


def _list_records(root: str, settled: SettledFiles) -> Iterator[bytes]:
    """Yields a record for the root and for everything below it.

    A file that vanishes meanwhile is left out. Its directory then has a new ctime."""
    with Tree(root) as tree:
        yield record(b"", os.stat(root), settled)  # noqa: PTH116
        for path, status in tree.walk():
            yield record(path, status, settled)


type _EntriesByDirectory = dict[bytes, list[tuple[bytes, int, int]]]  # directory → name, inode and ctime of its entries


def _load_part_of_list(descriptor: int, index: int, shares: int) -> _EntriesByDirectory:
    """Loads part number `index` of a file list that is divided into `shares` equal parts, one for each process."""
    known: _EntriesByDirectory = {}
    for number, each in enumerate(read_records(descriptor)):
        if number // 1000 % shares == index:
            listed, _, path = each.split(b" ", 2)
            parent, name = split(path)
            inode, _, ctime = listed.partition(b":")
            numbers = (int(inode), int(ctime[:-1].replace(b".", b""))) if ctime else (-1, -1)
            known.setdefault(parent, []).append((name, *numbers))
    for entries in known.values():
        entries.sort(key=lambda entry: entry[1])  # the order of the inodes on the disk
    return known


def _find_changed_paths(root: str, known: _EntriesByDirectory) -> Iterator[bytes]:
    """Yields each path in `known` whose file is gone or has another inode or ctime. Each path ends with a zero byte.

    Containers are frozen while this runs, so it does only one system call for each file."""
    with Tree(root) as tree:
        for parent, entries in known.items():
            handle = tree.directory(parent)
            for name, inode, ctime in entries:
                try:
                    if handle is not None:
                        status = os.lstat(name, dir_fd=handle)
                        if status.st_ctime_ns == ctime and status.st_ino == inode:
                            continue
                except FileNotFoundError:
                    pass
                yield join(parent, name) + b"\0"


def main(command: str, root: str, descriptor: str, *arguments: str) -> None:
    """Runs one of two commands, as a child process of the agent.

    * `list ROOT DESCRIPTOR BEFORE [INODE...]` writes a list to the descriptor. The last arguments are those of
      `SettledFiles`.
    * `compare ROOT DESCRIPTOR INDEX SHARES` loads part INDEX of a list that is divided into SHARES parts. It answers
      each line on stdin with the paths that have changed or are gone: first a line with their length in bytes, then the
      paths, each ended by a zero byte. The root's path is `.`."""
    if command == "list":
        with open(f"/proc/self/fd/{descriptor}", "wb") as listing:  # noqa: PTH123
            listing.writelines(
                _list_records(root, SettledFiles(float(arguments[0]), frozenset(map(int, arguments[1:]))))
            )
        return
    known = _load_part_of_list(int(descriptor), *map(int, arguments))
    for _ in sys.stdin:
        paths = b"".join(_find_changed_paths(root, known))
        sys.stdout.buffer.write(b"%d\n%b" % (len(paths), paths))
        sys.stdout.flush()


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except OSError as failure:
        sys.exit(str(failure))
