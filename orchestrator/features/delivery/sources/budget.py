"""Keeps the workspaces of followed repositories between their polls, within one budget.

A workspace that a process uses stays. Those of queued deployments get the room that is left, and then the idle ones.
Whatever does not fit is fetched again.
"""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from orchestrator.core.store import Store, kinds
from orchestrator.features.delivery.sources.workspace import SourceWorkspace

MAX_BYTES = 2 << 30  # of all workspaces
MAX_IDLE = 50  # each takes a loop device and a mount namespace
MAX_SHARE = 0.25  # of the disk's space that they could take; Raft's log is on that disk too


class Workspaces:
    def __init__(self, store: Store, directory: Path) -> None:
        self._store, self._directory = store, directory
        self._idle: dict[str, SourceWorkspace] = {}  # by the id of the source
        self._lent: list[SourceWorkspace] = []
        self._queued: list[SourceWorkspace] = []  # the oldest first
        self._is_leading = False

    @contextmanager
    def lent(self, source_id: str) -> Iterator[SourceWorkspace]:
        """Yields a workspace that nobody else has."""
        workspace = self._idle.pop(source_id, None) or SourceWorkspace(self._directory)
        self._lent.append(workspace)
        try:
            yield workspace
        finally:
            self._lent.remove(workspace)
            self._remove(source_id)
            self._idle[source_id] = workspace
            self._trim()

    @contextmanager
    def queued(self, workspace: SourceWorkspace) -> Iterator[None]:
        """Marks a lent workspace as waiting, so that its space may be freed.

        No process uses it in this block. It is empty afterwards if there was no room for it."""
        self._queued.append(workspace)
        try:
            self._trim()
            yield
        finally:
            self._queued.remove(workspace)

    async def run(self) -> None:
        """Removes a workspace with its source, and all of them when this manager stops leading."""
        self._is_leading = True
        try:
            with self._store.changes(kinds.SOURCE) as watch:
                async for _ in watch:
                    self._trim()
        finally:
            self._is_leading = False
            self._trim()

    def _trim(self) -> None:
        """Frees the queued and idle workspaces that exceed the disk budget.

        The workspaces with the newest commits stay. One that is in memory never does."""
        sources = self._store.snapshot().table(kinds.SOURCE)
        sizes = {each: each.bytes_on_disk for each in (*self._lent, *self._idle.values())}
        room = min(MAX_BYTES, (shutil.disk_usage(self._directory).free + sum(sizes.values())) * MAX_SHARE)
        room -= sum(sizes[each] for each in self._lent if each not in self._queued)
        for workspace in self._queued:
            if 0 < sizes[workspace] <= room:
                room -= sizes[workspace]
            else:
                workspace.clear()
        places = MAX_IDLE if self._is_leading else 0
        for source_id, workspace in sorted(self._idle.items(), key=lambda item: -item[1].written_at):
            if sources.get(source_id) is not None and places and 0 < sizes[workspace] <= room:
                room, places = room - sizes[workspace], places - 1
            else:
                self._remove(source_id)

    def _remove(self, source_id: str) -> None:
        if source_id in self._idle:
            self._idle.pop(source_id).close()
