"""Finds out where a task writes data: in directories of the host, and in volumes.

The managers keep a slot on the node that has its data. An update or a drain may follow right after a write. So the node
reports a change at once, and the final status lists all changes. A write to an anonymous volume is not reported
here: it makes the module `anonymous` scan that volume.

A task may be recognised as a database only when it opens its port, which can be after its first writes. So directories in
which only logs or similar files have changed are recorded too. They are reported once the task turns out to be a database.

Writes to named volumes matter in two cases. First, each write of data resets the timeout for the task's start, so all mounts of
a task that starts slowly are watched until it is ready. Second, if a service is not known to be a database or an *application*
(a service whose replicas can share their volumes), its first write to a volume shows that its replicas must share that volume.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.paths import exists
from swarm.host.threads import in_own_thread
from swarm.specs.storage.anonymous import keeps_anonymous_volumes
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import data_directories
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.containers.host_paths import ExpectedPaths
from agent.containers.launch import Launch
from agent.containers.writes import WatchedMount, WriteWatch
from agent.host.file_systems import Storage, storage_of
from agent.images.interface import ImageConfig
from agent.tasks.anonymous import AnonymousVolumeScanner, TaskFacts
from agent.tasks.inheritance import anonymous_volumes_that_may_hold_data, current_volume_name

QUICK_START = 1.0  # seconds; a task that is ready by then needs no watch of its start


@dataclass(frozen=True)
class _DataMount:
    """A writable bind mount or volume in which a task may keep data."""

    source: str  # a path of the host, as the mount names it
    target: str
    is_volume: bool = False
    holds_data: bool = False  # it is a directory, and its path is not that of logs or the like
    name: str = ""  # of a named volume; `is_volume` is for anonymous ones


def watches_named_volumes(task: types.Task, spec: types.ServiceSpec, *, is_database: bool) -> bool:
    """Whether the node reports the task's writes to named volumes.

    It does so for a replicated service that is not known to be a database or an application."""
    return spec.mode.HasField("replicated") and not (is_database or task.is_application)


class TaskWriteWatcher:
    """Watches and records where one task and its `pre_start` steps write data."""

    def __init__(
        self,
        container: Container,
        backends: Backends,
        anonymous: AnonymousVolumeScanner,
        facts: Callable[[], TaskFacts],
    ) -> None:
        self._container, self._backends, self._anonymous, self._facts = container, backends, anonymous, facts
        stamp = backends.directories.etc(container.id, container.owner) / ".watched"
        self._watch = WriteWatch(backends.mount_watcher, stamp, self._record_change_and_check_if_watch_may_end)
        self._directories, self._volumes = set[str](), set[str]()
        self._without_data = set[str]()  # changed directories that are reported only for a database
        self._shared, self._named = set[str](), set[str]()
        self._shared_without_data = set[str]()  # directories on file servers, reported only for a database
        self._mounts: dict[WatchedMount, set[_DataMount]] = {}
        self._is_watching = False  # the current run
        self._report_requested = asyncio.Event()
        self.last_write = -inf  # of data, while `track_last_write_until_ready` runs; by the monotonic clock

    def restore_from_status(self, status: types.TaskStatus) -> None:
        """Restores the writes that an earlier agent process recorded in `status`."""
        self._directories.update(status.changed_directories)
        self._shared.update(status.network_directories)
        self._named.update(status.written_volumes)

    def extended_status(self, status: types.TaskStatus) -> types.TaskStatus:
        """Returns a copy of the status that lists the directories and named volumes to which the task has written."""
        status = deepcopy(status)
        if self._has_directories_to_report_if_database() and self._facts().is_database:
            self._directories |= self._without_data
            self._shared |= self._shared_without_data
        status.changed_directories[:] = sorted(self._directories)
        status.network_directories[:] = sorted(self._shared)
        status.written_volumes[:] = sorted(self._named)
        return status

    async def start_watching(self, launch: Launch) -> None:
        """Starts to watch the data mounts for writes.

        Call this when the container of the task or of a `pre_start` step has been created, and before that container starts."""
        if mounts := [
            *self._bind_and_anonymous_data_mounts(launch, launch.image.config),
            *self._named_volumes_awaiting_first_write(launch),
        ]:
            pid = await self._current_pid()
            async for place, _ in self._mounts_to_watch(mounts):
                await self._watch.add(place, pid)
        self._is_watching = True

    async def resume_watching(self, launch: Callable[[], Launch]) -> None:
        """Starts to watch a container that runs already: after the agent or the container has restarted.

        Also looks for the writes that happened while nothing watched."""
        if self._is_watching:
            return
        view = self._container.view
        with suppress(SwarmError, OSError):  # then only the spec's mounts are known
            view = await self._container.inspect()
        if mounts := [
            *self._bind_and_anonymous_data_mounts(launch(), settings.image_config(view)),
            *self._named_volumes_awaiting_first_write(launch()),
        ]:
            pid, seen_until = await self._current_pid(), self._watch.seen_until()
            async for place, mount in self._mounts_to_watch(mounts):
                since = seen_until or await self._first_use_time(mount) or view.created_at.seconds
                await self._watch.add(place, pid, since)
        self._is_watching = True

    async def track_last_write_until_ready(self, launch: Launch, until_ready: Callable[[], Awaitable[None]]) -> None:
        """Keeps `last_write` current until the task is ready. Writes of other containers to its mounts are ignored."""

        def record_write_time(_: WatchedMount, is_data: bool) -> bool:
            if is_data:
                self.last_write = self._backends.clock.monotonic()
            return False

        with suppress(TimeoutError):
            return await asyncio.wait_for(until_ready(), QUICK_START)
        watch = WriteWatch(self._backends.mount_watcher, None, record_write_time)
        try:
            with suppress(SwarmError, OSError):  # then the timeout counts from the start
                image, pid = settings.image_config(await self._container.inspect()), await self._current_pid()
                for mount in (
                    *self._bind_and_anonymous_data_mounts(launch, image),
                    *self._writable_named_volumes(launch),
                ):
                    path = Path(mount.source)
                    await watch.add(WatchedMount(mount.target, Storage(path, (path,), is_shared=False)), pid)
            await until_ready()
        finally:
            watch.close()

    def _writable_named_volumes(self, launch: Launch) -> Iterator[_DataMount]:
        for mount in volume_mounts(launch.spec):
            if not mount.read_only and exists(path := self._backends.volumes.path(mount.source)):
                yield _DataMount(str(path / mount.volume.subpath), mount.target, name=mount.source)

    def _named_volumes_awaiting_first_write(self, launch: Launch) -> list[_DataMount]:
        """The local named volumes to which the task has not written yet. Empty unless `watches_named_volumes` is true."""
        facts, volumes = self._facts(), self._backends.volumes
        if facts.spec is None or not watches_named_volumes(facts.task, facts.spec, is_database=facts.is_database):
            return []
        return [
            each
            for each in self._writable_named_volumes(launch)
            if each.name not in self._named and volumes.is_directory(each.name)
        ]

    def reclassify_writes(self) -> None:
        """Reports the directories with only logs or similar files too, if the task has turned out to be a database.

        Also requests a scan of the anonymous volumes. Call this when the task's open ports change, because a port can
        identify a database."""
        self._anonymous.request_scan()
        if self._has_directories_to_report_if_database() and self._facts().is_database:
            self._report_requested.set()

    def _has_directories_to_report_if_database(self) -> bool:
        """Whether some directories are still unreported because they seem to hold only logs or similar files."""
        return bool(self._without_data - self._directories or self._shared_without_data - self._shared)

    def prepare_for_restart(self) -> None:
        """Notes that the next container needs a new watch. Call this when the container has exited, and will start again."""
        self._is_watching = False

    async def watch_and_report_changes(self, send: Callable[[], Awaitable[None]]) -> None:
        """Runs the file watch until cancelled, and calls `send` whenever the status has a new directory or volume to list."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch.run())
            while await self._report_requested.wait():
                self._report_requested.clear()
                await send()

    async def check_writes_at_exit(self) -> None:
        """Checks the task's writes a last time. Call this when the task has ended, while it still has its volumes."""
        await self._watch.settle()

    def close(self) -> None:
        self._watch.close()

    def _bind_and_anonymous_data_mounts(self, launch: Launch, image: ImageConfig) -> Iterator[_DataMount]:
        container, volumes, facts = launch.spec.container, self._backends.volumes, self._facts()
        if launch.paths.host_copies is None:
            with_data = data_directories(container, is_database=facts.is_database)
            for mount in data_directories(container, is_database=True):
                yield _DataMount(mount.source, mount.target, holds_data=mount in with_data)
        is_kept = facts.spec is not None and keeps_anonymous_volumes(facts.spec)
        for volume in anonymous_volumes_that_may_hold_data(
            launch.id, settings.volumes_of(launch.id, container, image) if is_kept else ()
        ):
            if not volume.read_only and (name := current_volume_name(facts.task, volume, volumes)):
                yield _DataMount(str(volumes.path(name) / volume.options.subpath), volume.target, is_volume=True)

    async def _mounts_to_watch(self, mounts: list[_DataMount]) -> AsyncIterator[tuple[WatchedMount, _DataMount]]:
        """Yields the local mounts that have no recorded write yet. Also records which directories are on file servers."""
        for mount in mounts:
            if mount.target in self._volumes if mount.is_volume else mount.source in self._directories:
                continue
            try:
                storage = await in_own_thread(partial(storage_of, Path(mount.source)), self._backends.mount_timeout)
            except OSError:  # its file server is gone
                continue
            if storage.is_shared and mount.holds_data and mount.source not in self._shared:
                self._shared.add(mount.source)
                self._report_requested.set()
            elif storage.is_shared and not (mount.is_volume or mount.name):
                self._shared_without_data.add(mount.source)
            if storage.local:
                place = WatchedMount(mount.target, storage, is_filled=mount.is_volume)
                self._mounts.setdefault(place, set()).add(mount)
                yield place, mount

    async def _current_pid(self) -> int:
        with suppress(SwarmError):
            if (state := await self._backends.runtime.state(self._container.id)) is not None:
                return state.pid if state.exit_code is None else 0
        return 0

    async def _first_use_time(self, mount: _DataMount) -> float | None:
        """When a task first used this host directory, if known. None for a volume.

        The search for missed writes goes back to that time, because an earlier release of the agent watched no writes."""
        paths = ExpectedPaths.of(self._backends.directories)
        return None if mount.is_volume or mount.name else await asyncio.to_thread(paths.first_use, Path(mount.source))

    def _record_change_and_check_if_watch_may_end(self, place: WatchedMount, is_data: bool) -> bool:
        """Records that a file in the mount has changed. Returns whether the watch of that mount may end."""
        mounts = self._mounts[place]
        if named := {each.name for each in mounts} - {""}:
            self._named |= named
            self._report_requested.set()
            return True
        if not (is_data or self._facts().is_database):
            self._without_data.update(each.source for each in mounts if not each.is_volume)
            return False
        for mount in mounts:
            if not mount.is_volume:
                self._directories.add(mount.source)
                self._report_requested.set()
            elif self._anonymous.request_scan_and_check_if_watch_may_end(mount.target):
                self._volumes.add(mount.target)
        return all(each.target in self._volumes for each in mounts if each.is_volume)
