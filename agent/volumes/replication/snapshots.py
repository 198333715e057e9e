"""Takes a point-in-time snapshot of a volume while its containers keep writing."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.clock import Clock

from agent.runtime.interface import ContainerPhase
from agent.volumes.copies import About
from agent.volumes.replication.freezing import Freezer
from agent.volumes.store import VolumeStore

CONTENT = "content"  # the name of a snapshot's directory, also in backups


@asynccontextmanager
async def snapshot(store: VolumeStore, name: str, freezer: Freezer, clock: Clock) -> AsyncIterator[Path]:
    """A directory with the files as after a power cut. It is removed at the end of the context.

    Copies most files while containers run, and freezes them only for the rest. Raises SwarmError."""
    from agent.volumes.replication.capture import capture

    async with store.scratch() as directory:
        await capture(store.local(name), directory / CONTENT, lambda: freezer.frozen(lambda: store.users(name)), clock)
        yield directory / CONTENT


async def next_label(store: VolumeStore, name: str, freezer: Freezer) -> About:
    """The metadata for a copy or backup that begins now. Containers that died with the host do not count as writers.

    Raises OSError, SwarmError."""
    in_use = False
    for user in await asyncio.to_thread(store.users, name):
        state = await freezer.runtime.state(user)
        in_use |= store.has_provided(user) or (state is not None and state.phase is not ContainerPhase.EXITED)
    label = await asyncio.to_thread(store.history.before_copy, name, in_use=in_use)
    store.swarm.changed()
    return label
