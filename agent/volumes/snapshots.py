"""The content of a volume at one moment, while containers go on to write it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.clock import Clock
from swarm.errors import DeadlineExceeded, ResourceExhausted
from swarm.host.process import CommandFailed, run

from agent.host.disk import check_room, tree_sizes
from agent.volumes.archive import DISK_FULL
from agent.volumes.copies import mark_unsettled
from agent.volumes.freezing import Freezer
from agent.volumes.rounds import CLOCK_TICK, MAX_FROZEN, SYNC_TIMEOUT
from agent.volumes.rsync import CHANGED_MEANWHILE, local_copy
from agent.volumes.store import VolumeStore

CONTENT = "content"  # the name of a snapshot's directory, also in backups
COPY_TIMEOUT = 6 * 3600.0  # seconds


@asynccontextmanager
async def snapshot(store: VolumeStore, name: str, freezer: Freezer, clock: Clock) -> AsyncIterator[Path]:
    """A directory with the files as after a power cut. It is removed at the end of the context.

    Copies most files while containers run, and freezes them only for the rest. Raises SwarmError."""
    async with store.scratch() as directory:
        source = store.local(name)
        (size,) = await tree_sizes([source])
        check_room(directory, size)
        content = directory / CONTENT
        since = clock.wall() - CLOCK_TICK
        try:
            await run(["sync", "--file-system", source], timeout=SYNC_TIMEOUT)
            first = await run(local_copy(source, content), timeout=COPY_TIMEOUT, check=False)
            if first.exit_code not in (0, *CHANGED_MEANWHILE):
                raise CommandFailed(first)
            await asyncio.to_thread(mark_unsettled, content, int(since * 1e9))
            async with freezer.frozen(lambda: store.users(name)):
                await run(local_copy(source, content), timeout=MAX_FROZEN)
        except DeadlineExceeded as error:
            raise DeadlineExceeded(
                f"the volume {name} changes too fast: its last differences took longer than {MAX_FROZEN:g} s; "
                "stop its containers first"
            ) from error
        except CommandFailed as error:
            if any(words in str(error) for words in DISK_FULL):
                raise ResourceExhausted(f"there is no room for a copy of the volume {name} on its node") from error
            raise
        yield content
