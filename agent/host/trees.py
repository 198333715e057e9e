"""Measures, links, changes the owner of, and removes directory trees: `python -m agent.host.trees ACTION ARGUMENT…`.

Containers wrote these trees. So the walk follows no symbolic link, and its depth is limited neither by the length of a path
nor by the number of descriptors. It runs as a process, which `disk` can kill at a deadline.
"""

import errno
import os
import sys
from collections.abc import Callable, Iterator, Sequence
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


def walk(cursor: Cursor, *, one_file_system: bool = False) -> Iterator[tuple[str, os.stat_result, bool]]:
    """Yields the name and status of each entry, and whether the cursor has just entered it.

    A directory comes twice: with the cursor in it, and after its content with the cursor beside it. Skips what vanishes."""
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
                if one_file_system and entered and status.st_dev != entered[0][1].st_dev:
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


def sizes(*roots: str) -> None:
    """Prints the bytes of each tree. A file with several names counts once, even if they are in several trees."""
    _print_sums(roots, lambda status: status.st_size, set())


def data(*roots: str) -> None:
    """Like `sizes`, but without the holes of sparse files."""
    _print_sums(roots, lambda status: min(status.st_size, status.st_blocks * 512), set())


def apart(*roots: str) -> None:
    """Like `sizes` for each tree by itself."""
    for root in roots:
        sizes(root)


def files(*roots: str) -> None:
    """Like `apart`, but directories count nothing."""
    for root in roots:
        _print_sums([root], lambda status: 0 if S_ISDIR(status.st_mode) else status.st_size, set())


def _print_sums(roots: Sequence[str], size_of: Callable[[os.stat_result], int], counted: set[tuple[int, int]]) -> None:
    """Prints the size of each tree, or after an error the sum so far."""
    for root in roots:
        total = 0
        try:
            with Cursor(root) as cursor:
                for _, status, is_entered in walk(cursor, one_file_system=True):
                    if is_entered:
                        continue
                    if status.st_nlink > 1 and not S_ISDIR(status.st_mode):
                        if (file := (status.st_dev, status.st_ino)) in counted:
                            continue
                        counted.add(file)
                    total += size_of(status)
        except OSError as error:
            sys.stderr.write(f"{root}: {error}\n")
        sys.stdout.write(f"{total}\n")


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
    """Removes all that it can, and then raises the first error."""
    failure: OSError | None = None
    with Cursor(root) as cursor:
        for name, status, is_entered in walk(cursor):
            try:
                if not is_entered:
                    (os.rmdir if S_ISDIR(status.st_mode) else os.unlink)(name, dir_fd=cursor.directory)
            except OSError as error:
                failure = failure or error
    if failure is not None:
        raise failure


if __name__ == "__main__":
    actions: dict[str, Callable[..., None]] = {
        each.__name__: each for each in (sizes, data, apart, files, link, chown, remove)
    }
    try:
        actions[sys.argv[1]](*sys.argv[2:])
    except OSError as error:
        sys.exit(str(error))
