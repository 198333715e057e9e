"""Makes rsync notice files that changed while their size and time stayed the same.

That happens with mapped files, two writes within one tick of the clock, and programs that give all files one time (npm, Nix).
So each pass begins with a list of the files' versions: inode and ctime, which no program can set. The receiver compares it
with the last list. If a file has a new version but the same time, the receiver shifts the time of its own file by one
nanosecond. Then rsync compares the contents.

A file that is not settled (`capture.settle`) can change even without a new ctime. It has a new version in each list.
The lists are files, because a volume can have millions of entries.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import stat
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

from swarm.errors import InvalidArgument
from swarm.host.process import CommandFailed, run

TIMEOUT = 3600.0
_PIECE_BYTES = 1 << 20
_NEW_RECORDS = 'sort -z -S 64M -T . -o "$2" "$2" && touch "$1" && comm -z -13 "$1" "$2" > "$3"'


async def write_list(source: Path, settled_at: float, listing: IO[bytes], *, changing: bool) -> None:
    """Fills `listing` with records `VERSION MTIME PATH`. `changing`: files may vanish meanwhile. Raises SwarmError."""
    to = "-fprintf", f"/proc/self/fd/{listing.fileno()}"
    unsettled = "-newerct", f"@{settled_at:.6f}", *to, rf"{secrets.token_hex(16)} %T@ %P\0"
    words = "find", f"{source}/", "-type", "f", "(", *unsettled, "-o", *to, r"%i:%C@ %T@ %P\0", ")"
    await run(words, timeout=TIMEOUT, check=not changing, pass_fds=[listing.fileno()])


def packed(listing: IO[bytes]) -> Iterator[bytes]:
    """A list in compressed pieces."""
    for offset in range(0, os.fstat(listing.fileno()).st_size, _PIECE_BYTES):
        yield zlib.compress(os.pread(listing.fileno(), _PIECE_BYTES, offset), 1)


def unpacked(piece: bytes) -> bytes:
    """Raises InvalidArgument."""
    try:
        return zlib.decompressobj().decompress(piece, _PIECE_BYTES)
    except zlib.error as error:
        raise InvalidArgument(f"the list of a volume's files is damaged: {error}") from error


async def take_list(new: Path, last: Path, trees: Sequence[Path]) -> None:
    """Marks the files in `trees` whose versions differ between two lists. Then `new` replaces `last`.

    Raises OSError or SwarmError."""
    changes = new.with_suffix(".changed")
    words = "/bin/sh", "-c", _NEW_RECORDS, "sh", last.name, new.name, changes.name
    try:
        await run(words, timeout=TIMEOUT, env={"LC_ALL": "C"}, cwd=new.parent)
        await asyncio.to_thread(_mark, changes, [tree.resolve() for tree in trees])
    except CommandFailed:
        last.unlink(missing_ok=True)  # it may be damaged; without it, the next pass compares all files
        raise
    finally:
        changes.unlink(missing_ok=True)
    new.rename(last)


def _mark(changes: Path, trees: Sequence[Path]) -> None:
    for record in _records(changes):
        time, _, name = os.fsdecode(record).partition(" ")[2].partition(" ")
        for tree in trees:
            path = tree / name
            with suppress(FileNotFoundError, NotADirectoryError):
                if os.path.realpath(path) != str(path) or not path.is_relative_to(tree):
                    continue  # it leads through a symbolic link, which rsync will replace
                status = path.lstat()
                seconds, nanoseconds = divmod(status.st_mtime_ns, 10**9)
                if stat.S_ISREG(status.st_mode) and time.startswith(f"{seconds}.{nanoseconds:09}"):
                    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns - 1))


def _records(listing: Path) -> Iterator[bytes]:
    rest = b""
    with listing.open("rb") as stream:
        while piece := stream.read(_PIECE_BYTES):
            *records, rest = (rest + piece).split(b"\0")
            yield from records
