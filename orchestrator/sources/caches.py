"""Keeps the files of followed repositories within one budget: each source's cache (`confined.cache`), and its archive.

Files that a process uses stay. The archives of queued deployments get the room that is left, and then the caches. Whatever
does not fit is fetched again.

Only the sandboxes of a source read its files. The files have no names, so nothing of a repository outlasts the process.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from orchestrator.store import Store, kinds

MAX_BYTES = 2 << 30  # of all files
MAX_CACHES = 200  # each takes a descriptor
MAX_SHARE = 0.25  # of the disk's space that they could take; Raft's log is on that disk too


class SourceCaches:
    def __init__(self, store: Store, directory: Path) -> None:
        self._store, self._directory = store, directory
        self._kept: dict[str, int] = {}  # descriptors, by the id of the source
        self._in_use: set[int] = set()
        self._queued: list[int] = []  # archives, the oldest first

    @contextmanager
    def archive(self) -> Iterator[int]:
        """Yields the descriptor of an empty file."""
        with tempfile.TemporaryFile(dir=self._directory) as file, self._using(file.fileno()):
            yield file.fileno()

    @contextmanager
    def queued(self, archive: int) -> Iterator[None]:
        """No process uses the archive in this block. It is empty afterwards if there was no room for it."""
        self._queued.append(archive)
        try:
            self._trim()
            yield
        finally:
            self._queued.remove(archive)

    @contextmanager
    def _using(self, descriptor: int) -> Iterator[None]:
        self._in_use.add(descriptor)
        try:
            yield
        finally:
            self._in_use.remove(descriptor)

    @contextmanager
    def lent(self, source_id: str) -> Iterator[int]:
        """Yields a descriptor that no other poll has. An interrupted poll loses its cache, which may be half written."""
        if (cache := self._kept.pop(source_id, None)) is None:
            with tempfile.TemporaryFile(dir=self._directory) as file:
                cache = os.dup(file.fileno())
        try:
            with self._using(cache):
                yield cache
        except BaseException:
            os.close(cache)
            raise
        self._remove(source_id)
        self._kept[source_id] = cache
        self._trim()

    async def run(self) -> None:
        """Removes a cache with its source, and all of them when this manager stops leading."""
        try:
            with self._store.changes(kinds.SOURCE) as watch:
                async for _ in watch:
                    self._trim()
        finally:
            for source_id in list(self._kept):
                self._remove(source_id)

    def _trim(self) -> None:
        """The caches with the newest commits stay."""
        sources = self._store.snapshot().table(kinds.SOURCE)
        files = {source_id: os.fstat(cache) for source_id, cache in self._kept.items()}
        sizes = {descriptor: os.fstat(descriptor).st_size for descriptor in self._in_use}
        taken = sum(sizes.values()) + sum(file.st_size for file in files.values())
        room, places = min(MAX_BYTES, (shutil.disk_usage(self._directory).free + taken) * MAX_SHARE), MAX_CACHES
        room -= sum(size for descriptor, size in sizes.items() if descriptor not in self._queued)
        for archive in self._queued:
            if sizes[archive] <= room:
                room -= sizes[archive]
            else:
                os.ftruncate(archive, 0)
                os.lseek(archive, 0, os.SEEK_SET)
        for source_id, file in sorted(files.items(), key=lambda item: -item[1].st_mtime_ns):
            if sources.get(source_id) is not None and places and 0 < file.st_size <= room:
                room, places = room - file.st_size, places - 1
            else:
                self._remove(source_id)

    def _remove(self, source_id: str) -> None:
        if source_id in self._kept:
            os.close(self._kept.pop(source_id))
