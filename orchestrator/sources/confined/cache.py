"""What earlier polls of a source have downloaded. It is one uncompressed zip file, which the sandbox inherits.

    REPOSITORY/packs/NAME    a file of Git's `objects/pack`
    REPOSITORY/commits/ID    empty; the packs have this commit, without its history
    lfs/OID                  a file of Git LFS

Entries are only added. The sandbox's limit for the size of a file bounds the cache, and a full one is emptied.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from zipfile import BadZipFile, ZipFile

from orchestrator.sources.confined.programs import Failed

MAX_COMMITS = 100  # of one repository; each adds packs, and Git searches them all


class Cache:
    """The methods that restore raise Failed."""

    def __init__(self, entries: ZipFile) -> None:
        self.is_discarded = False  # it is emptied at the end of this poll
        self._entries, self._names = entries, set(entries.namelist())

    def restore(self, name: str, file: Path) -> bool:
        """Whether the cache has it."""
        if name not in self._names:
            return False
        try:
            with self._entries.open(name) as entry, file.open("wb") as target:
                shutil.copyfileobj(entry, target)
        except (OSError, EOFError, BadZipFile) as error:
            self.is_discarded = True
            raise Failed(f"its cache cannot be restored: {error}") from None
        return True

    def add(self, name: str, file: Path) -> None:
        if name in self._names or self.is_discarded:
            return
        try:
            with file.open("rb") as source, self._entries.open(name, "w") as entry:
                shutil.copyfileobj(source, entry)
            self._names.add(name)
        except OSError:  # the cache or the disk is full
            self.is_discarded = True

    def restore_repository(self, key: str, git_directory: Path) -> None:
        """Git then tells the server which commits it has."""
        for name in self._below(f"{key}/packs/"):
            self.restore(f"{key}/packs/{name}", git_directory / "objects/pack" / name)
        if commits := self._below(f"{key}/commits/"):
            (git_directory / "shallow").write_text("".join(f"{each}\n" for each in commits))
            (git_directory / "packed-refs").write_text("".join(f"{each} refs/cached/{each}\n" for each in commits))
        self.is_discarded |= len(commits) >= MAX_COMMITS

    def add_repository(self, key: str, git_directory: Path, commit: str) -> None:
        for file in (git_directory / "objects/pack").glob("pack-*"):
            self.add(f"{key}/packs/{file.name}", file)
        self.add(f"{key}/commits/{commit}", Path(os.devnull))

    def _below(self, prefix: str) -> list[str]:
        return sorted(name.rpartition("/")[2] for name in self._names if name.startswith(prefix))


@contextmanager
def opened(descriptor: int) -> Iterator[Cache]:
    file = os.fdopen(descriptor, "r+b", closefd=False)
    cache = Cache(entries := ZipFile(file, "a"))
    try:
        yield cache
    finally:
        try:
            with file:
                entries.close()
        except OSError:
            cache.is_discarded = True
        if cache.is_discarded:
            os.ftruncate(descriptor, 0)
