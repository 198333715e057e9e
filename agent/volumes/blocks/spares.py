"""Applies patches (changed blocks) on the node that keeps a copy. It avoids writing whole files, and never changes a
complete copy.

The *incoming* copy is the one being received. It shares its files with the last complete copy through hard links, so
they cannot be patched in place. Instead, the directory `spares` has a hard link to each recent version of a patched
file. A version with no other link is *free*: it belongs to no copy any more. A free version first gets the blocks that
it has missed, and then the patch. It then replaces the file in the incoming copy. So each changed block is written twice:
once by its patch, and later into the version that missed it. If no version is free, the file is copied whole.

The list of missed blocks is kept in memory only. So the spares are removed after a restart.
"""

import os
import secrets
import stat
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path

from swarm.basics.errors import Conflict, InvalidArgument
from swarm.v1.copies_pb2 import FilePatch

from agent.volumes.blocks import files
from agent.volumes.blocks.attributes import read_attributes, write_attributes, write_times
from agent.volumes.blocks.patches import BUSY_ROUNDS, sha256_of_mebibyte_at
from agent.volumes.blocks.ranges import Ranges, intersect_ranges, ranges_from_edges, union
from agent.volumes.listing import PATH_GONE_ERRNOS, Tree, is_safe_relative_path, split

MAX_FREE = 2  # versions of a file: one for the next round, and one for when a copy stays as an earlier one
MAX_MISSED = 200_000  # ranges; a version that has missed more is not worth their memory


@dataclass(eq=False)
class _SpareFile:
    """One version of a patched file, which the hard link `link` keeps on the disk."""

    link: Path
    inode: int
    passes: int = 0  # since it became the newest version
    missed: Ranges = field(default_factory=list)  # the ranges in which it differs from the newest version

    def link_count(self) -> int:
        """The file's number of hard links, or 0 if it was removed to free space."""
        with suppress(FileNotFoundError):
            return self.link.stat().st_nlink
        return 0


class SpareFiles:
    """Keeps older versions of one volume's large files. Updating one of them is cheaper than copying the file whole.

    The methods block, and raise OSError. The caller holds the lock of the volume's copies (`CopyStore.locked`)."""

    def __init__(self, directory: Path) -> None:
        self.moment = ""  # of the last round that this process has received whole, if the next copy starts from it
        self._directory, self._work = directory, directory.with_name("patching")
        self._versions: dict[bytes, list[_SpareFile]] = {}  # the newest comes first

    def remove_unneeded(self) -> None:
        """Removes the spare versions that no patch will use. Call this before each rsync pass."""
        for path, (newest, *older) in list(self._versions.items()):
            surplus = [each for each in older if each.link_count() == 1][MAX_FREE:]
            kept = (
                each for each in older if each.link_count() and each not in surplus and len(each.missed) < MAX_MISSED
            )
            self._versions[path] = [newest, *kept]
            newest.passes += 1
            if newest.link_count() < 2 or newest.passes > 2 * BUSY_ROUNDS:  # the file is gone, replaced, or at rest
                del self._versions[path]
        for link in set(self._directory.glob("*")) - {each.link for each in chain(*self._versions.values())}:
            link.unlink(missing_ok=True)
        self._work.unlink(missing_ok=True)

    def apply_patches(self, tree: Path, messages: Iterator[FilePatch], check: Callable[[int], None]) -> None:
        """Patches the files below `tree`. Raises Conflict if a file is missing, or has the wrong checksum after its patch.

        `check` is called with the size of each write before it is made, and may raise to stop the patching."""
        for first in messages:
            if not is_safe_relative_path(first.path):
                raise InvalidArgument(f"{first.path[:80]!r} is not a path inside a volume")
            parent, name = split(first.path)
            with Tree(str(tree)) as opened, ExitStack() as stack:
                directory, handle = opened.directory(parent), None
                if directory is not None:
                    with files.ignoring_errnos(*PATH_GONE_ERRNOS):
                        handle = stack.enter_context(files.opened(name, os.O_PATH | os.O_NOFOLLOW, directory))
                if directory is None or handle is None or not stat.S_ISREG(os.fstat(handle).st_mode):
                    raise Conflict(
                        f"the changed blocks of {os.fsdecode(first.path)!r} cannot be applied, because the copy lacks that file"
                    )
                old = stack.enter_context(files.opened(files.descriptor_path(handle), os.O_RDONLY))
                if _changes_at_most_timestamps(first, old):
                    write_times(Path(files.descriptor_path(old)), first.attributes, follow_symlinks=True)
                    continue
                stack.callback(self._work.unlink, missing_ok=True)
                self._patch_file(first.path, old, directory, chain([first], messages), check)

    def _patch_file(
        self, path: bytes, old: int, directory: int, messages: Iterator[FilePatch], check: Callable[[int], None]
    ) -> None:
        name, versions = split(path)[1], self._versions.pop(path, [])
        if not versions or versions[0].inode != os.fstat(old).st_ino or not versions[0].link_count():
            versions = [self._link_as_spare(name, directory)]
        # The newest version is free too if only the incoming copy has it.
        free = next((each for each in versions if each.link_count() == (2 if each is versions[0] else 1)), None)
        if free is not None:
            versions.remove(free)
            free.link.rename(self._work)
        with files.opened(str(self._work), os.O_RDWR | (0 if free else os.O_CREAT | os.O_EXCL)) as new:
            if free or not files.reflink(old, new):
                files.write_parts(new, files.read_ranges(old, free.missed if free else files.data_ranges(old)), check)
            written, end = _write_patch(path, new, messages, check)
            os.fdatasync(new)  # or after a power cut, the new time could make rsync skip the file
        write_attributes(self._work, end.attributes, is_new=False)
        times = os.fstat(directory)
        os.rename(self._work, name, dst_dir_fd=directory)
        os.utime(directory, ns=(times.st_atime_ns, times.st_mtime_ns))
        for each in versions:
            each.missed = union(each.missed, written)
        self._versions[path] = [self._link_as_spare(name, directory), *versions]

    def _link_as_spare(self, name: bytes, directory: int) -> _SpareFile:
        """Keeps the file `name` as a spare version, by hard-linking it into the directory of spares. Returns that version."""
        self._directory.mkdir(exist_ok=True, mode=0o700)
        os.link(name, link := self._directory / secrets.token_hex(8), src_dir_fd=directory, follow_symlinks=False)
        return _SpareFile(link, link.stat().st_ino)


def _write_patch(
    path: bytes, file: int, messages: Iterator[FilePatch], check: Callable[[int], None]
) -> tuple[Ranges, FilePatch]:
    """Writes one file's patch from `messages`. Returns the byte ranges that it wrote, and the patch's last message."""
    written: Ranges = []
    for message in messages:
        files.write_parts(file, ((part.offset, part.data) for part in message.parts), check)
        written += ((part.offset, part.offset + len(part.data)) for part in message.parts)
        if message.HasField("attributes"):
            files.resize_and_punch_holes(file, message.size, union(ranges_from_edges(message.holes)))
            if message.sample_digest and message.sample_digest != sha256_of_mebibyte_at(file, message.sample_at):
                raise Conflict(
                    f"the copy of {os.fsdecode(path)!r} has the wrong checksum after its changed blocks were applied"
                )
            return written, message
    raise InvalidArgument(f"the sending node sent only a part of the changed blocks of {os.fsdecode(path)!r}")


def _changes_at_most_timestamps(patch: FilePatch, file: int) -> bool:
    """Whether the patch leaves the bytes, holes, owner and mode of the file as they are, and changes at most its times."""
    found = read_attributes(files.descriptor_path(file), status := os.fstat(file))
    found.accessed.CopyFrom(patch.attributes.accessed)
    found.modified.CopyFrom(patch.attributes.modified)
    is_alike = (found, status.st_size) == (patch.attributes, patch.size) and not patch.parts
    return is_alike and not intersect_ranges(union(ranges_from_edges(patch.holes)), files.data_ranges(file))
