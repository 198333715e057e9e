"""Measures, links, changes the owner of, and removes directory trees: `python -m agent.host.trees ACTION ARGUMENT…`.

Containers wrote these trees. So the walk follows no symbolic link, and its depth is limited neither by the length of a path
nor by the number of descriptors. It runs as a process, which `disk` can kill at a deadline.
Only removals and the sizes of small trees take a thread instead.
"""

import errno
import itertools
import math
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from stat import S_IMODE, S_ISDIR

_GONE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY


class Cursor:
    """A place in a tree. It starts in the directory that holds `root`, and keeps only one directory open."""

    def __init__(self, root: str) -> None:
        parent, self.root_name = os.path.split(root)
        self.directory = os.open(parent or os.curdir, _DIRECTORY)
        self.above: list[os.stat_result] = []

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.directory)

    def enter(self, name: str) -> None:
        here = os.fstat(self.directory)
        self._move(name)
        self.above.append(here)

    def leave(self) -> None:
        """Goes up to the parent directory.

        Raises OSError if the directory was moved meanwhile, because its new parent may be outside the tree."""
        self._move(os.pardir)
        if not os.path.samestat(os.fstat(self.directory), self.above.pop()):
            raise OSError(errno.ESTALE, "a directory was moved during the walk")

    def path(self, name: str) -> str:
        """A short path to an entry of the current directory, for calls that take no descriptor."""
        return f"/proc/self/fd/{self.directory}/{name}"

    def _move(self, name: str) -> None:
        left, self.directory = self.directory, os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=self.directory)
        os.close(left)


def walk(
    cursor: Cursor, skips: Callable[[str, os.stat_result], bool] = lambda _name, _status: False
) -> Iterator[tuple[str, os.stat_result, bool]]:
    """Yields the name and status of each entry, and whether the cursor has just entered it.

    A directory comes twice: with the cursor in it, and after its content with the cursor beside it.
    It leaves out what vanishes, and the directories below the root that it `skips`."""
    waiting = [cursor.root_name]
    entered: list[tuple[str, os.stat_result, list[str]]] = []
    while waiting or entered:
        if not waiting:
            name, status, waiting = entered.pop()
            cursor.leave()
            yield name, status, False
            continue
        name = waiting.pop()
        try:
            status = os.lstat(name, dir_fd=cursor.directory)
            if is_directory := S_ISDIR(status.st_mode):
                if entered and skips(name, status):
                    continue
                cursor.enter(name)
        except OSError as error:
            if error.errno not in _GONE:
                raise
            continue
        if is_directory:
            entered.append((name, status, waiting))
            waiting = os.listdir(cursor.directory)  # noqa: PTH208 - a descriptor
        yield name, status, is_directory


class TooManyEntries(Exception):
    pass


def sizes_of(rule: str, roots: Sequence[str], max_entries: float = math.inf) -> Iterator[int]:
    """Yields the bytes of each tree, or after an error the sum so far. See `disk.SizeRule`. Raises TooManyEntries."""
    counted, entries = set[tuple[int, int]](), itertools.count(1)
    for root in roots:
        total, counted = 0, set() if rule in ("apart", "files") else counted
        with suppress(OSError), Cursor(root) as cursor:
            for _, status, is_entered in walk(cursor, partial(_is_on_other_device, cursor)):
                if not is_entered:
                    total += _size(rule, status, counted)
                if next(entries) > max_entries:
                    raise TooManyEntries
        yield total


def _size(rule: str, status: os.stat_result, counted: set[tuple[int, int]]) -> int:
    """0 for a further name of a file. `counted` has the files with several names."""
    if S_ISDIR(status.st_mode):
        if rule == "files":
            return 0
    elif status.st_nlink > 1:
        if (file := (status.st_dev, status.st_ino)) in counted:
            return 0
        counted.add(file)
    return min(status.st_size, status.st_blocks * 512) if rule == "data" else status.st_size


def sizes(rule: str, *roots: str) -> None:
    """Prints `sizes_of`, one on each line."""
    sys.stdout.writelines(f"{size}\n" for size in sizes_of(rule, roots))


def _is_on_other_device(cursor: Cursor, _name: str, status: os.stat_result) -> bool:
    return status.st_dev != os.fstat(cursor.directory).st_dev


def link(source: str, target: str) -> None:
    """Gives `target` the directories of `source`, and hard links to its other entries. It may repeat an interrupted run."""
    with Cursor(source) as old, Cursor(target) as new:
        for name, status, is_entered in walk(old):
            if is_entered:
                _make_and_enter(new, name if new.above else new.root_name)
            elif S_ISDIR(status.st_mode):
                _copy_attributes(old.path(name), status, new.directory)
                new.leave()
            else:
                _link(name, status, old.directory, new.directory)


def _make_and_enter(cursor: Cursor, name: str) -> None:
    if not os.path.lexists(cursor.path(name)):
        os.mkdir(name, 0o700, dir_fd=cursor.directory)
    cursor.enter(name)


def _link(name: str, status: os.stat_result, source: int, target: int) -> None:
    try:
        os.link(name, name, src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)
    except FileExistsError:
        if not os.path.samestat(status, os.lstat(name, dir_fd=target)):
            os.unlink(name, dir_fd=target)
            _link(name, status, source, target)


def _copy_attributes(source: str, status: os.stat_result, target: int) -> None:
    os.chown(target, status.st_uid, status.st_gid)
    try:
        for name in os.listxattr(source, follow_symlinks=False):
            os.setxattr(target, name, os.getxattr(source, name, follow_symlinks=False))
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
    os.chmod(target, S_IMODE(status.st_mode))
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def chown(root: str, user: str, group: str) -> None:
    """Changes the owner of all files in a tree. `user` and `group` are numbers."""
    with Cursor(root) as cursor:
        for name, _, is_entered in walk(cursor):
            if not is_entered:
                os.chown(name, int(user), int(group), dir_fd=cursor.directory, follow_symlinks=False)


def remove(root: str) -> None:
    """Removes all that it can, and then raises the first error. It leaves alone what is mounted below `root`."""
    failure: OSError | None = None

    def is_done_after_removal(name: str, status: os.stat_result) -> bool:
        """False if a directory must be emptied first. A mount point is busy instead, even one of the same file system."""
        nonlocal failure
        try:
            (os.rmdir if S_ISDIR(status.st_mode) else os.unlink)(name, dir_fd=cursor.directory)
        except OSError as error:
            if error.errno == errno.ENOTEMPTY:
                return False
            if error.errno != errno.ENOENT:
                failure = failure or error
        return True

    with Cursor(root) as cursor:
        for name, status, is_entered in walk(cursor, is_done_after_removal):
            if not is_entered and not is_done_after_removal(name, status):
                failure = failure or OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY), name)
    if failure is not None:
        raise failure


if __name__ == "__main__":
    actions: dict[str, Callable[..., None]] = {each.__name__: each for each in (sizes, link, chown)}
    try:
        actions[sys.argv[1]](*sys.argv[2:])
    except OSError as error:
        sys.exit(str(error))
