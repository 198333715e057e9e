"""Takes point-in-time snapshots of volumes, in temporary directories, while their containers keep writing."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

from swarm.basics.clock import Clock

from agent.runtime.interface import ContainerPhase
from agent.volumes.copies import VolumeMetadata
from agent.volumes.replication.freezing import Freezer, Frozen
from agent.volumes.store import VolumeStore

CONTENT = "content"  # the name of a snapshot's directory, also in backups


@asynccontextmanager
async def snapshot(store: VolumeStore, name: str, freezer: Freezer, clock: Clock) -> AsyncIterator[Path]:
    """Yields a directory with a crash-consistent copy of the volume. The directory is removed at the end of the
    context.

    It copies most files while the containers run, and freezes them only for the rest. Raises SwarmError."""
    async with snapshots(store, [name], freezer.frozen, clock) as paths:
        yield paths[name]


@asynccontextmanager
async def snapshots(
    store: VolumeStore, names: Sequence[str], frozen: Frozen, clock: Clock
) -> AsyncIterator[dict[str, Path]]:
    """Yields crash-consistent copies of several volumes that show the same instant, as temporary directories by volume
    name."""
    from agent.volumes.replication.capture import capture_together

    def users() -> list[str]:
        return sorted({user for name in names for user in store.users(name)})

    async with AsyncExitStack() as stack:
        paths = {name: await stack.enter_async_context(store.scratch()) / CONTENT for name in names}
        await capture_together(
            {store.local_directory(name): path for name, path in paths.items()}, partial(frozen, users), clock
        )
        yield paths


async def advance_version_for_copy(store: VolumeStore, name: str, freezer: Freezer) -> VolumeMetadata:
    """Returns the metadata, with the version, for a copy or backup that begins now. Raises OSError, SwarmError.

    A version identifies the writes that the files contain. So this also advances the volume's stored version if a container
    uses the volume. Containers that had exited before swarmd started are ignored."""
    in_use = False
    for user in await asyncio.to_thread(store.users, name):
        state = await freezer.runtime.state(user)
        in_use |= store.has_provided_volumes_to(user) or (
            state is not None and state.phase is not ContainerPhase.EXITED
        )
    label = await asyncio.to_thread(store.history.prepare_version_for_copy, name, in_use=in_use)
    store.swarm.changed()
    return label
