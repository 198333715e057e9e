"""Caches Git checkouts from one poll to the next, within one disk budget.

A *source* is the Git repository that a stack deploys from, and its *workspace* is the file system with its checkout. A
workspace that a process is using is never emptied. The rest of the budget goes first to the workspaces of queued deployments,
and then to idle workspaces. A workspace that does not fit is emptied, and its files are fetched again when they are needed.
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


class WorkspaceCache:
    """Holds the workspace of each source, and frees those that exceed the disk budget."""

    def __init__(self, store: Store, directory: Path) -> None:
        self._store, self._directory = store, directory
        self._idle: dict[str, SourceWorkspace] = {}  # by the id of the source
        self._borrowed: list[SourceWorkspace] = []
        self._queued: list[SourceWorkspace] = []  # the oldest first
        self._is_leading = False

    @contextmanager
    def borrow_workspace(self, source_id: str) -> Iterator[SourceWorkspace]:
        """Yields the source's workspace, or a new one, for the caller's exclusive use during the block."""
        workspace = self._idle.pop(source_id, None) or SourceWorkspace(self._directory)
        self._borrowed.append(workspace)
        try:
            yield workspace
        finally:
            self._borrowed.remove(workspace)
            self._close_idle_workspace(source_id)
            self._idle[source_id] = workspace
            self._enforce_disk_budget()

    @contextmanager
    def mark_as_queued(self, workspace: SourceWorkspace) -> Iterator[None]:
        """Marks the workspace as queued during the block, in which its deployment waits for its turn.

        No process may use the workspace in the block. It is emptied if the disk budget has no room for it."""
        self._queued.append(workspace)
        try:
            self._enforce_disk_budget()
            yield
        finally:
            self._queued.remove(workspace)

    async def run(self) -> None:
        """Removes the workspace of each source that is removed, until cancelled.

        Removes all idle workspaces when this manager stops leading."""
        self._is_leading = True
        try:
            with self._store.changes(kinds.SOURCE) as watch:
                async for _ in watch:
                    self._enforce_disk_budget()
        finally:
            self._is_leading = False
            self._enforce_disk_budget()

    def _enforce_disk_budget(self) -> None:
        """Frees the queued and idle workspaces that exceed the disk budget.

        Among idle workspaces, the most recently written are kept first. An idle workspace is also freed if its source was
        removed or this manager does not lead. A queued or idle workspace on a tmpfs is always freed, to save memory."""
        sources = self._store.snapshot().table(kinds.SOURCE)
        sizes = {each: each.bytes_on_disk for each in (*self._borrowed, *self._idle.values())}
        room = min(MAX_BYTES, (shutil.disk_usage(self._directory).free + sum(sizes.values())) * MAX_SHARE)
        room -= sum(sizes[each] for each in self._borrowed if each not in self._queued)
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
                self._close_idle_workspace(source_id)

    def _close_idle_workspace(self, source_id: str) -> None:
        if source_id in self._idle:
            self._idle.pop(source_id).close()
