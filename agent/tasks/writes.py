"""Finds out where a task writes data outside of named volumes: in directories of the host, and in anonymous volumes.

The managers keep a slot with that data. An update or a drain may follow right after a write. So a change is reported at once,
and the final status has all of them. For an anonymous volume it only wakes `anonymous`, which looks at the files.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.paths import exists
from swarm.host.threads import in_own_thread
from swarm.specs.storage.writers import data_directories, holds_data
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.containers.host_paths import ExpectedPaths
from agent.containers.launch import Launch
from agent.containers.writes import WatchedMount, WriteWatch
from agent.host.file_systems import storage_of
from agent.images.interface import ImageConfig


@dataclass(frozen=True)
class _DataMount:
    source: str  # a path of the host, as the mount names it
    target: str
    is_volume: bool = False


class TaskWrites:
    """The writes of one task, with those of its `pre_start` steps."""

    def __init__(self, container: Container, backends: Backends) -> None:
        self._container, self._backends = container, backends
        stamp = backends.directories.etc(container.id, container.owner) / ".watched"
        self._watch = WriteWatch(backends.mount_watcher, stamp, self._note)
        self._directories, self._volumes = set[str](), set[str]()
        self._shared = set[str]()
        self._mounts: dict[WatchedMount, set[_DataMount]] = {}
        self._is_watching = False  # the current run
        self._has_news = asyncio.Event()
        self.in_volume = asyncio.Event()  # set at the first write to each new anonymous volume

    def recall(self, status: types.TaskStatus) -> None:
        """Takes over what an earlier agent process has found."""
        self._directories.update(status.changed_directories)
        self._shared.update(status.network_directories)

    def added_to(self, status: types.TaskStatus) -> types.TaskStatus:
        status = deepcopy(status)
        status.changed_directories[:] = sorted(self._directories)
        status.network_directories[:] = sorted(self._shared)
        return status

    async def begin(self, launch: Launch) -> None:
        """Starts to watch the data mounts for writes.

        Call this when a step or the container has been created, and before it starts."""
        if mounts := list(self._data_mounts(launch, launch.image.config)):
            pid = await self._current_pid()
            async for place, _ in self._places(mounts):
                await self._watch.add(place, pid)
        self._is_watching = True

    async def resume(self, launch: Callable[[], Launch]) -> None:
        """Watches a run that `begin` has not seen: after a restart of the agent, or a restart in place."""
        if self._is_watching:
            return
        view = self._container.view
        with suppress(SwarmError, OSError):  # then only the spec's mounts are known
            view = await self._container.inspect()
        if mounts := list(self._data_mounts(launch(), settings.image_config(view))):
            pid, seen_until = await self._current_pid(), self._watch.seen_until()
            async for place, mount in self._places(mounts):
                since = seen_until or await self._first_use(mount) or view.created_at.seconds
                await self._watch.add(place, pid, since)
        self._is_watching = True

    def restart(self) -> None:
        """Notes that the next container needs a new watch. Call this when the container has exited, and will start again."""
        self._is_watching = False

    async def report(self, send: Callable[[], Awaitable[None]]) -> None:
        """Calls `send` whenever there is more to report, until it is cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch.run())
            while await self._has_news.wait():
                self._has_news.clear()
                await send()

    async def settle(self) -> None:
        """Checks the task's writes a last time. Call this when the task has ended, while it still has its volumes."""
        await self._watch.settle()

    def close(self) -> None:
        self._watch.close()

    def _data_mounts(self, launch: Launch, image: ImageConfig) -> Iterator[_DataMount]:
        container, volumes = launch.spec.container, self._backends.volumes
        if launch.paths.host_copies is None:
            yield from (_DataMount(mount.source, mount.target) for mount in data_directories(container))
        for volume in settings.volumes_of(launch.id, container, image):
            is_own = volume.name.startswith(settings.anonymous_volume(launch.id, "")) and not volume.options.shared_as
            mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, target=volume.target, volume=volume.options)
            if is_own and not volume.read_only and holds_data(mount) and exists(volumes.path(volume.name)):
                yield _DataMount(str(volumes.path(volume.name) / volume.options.subpath), volume.target, is_volume=True)

    async def _places(self, mounts: list[_DataMount]) -> AsyncIterator[tuple[WatchedMount, _DataMount]]:
        """The local mounts that have not changed yet. Notes the directories on file servers."""
        for mount in mounts:
            if mount.target in self._volumes if mount.is_volume else mount.source in self._directories:
                continue
            try:
                storage = await in_own_thread(partial(storage_of, Path(mount.source)), self._backends.mount_timeout)
            except OSError:  # its file server is gone
                continue
            if storage.is_shared and not mount.is_volume and mount.source not in self._shared:
                self._shared.add(mount.source)
                self._has_news.set()
            if storage.local:
                place = WatchedMount(mount.target, storage, is_filled=mount.is_volume)
                self._mounts.setdefault(place, set()).add(mount)
                yield place, mount

    async def _current_pid(self) -> int:
        with suppress(SwarmError):
            if (state := await self._backends.runtime.state(self._container.id)) is not None:
                return state.pid if state.exit_code is None else 0
        return 0

    async def _first_use(self, mount: _DataMount) -> float | None:
        """An earlier release watched nothing. So the writes of the tasks before this one count too."""
        paths = ExpectedPaths.of(self._backends.directories)
        return None if mount.is_volume else await asyncio.to_thread(paths.first_use, Path(mount.source))

    def _note(self, place: WatchedMount) -> None:
        for mount in self._mounts[place]:
            if mount.is_volume:
                self._volumes.add(mount.target)
                self.in_volume.set()
            else:
                self._directories.add(mount.source)
                self._has_news.set()
