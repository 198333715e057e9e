"""Hashes the files that a step reads, for its cache key.

A digest covers names, types, contents, modes, owners, link targets, hard links and capabilities. It leaves out times.
"""

import hashlib
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from swarm.builds.patterns import Entry, clean

from agent.images.build.files import patches
from agent.images.build.files.roots import file_errors
from agent.images.build.files.sources import Match, existing, matches, only_directory
from agent.images.build.files.threads import Checkpoint, in_thread
from agent.images.build.files.writing import capabilities_of
from agent.images.build.graph import Copy

REMEMBERED_FILES = 100_000  # per generation, of which there are two; about 200 bytes each
_PIECE = 1 << 20
_SECOND = 1_000_000_000
_CLOCK_TICK = _SECOND // 50  # file times come from a clock that advances at least every 10 ms


class Digests:
    """Remembers the hash of each file under its inode and change time, which every change moves and no program can set.

    Two changes within one tick of the clock get the same time. So a file is not remembered until its tick is over."""

    def __init__(self, now_ns: Callable[[], int] = time.time_ns, capacity: int = REMEMBERED_FILES) -> None:
        self._now_ns = now_ns
        self._capacity = capacity
        self._recent: dict[str, str] = {}
        self._older: dict[str, str] = {}

    async def of_copy(self, operation: Copy, sources: Sequence[Path]) -> str:
        """Covers what the operation reads. `sources` has the root of each of its sources. Raises SwarmError."""

        def records(checkpoint: Checkpoint) -> Iterator[str]:
            for selection, root in zip(operation.sources, sources, strict=True):
                yield "source\0"
                for match in matches(operation, selection, root):
                    # COPY takes only the contents of a directory, and not its name or mode.
                    yield "directory\0" if match.is_directory else f"file\0{match.name}\0"
                    entries = match.contents() if match.is_directory else [("", match.status)]
                    yield from self._records(match, entries, checkpoint)

        return await _digest(records, sources)

    async def of(self, root: Path, path: str, hint: str = "") -> str:
        """Covers a file, or a directory with its contents, as a bind mount shows it. Raises SwarmError."""

        def records(checkpoint: Checkpoint) -> Iterator[str]:
            match = existing(root, clean(path), hint=hint)
            yield from self._records(match, [("", match.status)], checkpoint)
            yield from self._records(match, match.contents(), checkpoint)

        return await _digest(records, [root])

    async def of_files(self, root: Path, names: Iterable[str]) -> dict[str, str]:
        """The SHA-256 of each regular file, followed by its capabilities. Raises OSError."""

        def work(checkpoint: Checkpoint) -> dict[str, str]:
            paths = {name: f"{root}/{name}" for name in names}
            return {name: self._content(path, name, os.lstat(path), checkpoint) for name, path in paths.items()}

        return await in_thread(work)

    async def listing(self, operation: Copy, root: Path, *, ignore_times: bool = False) -> patches.Listing | None:
        """What a copy with one source reads. None if its result cannot have or be a patch. Raises SwarmError."""

        def work(checkpoint: Checkpoint) -> patches.Listing | None:
            match = only_directory(operation, root)
            if match is None:
                return None
            found: patches.Listing = {}
            for name, status, content, first in self._described(match, match.contents(), checkpoint):
                # In a layer, a name that begins with .wh. means a deletion, and sockets cannot be stored.
                if len(found) == patches.MAX_FILES or "/.wh." in f"/{name}" or stat.S_ISSOCK(status.st_mode):
                    return None
                size = status.st_size if stat.S_ISREG(status.st_mode) else 0
                details = f"{status.st_uid} {status.st_gid} {'-' if ignore_times else status.st_mtime_ns} {content}"
                found[name] = patches.PatchFile(status.st_mode, size, first, details)
            return found if patches.size_of(found.values()) >= patches.MIN_BYTES else None

        with file_errors([root]):
            return await in_thread(work)

    def _records(self, match: Match, entries: Iterable[Entry], checkpoint: Checkpoint) -> Iterator[str]:
        for name, status, content, first in self._described(match, entries, checkpoint):
            link = f"={first}" if first else ""
            yield f"/{name}\0{status.st_mode} {status.st_uid} {status.st_gid} {content}{link}\0"

    def _described(
        self, match: Match, entries: Iterable[Entry], checkpoint: Checkpoint
    ) -> Iterator[tuple[str, os.stat_result, str, str]]:
        """Adds the content to each entry, and the first name of its hard links if that is another one."""
        first_names: dict[tuple[int, int], str] = {}
        for name, status in entries:
            checkpoint()
            path, first = f"{match.path}/{name}" if name else match.path, name
            if stat.S_ISREG(status.st_mode):
                detail = self._content(path, name, status, checkpoint)
                if status.st_nlink > 1:
                    first = first_names.setdefault((status.st_dev, status.st_ino), name)
            elif stat.S_ISLNK(status.st_mode):
                detail = os.readlink(path)  # noqa: PTH115
            else:
                detail = str(status.st_rdev)
            yield name, status, detail, "" if first == name else first

    def _content(self, path: str, name: str, status: os.stat_result, checkpoint: Checkpoint) -> str:
        # Without the device, because each mount of the same layers has another one.
        key = f"{status.st_ino} {status.st_ctime_ns} {status.st_size} {name}"
        if known := self._recent.get(key):
            return known
        tick = _CLOCK_TICK if status.st_ctime_ns % _SECOND else 2 * _SECOND  # some file systems keep only seconds
        is_settled = status.st_ctime_ns + tick < self._now_ns()
        content = self._older.get(key) or _hash_file(path, status.st_size, checkpoint)
        if is_settled:
            if len(self._recent) >= self._capacity:
                self._older, self._recent = self._recent, {}
            self._recent[key] = content
        return content


async def _digest(records: Callable[[Checkpoint], Iterator[str]], roots: Sequence[Path]) -> str:
    def work(checkpoint: Checkpoint) -> str:
        digest = hashlib.sha256()
        for record in records(checkpoint):
            digest.update(record.encode(errors="surrogateescape"))
        return f"sha256:{digest.hexdigest()}"

    with file_errors(roots):
        return await in_thread(work)


def _hash_file(path: str, size: int, checkpoint: Checkpoint) -> str:
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        digest = hashlib.sha256()
        while piece := os.read(file, min(size + 1, _PIECE)):
            checkpoint()
            digest.update(piece)
        return digest.hexdigest() + capabilities_of(file).hex()
    finally:
        os.close(file)
