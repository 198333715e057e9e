"""Saves snapshots of the whole state for backups. It writes each to a file beside the log and then streams it."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.basics.errors import ResourceExhausted, is_disk_full

from orchestrator.core.raft import RaftNode

SAVE_TIMEOUT = 60.0  # seconds to write the snapshot
CHUNK_BYTES = 1 << 20
_PREFIX = "snapshot-"


class Backups:
    """Saves snapshots of the swarm's state.

    Only the manager may read `directory`, because a snapshot contains the cluster's secrets."""

    def __init__(self, consensus: RaftNode, directory: Path) -> None:
        self._consensus = consensus
        self._directory = directory
        for left_behind in directory.glob(f"{_PREFIX}*"):
            shutil.rmtree(left_behind, ignore_errors=True)

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yields a snapshot of the state that this manager has applied. Raises Unavailable, ResourceExhausted."""
        async with self.saved() as path:
            with path.open("rb") as stream:
                while chunk := await asyncio.to_thread(stream.read, CHUNK_BYTES):
                    yield chunk

    @asynccontextmanager
    async def saved(self) -> AsyncIterator[Path]:
        """Saves a snapshot as a file, which is removed at the end of the context."""
        directory = self._scratch()
        try:
            path = directory / "snapshot"
            await self._consensus.save_snapshot(path, timeout=SAVE_TIMEOUT)
            yield path
        finally:
            shutil.rmtree(directory, ignore_errors=True)

    def _scratch(self) -> Path:
        try:
            return Path(tempfile.mkdtemp(prefix=_PREFIX, dir=self._directory))
        except OSError as error:
            if is_disk_full(error):
                raise ResourceExhausted(
                    f"the disk of this manager is full: {self._directory}; free some space"
                ) from error
            raise
