"""Makes, sends and compares the lists of a volume's files (`listing`), on the sending and the receiving node.

rsync misses files that changed while their size and time stayed the same. That happens with mapped files, two writes within
one tick of the clock, and tools that give all files one time (npm, Nix). So before each run of rsync, the sender
sends a list with each file's inode and ctime, and the receiver compares it with the last one. If a file's inode or ctime
has changed but its mtime has not, the receiver shifts the mtime of its own file by one nanosecond. Then rsync compares the
contents.

The lists are files, because a volume can have millions of entries.
"""

import asyncio
import heapq
import math
import os
import stat
import tempfile
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from swarm.basics.errors import Conflict, InternalError, InvalidArgument
from swarm.host.process import CommandFailed, kill_group, run, start_helper
from swarm.host.python import python

from agent.host.disk import remove_tree
from agent.volumes.listing import PATH_GONE_ERRNOS, SettledFiles, read_records
from agent.volumes.listing import record as record_of

TIMEOUT = 3600.0
MAX_SHARES = 8
SHARE_BYTES = 2 << 20  # of a list, about 30,000 files; less is not worth another process
_CHUNK_BYTES = 1 << 20
_LISTING = python("-m", "agent.volumes.listing")
_NEW_RECORDS = 'sort -z -S 64M -T . -o "$2" "$2" && comm -z -13 "$1" "$2" > "$3"'
_DIFFERENCES = r"""
cut -z -d ' ' -f 2- "$1" > "$3.wanted" && find "$2" -type f -printf '%T@ %P\0' -o -printf '%y %P\0' > "$3.found" &&
sort -z -S 64M -T . -o "$3.wanted" "$3.wanted" && sort -z -S 64M -T . -o "$3.found" "$3.found" &&
comm -z -3 "$3.wanted" "$3.found" > "$3"
"""


async def write_list(source: Path, settled: SettledFiles, listing: IO[bytes]) -> None:
    """Overwrites the file `listing` with the list of all files below `source`. Raises SwarmError."""
    words = *_LISTING, "list", str(source), str(listing.fileno()), repr(settled.before), *map(str, settled.but)
    done = await run(words, timeout=TIMEOUT, check=False, pass_fds=[listing.fileno()])
    if done.exit_code != 0:
        raise InternalError(f"the files of {source} cannot be listed: {done.complaint}")


async def list_files_and_apply[T](path: Path, read: Callable[[Callable[[], Iterable[bytes]]], T]) -> T:
    """Lists a directory or a single file once, passes the list to `read`, and returns its result. Raises OSError,
    SwarmError.

    `read` gets a function that returns the list's records, so that it can iterate over them several times."""
    settled = SettledFiles(math.inf)
    if not await asyncio.to_thread(path.is_dir):
        only = record_of(b"", await asyncio.to_thread(path.stat), settled).removesuffix(b"\0")
        return read(lambda: [only])
    with tempfile.TemporaryFile() as listed:
        await write_list(path, settled, listed)
        return await asyncio.to_thread(read, partial(read_records, listed.fileno()))


async def largest_files_without_hard_links(source: Path, min_bytes: int, count: int) -> list[bytes]:
    """The relative paths of the `count` largest regular files with at least `min_bytes`. Files with hard links are left
    out."""
    words = "find", source, "-xdev", "-type", "f", "-links", "1", "-size", f"+{min_bytes - 1}c", "-printf", r"%s %P\0"
    found = (each.split(b" ", 1) for each in (await run(words, timeout=TIMEOUT, check=False)).stdout.split(b"\0")[:-1])
    return [path for _, path in heapq.nlargest(count, found, key=lambda each: (int(each[0]), each[1]))]


@asynccontextmanager
async def change_detector(
    source: Path, listing: IO[bytes], share_bytes: int = SHARE_BYTES
) -> AsyncIterator[Callable[[], Awaitable[list[bytes]]]]:
    """Starts processes that compare `source` with the file list `listing`, and yields a function that queries them.

    That function returns the listed paths that have changed or are gone. Starting and querying both raise OSError."""
    cores, pipe = len(os.sched_getaffinity(0)), asyncio.subprocess.PIPE
    shares = min(cores, MAX_SHARES, 1 + os.fstat(listing.fileno()).st_size // share_bytes)
    async with AsyncExitStack() as stack:
        processes = []
        for index in range(shares):
            words = *_LISTING, "compare", *map(str, (source, listing.fileno(), index, shares))
            process = await start_helper(
                *words, stdin=pipe, stdout=pipe, stderr=pipe, pass_fds=[listing.fileno()], start_new_session=True
            )
            stack.push_async_callback(kill_group, process)
            processes.append(process)
        yield partial(_ask_for_changed_paths, processes)


async def _ask_for_changed_paths(processes: Sequence[asyncio.subprocess.Process]) -> list[bytes]:
    for process in processes:
        assert process.stdin is not None
        process.stdin.write(b"\n")
    paths = []
    for process in processes:
        assert process.stdout is not None and process.stderr is not None
        try:
            paths += (await process.stdout.readexactly(int(await process.stdout.readuntil()))).split(b"\0")[:-1]
        except asyncio.IncompleteReadError as error:
            stderr = (await process.stderr.read()).decode(errors="replace").strip()
            raise OSError(stderr or "the process that compares its files was killed") from error
    return [b"" if path == b"." else path for path in paths]


def compress_list(listing: IO[bytes]) -> Iterator[bytes]:
    """Yields the file list in compressed chunks."""
    for offset in range(0, os.fstat(listing.fileno()).st_size, _CHUNK_BYTES):
        yield zlib.compress(os.pread(listing.fileno(), _CHUNK_BYTES, offset), 1)


def decompress_chunk(chunk: bytes) -> bytes:
    """Decompresses a chunk from `compress_list`. Raises InvalidArgument if the chunk is damaged."""
    try:
        return zlib.decompressobj().decompress(chunk, _CHUNK_BYTES)
    except zlib.error as error:
        raise InvalidArgument(
            f"the list of a volume's files was damaged in transfer, so the copy was not updated: {error}"
        ) from error


async def mark_changed_files_and_replace_list(new: Path, last: Path, trees: Sequence[Path]) -> None:
    """Compares the file list `new` with the list `last`, and then replaces `last` with it. Raises OSError or
    SwarmError.

    If a file has changed but kept its mtime, rsync would skip it. So its mtime in each of the `trees` is moved back by
    a nanosecond."""
    changes = new.with_suffix(".changed")
    words = "/bin/sh", "-c", _NEW_RECORDS, "sh", last.name, new.name, changes.name
    try:
        await asyncio.to_thread(last.touch)
        await run(words, timeout=TIMEOUT, env={"LC_ALL": "C"}, cwd=new.parent)
        await asyncio.to_thread(_shift_mtimes_that_hide_changes, changes, [tree.resolve() for tree in trees])
    except CommandFailed:
        last.unlink(missing_ok=True)  # it may be damaged; without it, the next pass compares all files
        raise
    finally:
        changes.unlink(missing_ok=True)
    new.rename(last)


def _shift_mtimes_that_hide_changes(changes: Path, trees: Sequence[Path]) -> None:
    for record in _read_records(changes):
        time, _, name = record.partition(" ")[2].partition(" ")
        for tree in trees:
            path = f"{tree}/{name}"
            try:
                status = os.lstat(path)
            except OSError as error:
                if error.errno not in PATH_GONE_ERRNOS:
                    raise
                continue
            seconds, nanoseconds = divmod(status.st_mtime_ns, 10**9)
            is_alike = stat.S_ISREG(status.st_mode) and time.startswith(f"{seconds}.{nanoseconds:09}")
            if is_alike and os.path.realpath(path) == path:  # else rsync will replace a symbolic link on the way
                os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - 1))


async def prune_and_verify_tree(listing: Path, tree: Path) -> None:
    """Removes the files from `tree` that are not in the file list.

    Raises Conflict if a listed file is missing, or has another type or mtime. Also raises other SwarmErrors."""
    differences = listing.with_suffix(".differences")
    try:
        words = "/bin/sh", "-c", _DIFFERENCES, "sh", listing.name, tree.absolute(), differences.name
        await run(words, timeout=TIMEOUT, env={"LC_ALL": "C"}, cwd=listing.parent)
        for directory in await asyncio.to_thread(_verify_and_remove_unlisted_files, differences, tree):
            with suppress(FileNotFoundError):  # it was in another one
                status = directory.parent.lstat()
                await remove_tree(directory)
                os.utime(directory.parent, ns=(status.st_atime_ns, status.st_mtime_ns))
    finally:
        for path in listing.parent.glob(f"{differences.name}*"):
            path.unlink()


def _verify_and_remove_unlisted_files(differences: Path, tree: Path) -> list[Path]:
    """Removes the files that only `tree` has, and returns the directories that only `tree` has.

    `differences` is the output of `comm`, which indents the records that only `tree` has. Raises Conflict if a record is not
    indented, because `tree` then lacks a listed file or has another version of it."""
    for record in _read_records(differences):
        if not record.startswith("\t"):
            raise Conflict(f"the copy lacks the latest version of the file {record.partition(' ')[2]!r}")
    directories = []
    for record in _read_records(differences):
        kind, _, name = record[1:].partition(" ")
        if kind == "d":
            directories.append(tree / name)
        else:
            status = (tree / name).parent.lstat()
            (tree / name).unlink()
            os.utime((tree / name).parent, ns=(status.st_atime_ns, status.st_mtime_ns))
    return directories


def _read_records(listing: Path) -> Iterator[str]:
    with listing.open("rb") as stream:
        yield from map(os.fsdecode, read_records(stream.fileno()))
