"""Lets rsync resume with the files that an interrupted run has left in the copy of a volume that this node is receiving.

The file that rsync was writing may be incomplete. After a power cut, any file that the run had received may be damaged.
Such files get the mtime UNVERIFIED, so rsync never skips them. rsync writes each again, and reuses only the blocks whose
checksums match the sender's. A file that still has that mtime after a successful run no longer exists on the sender, and
is removed.
"""

import asyncio
import os
import re
import secrets
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from swarm.basics.errors import ResourceExhausted
from swarm.concurrency.cancellation import run_shielded

from agent.host.disk import check_room
from agent.volumes.listing import Tree

# A second of the 1970s. It is random, so that no volume has it, even if it contains the state of another node.
UNVERIFIED = 2 * (10**7 + secrets.randbelow(10**8))
MIN_BYTES = 1 << 20  # a smaller part of a file is sent again
PIECE_BYTES = 1 << 20
_TEMPORARY = re.compile(r"\.(.+)\.[A-Za-z0-9]{6}", re.DOTALL)  # rsync's name for the file that it writes


async def rename_partial_files_for_reuse(incoming: Path) -> None:
    """Renames each partial file of an interrupted rsync to its final name, so that the next rsync reuses its blocks.

    Raises OSError and SwarmError."""
    for part, path in await run_shielded(asyncio.to_thread(lambda: list(_partial_files(incoming)))):
        size, old = part.lstat().st_size, _lstat_if_exists(path)
        if old is not None and not stat.S_ISREG(old.st_mode):
            continue
        old_size = 0 if old is None else old.st_size
        try:
            check_room(incoming, old_size + max(size, old_size))  # for the rest, and for rsync's next file
        except ResourceExhausted:
            continue  # rsync deletes it
        if old_size > size:  # without the rest of the old version, all of that would be sent
            await _append_rest_of_old_file(path, part)
        os.utime(part, (UNVERIFIED, UNVERIFIED))
        part.replace(path)


async def _append_rest_of_old_file(old: Path, part: Path) -> None:
    """Extends the partial file `part` to the size of `old`, with the bytes that `old` has there. Zeros become holes."""

    def copy_piece(offset: int) -> None:
        with old.open("rb") as source, part.open("r+b") as target:
            if (data := os.pread(source.fileno(), PIECE_BYTES, offset)).strip(b"\0"):
                os.pwrite(target.fileno(), data, offset)

    start, end = part.lstat().st_size, old.lstat().st_size
    os.truncate(part, end)
    for offset in range(start, end, PIECE_BYTES):
        await run_shielded(asyncio.to_thread(copy_piece, offset))


def mark_unverified(incoming: Path, complete: Path) -> None:
    """Gives the received files of an unfinished copy the mtime UNVERIFIED, so that rsync checks their contents.

    Files that are shared with the complete copy stay as they are. Other hard links, symbolic links and special files
    are removed. Blocks. Raises OSError."""
    for path, status in _walk_files(incoming):
        if stat.S_ISREG(status.st_mode) and status.st_nlink == 1:
            os.utime(path, (UNVERIFIED, UNVERIFIED))
        elif (synced := _lstat_if_exists(complete / path.relative_to(incoming))) is None or not os.path.samestat(
            status, synced
        ):
            path.unlink()


def remove_unverified(incoming: Path) -> None:
    """Removes the files that still have the mtime UNVERIFIED, because the sender no longer has them.

    Call this after a successful run of rsync. Blocks. Raises OSError."""
    for path, status in _walk_files(incoming):
        if status.st_mtime_ns == UNVERIFIED * 10**9:
            times = path.parent.lstat()
            path.unlink()
            os.utime(path.parent, ns=(times.st_atime_ns, times.st_mtime_ns))


def _partial_files(incoming: Path) -> Iterator[tuple[Path, Path]]:
    """Yields each partial file of rsync with its final name.

    It may mistake a user's file for a partial file. That does no harm, because rsync then sends the files of both names
    again."""
    for path, status in _walk_files(incoming):
        is_private = stat.S_ISREG(status.st_mode) and status.st_nlink == 1 and not status.st_mode & 0o077
        if is_private and status.st_size >= MIN_BYTES and (name := _TEMPORARY.fullmatch(path.name)):
            yield path, path.parent / name[1]


def _walk_files(root: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Yields everything below `root` but directories. It follows no symbolic link."""
    with Tree(str(root)) as tree:
        for path, status in tree.walk():
            if not stat.S_ISDIR(status.st_mode):
                yield root / os.fsdecode(path), status


def _lstat_if_exists(path: Path) -> os.stat_result | None:
    with suppress(FileNotFoundError, NotADirectoryError):
        return path.lstat()
    return None
