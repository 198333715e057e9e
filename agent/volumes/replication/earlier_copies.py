"""Lets users read the copies that this node keeps of a volume, for example one from before files were deleted."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import NotFound

from agent.host.disk import link_tree
from agent.volumes.copies import LOCK_TIMEOUT
from agent.volumes.mounting import COPY_TIMEOUT
from agent.volumes.store import VolumeStore


def earlier_copy_times(store: VolumeStore, name: str) -> list[Timestamp]:
    """The points in time of this node's retained older copies of the volume, newest first."""
    return [about.contents_at for about, _ in store.copies.earlier_copies(name)]


@asynccontextmanager
async def open_copy_at_or_before(store: VolumeStore, name: str, at: Timestamp) -> AsyncIterator[Path]:
    """Yields a directory with this node's newest copy of the volume from the time `at` or before. The caller must not
    write to it.

    Replication continues meanwhile. Raises SwarmError."""
    async with store.scratch() as directory:
        async with store.copies.locked(name, interrupt_after=LOCK_TIMEOUT / 2):
            newest = store.copies.metadata(name)
            kept = [
                *([(newest, store.copies.complete_directory(name))] if newest else []),
                *store.copies.earlier_copies(name),
            ]
            files = next(
                (path for about, path in kept if about.contents_at.ToNanoseconds() <= at.ToNanoseconds()), None
            )
            if files is None:
                raise NotFound(
                    f"this node no longer has a copy of the volume {name} from {at.ToJsonString()} or before"
                )
            await link_tree(files, directory / "content", timeout=COPY_TIMEOUT)
        yield directory / "content"
