"""Keeps each source's cache (`confined.cache`) between its polls.

Only the sandboxes of that source read it. The files have no names, so nothing of a repository outlasts the process.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from orchestrator.store import Store, kinds

MAX_BYTES = 2 << 30  # of all caches
MAX_CACHES = 200  # each takes a descriptor
MAX_SHARE = 0.25  # of the disk's free space; Raft's log is on that disk too


class SourceCaches:
    def __init__(self, store: Store, directory: Path) -> None:
        self._store, self._directory = store, directory
        self._kept: dict[str, int] = {}  # descriptors, by the id of the source

    @contextmanager
    def lent(self, source_id: str) -> Iterator[int]:
        """Yields a descriptor that no other poll has. An interrupted poll loses its cache, which may be half written."""
        if (cache := self._kept.pop(source_id, None)) is None:
            with tempfile.TemporaryFile(dir=self._directory) as file:
                cache = os.dup(file.fileno())
        try:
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
        room, places = min(MAX_BYTES, shutil.disk_usage(self._directory).free * MAX_SHARE), MAX_CACHES
        for source_id, file in sorted(files.items(), key=lambda item: -item[1].st_mtime_ns):
            if sources.get(source_id) is not None and places and 0 < file.st_size <= room:
                room, places = room - file.st_size, places - 1
            else:
                self._remove(source_id)

    def _remove(self, source_id: str) -> None:
        if source_id in self._kept:
            os.close(self._kept.pop(source_id))
