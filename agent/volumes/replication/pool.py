"""Stages the files for a point-in-time copy of a volume (`capture`), and builds the directory tree from them.

The staging directory is the *pool*. Most files go there while the containers run, and the rest while they are frozen. A
file is *settled* if no write to it can still be running, so that any further change gives it a new ctime. The *file
list* (`listing`) has the inode and ctime of each file from before the copy began. A `whole` copy gets all files. A
partial copy gets only the files that have changed since that list was made.
"""

import errno
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO

from swarm.v1.copies_pb2 import FileAttributes

from agent.host.disk import check_room
from agent.volumes.blocks import files
from agent.volumes.blocks.attributes import read_attributes, write_attributes
from agent.volumes.blocks.changes import ChangedBlockTracker, track_changed_blocks
from agent.volumes.blocks.files import descriptor_path, ignoring_errnos, opened, reflink
from agent.volumes.blocks.patches import BlockPatches
from agent.volumes.blocks.ranges import intersect_ranges, split_ranges
from agent.volumes.listing import SettledFiles, Tree, file_version, join, read_records, record, split

_CHUNK_BYTES = 16 << 20
type _Found = tuple[bytes, int, os.stat_result]  # a relative path, an O_PATH descriptor and its status


@dataclass(frozen=True)
class Limits:
    """The time and size limits for capturing a volume and for a round of replication."""

    max_frozen: float = 10.0  # seconds; a copy that needs longer fails, and the containers resume
    short_pass: float = 1.0  # seconds; after a pass that took no longer, little is left
    clock_tick: float = 1.0  # seconds; file times come from a coarser clock, and some file systems keep whole seconds
    longest_write: float = 60.0  # seconds that an asynchronous direct write may take; twice the timeout of most disks
    large_bytes: int = 4 << 20  # larger files are copied ahead even if they keep changing
    compared_bytes: int = 256 << 10  # two chunks of this size stay in the CPU cache
    max_followed: int = 1000  # large files of a volume whose changed blocks are known; the largest ones
    keep_up: float = 1.0  # seconds between two updates of these files, while a capture waits for its freeze


def has_reflinks(source: Path, directory: Path) -> bool:
    """Whether files in `directory` can share their blocks with files in `source`."""
    try:
        with tempfile.TemporaryFile(dir=directory) as one, tempfile.TemporaryFile(dir=directory) as other:
            return source.stat().st_dev == directory.stat().st_dev and reflink(one.fileno(), other.fileno())
    except OSError:
        return False


class StagedFiles:
    """A scratch directory with the files for a point-in-time copy of `source`, one for each inode.

    The caller first adds files while the containers run, then adds the rest while they are frozen, and then calls
    `build`. The methods block. They raise InterruptedError once `abandoned` is set."""

    def __init__(
        self,
        source: Path,
        directory: Path,
        listing: IO[bytes],
        limits: Limits,
        patches: BlockPatches | None,
        *,
        whole: bool,
    ) -> None:
        self._limits, self._patches = limits, patches
        self.followed: set[bytes] = set()  # files that may still be written, and whose changed blocks are known
        self.directory = directory
        self.abandoned = False
        self._source, self._listing, self._whole = source, listing, whole
        self._settled = SettledFiles()
        self._listed_names: dict[bytes, bytearray] = {}  # directory → its listed entries, each followed by a slash
        self._missed: set[bytes] = set()  # listed paths that `add_listed` did not find as they were listed
        self._versions: dict[str, int] = {}  # inode → ctime
        self._updatable: set[str] = set()  # inodes whose copies are updated in place
        self._blocks: dict[str, ChangedBlockTracker] = {}  # inode → what has changed since it was copied
        self._is_frozen = False
        self._files: dict[bytes, str] = {}  # path → inode
        self._directories: dict[bytes, FileAttributes] = {}
        self._changed: dict[bytes, os.stat_result | None] = {}  # at the captured moment; None if the path is gone

    def add_listed(self, unsent: Iterable[bytes]) -> None:
        """Stages the directories in the file list. For a `whole` copy, it also stages the listed files.

        `unsent` are the files that the receiving nodes still lack. `add_before_freeze` and `add_during_freeze` treat them
        as changed."""
        self.directory.mkdir(exist_ok=True)
        wanted = {}
        for each in read_records(self._listing.fileno()):
            listed, time, path = each.split(b" ", 2)
            if path:
                parent, name = split(path)
                self._listed_names.setdefault(parent, bytearray()).extend(name + b"/")
            if self._whole or time == b"d":
                wanted[path] = listed
        self._check_room(partial(self._open_each, wanted))
        self._missed = set(wanted)
        for path, handle, status in self._open_each(wanted):
            if file_version(status) == wanted[path]:
                with ignoring_errnos(errno.ENODATA):  # an attribute was just removed, so this version is outdated
                    self._add_path(path, handle, status)
                    self._missed.remove(path)
        self._missed.update(unsent)

    def add_before_freeze(self, changed: list[bytes], settled: SettledFiles) -> None:
        """Copies the changed and new files while the containers still run. Small files that may still be written are
        left for the freeze."""
        self._settled = settled
        visit = partial(self._open_each, self._missed.union(changed), with_new=True)
        self._check_room(visit)
        self._add_settled_or_trackable_files(visit())

    def update_tracked_files(self) -> None:
        """Copies the newly changed blocks of the files whose writes are tracked (`followed`)."""
        self._add_settled_or_trackable_files(self._open_each(self.followed))

    def _add_settled_or_trackable_files(self, found: Iterator[_Found]) -> None:
        followed = set()
        for path, handle, status in found:
            settled = self._settled.includes(status)
            if self._patches is not None and self._patches.add_changed_blocks(
                path, handle, status, self._check_room_and_not_abandoned, self._settled
            ):
                followed.add(path)
            elif not stat.S_ISDIR(status.st_mode) and (settled or self._is_worth_tracking_blocks(status)):
                with ignoring_errnos(errno.ENODATA):
                    if self._add_file(handle, status, settled=settled) in self._blocks and not settled:
                        followed.add(path)
        self.followed = followed

    def _is_worth_tracking_blocks(self, status: os.stat_result) -> bool:
        """Whether to track the file's writes block by block: it is large, or a write with O_DIRECT to it may still be
        running.

        Size alone is not enough, because a database may keep many small, idle files open with O_DIRECT."""
        return status.st_size >= self._limits.large_bytes or status.st_ino in self._settled.but

    def add_during_freeze(self, changed: list[bytes]) -> None:
        """Copies all files that are not staged in their current version yet. Call this while no container writes."""
        self._is_frozen = True
        self._changed = dict.fromkeys(self._missed.union(changed))
        for path in self._changed:
            self._files.pop(path, None)
            self._directories.pop(path, None)
        for path, handle, status in self._open_each(self._changed, with_new=True):
            self._changed[path] = status
            if self._patches is not None and self._patches.add_changed_blocks(
                path, handle, status, self._check_room_and_not_abandoned, self._settled
            ):
                self._patches.finish_patch(path, handle, status)
            else:
                self._add_path(path, handle, status)

    def build(self, target: Path) -> None:
        """Creates the directory tree `target` with hard links to the staged files, and updates the file list."""
        self._update_file_list_and_add_hard_links()
        paths = set(self._directories if self._whole else [b""])
        for path in (*self._files, *(path for path, status in self._changed.items() if status is not None)):
            parent = path if path in self._directories else split(path)[0]
            while parent not in paths:
                paths.add(parent)
                parent = split(parent)[0]
        directories = {target / os.fsdecode(path): self._directories[path] for path in sorted(paths)}
        for directory in directories:
            directory.mkdir()
        for path, inode in self._files.items():
            self._raise_if_abandoned()
            os.link(f"{self.directory}/{inode}", f"{target}/{os.fsdecode(path)}", follow_symlinks=False)
        for directory, attributes in reversed(directories.items()):
            write_attributes(directory, attributes)

    def _update_file_list_and_add_hard_links(self) -> None:
        """Updates the file list with the files that have changed.

        It also adds the other hard links of each captured file to the capture, or rsync would break those links."""
        found = {path: status for path, status in self._changed.items() if status is not None}
        linked = {file_version(status): self._files[path] for path, status in found.items() if path in self._files}
        with tempfile.TemporaryFile() as new:
            for each in read_records(self._listing.fileno()):
                listed, _, path = each.split(b" ", 2)
                if path not in self._changed:
                    new.write(each + b"\0")
                    if listed in linked:
                        self._files.setdefault(path, linked[listed])
            new.writelines(record(path, status, self._settled) for path, status in found.items())
            new.seek(0)
            with Path(descriptor_path(self._listing.fileno())).open("wb") as listing:
                shutil.copyfileobj(new, listing)

    def _open_each(self, paths: Iterable[bytes], *, with_new: bool = False) -> Iterator[_Found]:
        """Yields the path, an O_PATH descriptor and the status of each of the `paths` that exists.

        If `with_new` is set, it also yields the new entries below the directories in `paths`: those that are not in the
        file list."""
        waiting = sorted(paths, reverse=True)
        with Tree(str(self._source)) as tree:
            while waiting:
                self._raise_if_abandoned()
                parent, name = split(path := waiting.pop())
                if (directory := tree.directory(parent)) is None:
                    continue
                try:
                    handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
                except FileNotFoundError:
                    continue
                try:
                    yield path, handle, (status := os.fstat(handle))
                finally:
                    os.close(handle)
                if with_new and stat.S_ISDIR(status.st_mode):
                    listed = bytes(self._listed_names.get(path, b"")).split(b"/")
                    waiting += (join(path, name) for name in set(tree.names(path)).difference(listed))

    def _check_room(self, visit: Callable[[], Iterator[_Found]]) -> None:
        """Raises ResourceExhausted if the disk lacks the space to stage the files that `visit()` yields."""
        if not has_reflinks(self._source, self.directory):
            copied = (
                status for path, _, status in visit() if self._patches is None or not self._patches.tracks_file(path)
            )
            sizes = {_inode_key(status): 512 * status.st_blocks for status in copied if stat.S_ISREG(status.st_mode)}
            new = sizes.keys() - self._versions.keys() - self._updatable
            check_room(self.directory, sum(sizes[inode] for inode in new))

    def _add_path(self, path: bytes, handle: int, status: os.stat_result) -> None:
        if stat.S_ISDIR(status.st_mode):
            self._directories[path] = read_attributes(descriptor_path(handle), status)
        else:
            self._files[path] = self._add_file(handle, status, settled=True)

    def _add_file(self, handle: int, status: os.stat_result, *, settled: bool) -> str:
        """Copies the file into the staging directory, unless its current version is there already. Returns the name of
        the staged file."""
        inode = _inode_key(status)
        if self._versions.get(inode) == status.st_ctime_ns:
            return inode
        copy, attributes = self.directory / inode, read_attributes(descriptor_path(handle), status)
        self._versions.pop(inode, None)
        is_new = inode not in self._updatable or not stat.S_ISREG(status.st_mode)
        self._updatable.discard(inode)
        if is_new:
            self._blocks.pop(inode, None)
            copy.unlink(missing_ok=True)
        if stat.S_ISREG(status.st_mode):
            with opened(descriptor_path(handle), os.O_RDONLY) as old, opened(str(copy), os.O_RDWR | os.O_CREAT) as new:
                if self._try_to_copy_changed_blocks(
                    old, new, status, is_new=is_new
                ) or self._copy_whole_and_choose_in_place_updates(old, new, status, is_new=is_new):
                    self._updatable.add(inode)
        elif stat.S_ISLNK(status.st_mode):
            copy.symlink_to(os.readlink("", dir_fd=handle))
        else:
            os.mknod(copy, status.st_mode, status.st_rdev)
        write_attributes(copy, attributes, is_new=is_new)
        if settled:
            self._versions[inode] = status.st_ctime_ns
        return inode

    def _try_to_copy_changed_blocks(self, old: int, new: int, status: os.stat_result, *, is_new: bool) -> bool:
        """Copies only the file's changed blocks. Returns False if they are not known."""
        blocks = self._blocks.pop(_inode_key(status), None)  # so an error cannot lose changes
        if is_new and self._is_worth_tracking_blocks(status) and self._limits.max_followed and not self._is_frozen:
            blocks = track_changed_blocks(self._source)
        if blocks is None or (changes := blocks.take_changes(old, status.st_size)) is None:
            return False
        if not (is_new and reflink(old, new)):
            with opened(descriptor_path(old), os.O_RDONLY | os.O_DIRECT) as direct:
                files.write_parts(new, files.read_ranges(direct, changes.changed), self._check_room_and_not_abandoned)
        files.resize_and_punch_holes(new, status.st_size, changes.holes)
        self._blocks[_inode_key(status)] = blocks
        if len(self._blocks) > self._limits.max_followed:
            del self._blocks[min(self._blocks, key=lambda inode: self._blocks[inode].size)]
        return True

    def _copy_whole_and_choose_in_place_updates(
        self, old: int, new: int, status: os.stat_result, *, is_new: bool
    ) -> bool:
        """Copies the whole file, or updates its copy in place.

        Returns whether the next update should be in place too. That is quicker only for a large file with few holes,
        because a new copy skips holes."""
        is_dense = self._limits.large_bytes <= status.st_size <= 2 * 512 * status.st_blocks
        if is_dense and not is_new and not has_reflinks(self._source, self.directory):
            self._update_in_place(old, new, status.st_size)
            return True
        if not is_new:
            os.ftruncate(new, 0)
        if reflink(old, new):
            return False
        self._copy_bytes(old, new, status.st_size)
        return is_dense

    def _update_in_place(self, old: int, new: int, size: int) -> None:
        """Compares the file `old` with its staged copy `new`, and rewrites only the chunks of the copy that differ."""
        check_room(self.directory, size - os.fstat(new).st_size)
        os.ftruncate(new, size)
        wanted, found = bytearray(self._limits.compared_bytes), bytearray(self._limits.compared_bytes)
        for offset in range(0, size, self._limits.compared_bytes):
            self._raise_if_abandoned()
            length = os.preadv(old, [wanted], offset)
            differs = os.preadv(new, [found], offset) != length or wanted != found
            if differs and os.pwrite(new, wanted[:length], offset) != length:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _copy_bytes(self, old: int, new: int, size: int) -> None:
        """Copies a file's data, and keeps its holes."""
        for offset, end in split_ranges(intersect_ranges(files.data_ranges(old), [(0, size)]), _CHUNK_BYTES):
            self._check_room_and_not_abandoned(end - offset)
            os.lseek(new, offset, os.SEEK_SET)
            while (left := end - (at := os.lseek(new, 0, os.SEEK_CUR))) and os.sendfile(new, old, at, left):
                pass
        os.ftruncate(new, size)

    def _raise_if_abandoned(self) -> None:
        if self.abandoned:
            raise InterruptedError

    def _check_room_and_not_abandoned(self, size: int) -> None:
        self._raise_if_abandoned()
        check_room(self.directory, size)


def _inode_key(status: os.stat_result) -> str:
    return f"{status.st_dev}-{status.st_ino}"
