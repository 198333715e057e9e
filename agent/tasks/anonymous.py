"""Keeps what a task writes to its anonymous volumes, such as a `VOLUME` of its image.

Such a volume begins as `anonymous.TASK.N`, which is removed with the task. When it has data, it gets a lasting name. A rename
does not disturb the container's mount. From then on it is like a named volume, and the task's status names it. The managers
give the name to the slot's next task (`Task.inherited`), which mounts that volume in place of a new one.

If the image ships files at the path, each task gets those. Then a written volume is set aside when its task has stopped.

All names follow from the task and the path. So a look can be repeated at any time, also after a power cut.
"""

import asyncio
import logging
import os
import stat
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path
from posixpath import normpath

from swarm.basics.errors import SwarmError
from swarm.host.paths import exists
from swarm.specs.storage.anonymous import belongs_to, keeps_anonymous_volumes, lasting_name, set_aside_name
from swarm.specs.storage.volumes import is_directory
from swarm.specs.storage.writers import holds_data
from swarm.v1 import types_pb2 as types

from agent.containers import host_files, settings
from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

TARGET_LABEL = "swarm.target"  # the path in the container
IMAGE_FILES_LABEL = "swarm.image-files"  # whether the volume began with files of the image
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 300.0  # seconds between two looks, for writes that the kernel has not reported


@dataclass
class AnonymousChoice:
    """The anonymous volumes of a container that is being created. Both are keyed by the name `anonymous.TASK.N`."""

    names: dict[str, str] = field(default_factory=dict)  # the lasting volumes that replace new ones
    labels: dict[str, dict[str, str]] = field(default_factory=dict)  # of the new ones


def choose(
    task: types.Task, volumes: Iterable[settings.VolumeMount], rootfs: Path, store: VolumeStore
) -> AnonymousChoice:
    """Decides which volumes the container continues with. Steps and restarts of a task get the same ones. Reads files."""
    choice, inherited = AnonymousChoice(), _inherited(task)
    for volume in _may_last(task.id, volumes):
        target = normpath(volume.target)
        content = None if volume.options.no_copy else host_files.within(rootfs, volume.target)
        has_image_files = content is not None and any(_files(content))
        is_new = not (has_image_files or exists(store.path(volume.name)))
        if exists(store.path(own := lasting_name(task, target))):
            choice.names[volume.name] = own
        elif target in inherited and (is_new or inherited[target] in store.used_by(task.id)):
            choice.names[volume.name] = inherited[target]
        else:
            choice.labels[volume.name] = {TARGET_LABEL: target, IMAGE_FILES_LABEL: str(has_image_files).lower()}
    return choice


@dataclass(frozen=True)
class _Own:
    """A volume that would be removed with its task."""

    name: str
    has_image_files: bool


class AnonymousVolumes:
    """Looks at the anonymous volumes of one task."""

    def __init__(self, container: Container, backends: Backends) -> None:
        self._container, self._backends, self._store = container, backends, backends.volumes
        self._own: dict[str, _Own] = {}  # by target
        self._known: dict[str, types.AnonymousVolume] = {}  # the same
        self._looking = asyncio.Lock()

    def recall(self, status: types.TaskStatus) -> None:
        """Takes over what an earlier agent process has found."""
        self._known = {each.target: each for each in status.anonymous_volumes} | self._known

    def added_to(self, status: types.TaskStatus) -> types.TaskStatus:
        status = deepcopy(status)
        del status.anonymous_volumes[:]
        status.anonymous_volumes.extend(sorted(self._known.values(), key=lambda each: (not each.name, each.target)))
        return status

    async def watch(
        self, task: types.Task, spec: types.ServiceSpec | None, written: asyncio.Event
    ) -> AsyncIterator[None]:
        """Yields after each look, until all volumes have data. The kernel's reports set `written`."""
        pause = FIRST_PAUSE
        while True:
            written.clear()
            try:
                await self.look(task, spec)
            except (OSError, SwarmError) as error:  # the look after its exit tries again
                log.warning("task %s: its anonymous volumes cannot be examined: %s", task.id, error)
                return
            yield
            if all(each.name for each in self._known.values()):
                return
            with suppress(TimeoutError):
                await asyncio.wait_for(written.wait(), pause)
            pause = FIRST_PAUSE if written.is_set() else min(1.5 * pause, LONGEST_PAUSE)

    async def look(self, task: types.Task, spec: types.ServiceSpec | None, *, has_stopped: bool = False) -> None:
        """Keeps the volumes that have data. Raises OSError, SwarmError."""
        if spec is None or not keeps_anonymous_volumes(spec) or task.desired_state == types.TASK_STATE_REMOVE:
            return
        async with self._looking:
            self._own = self._own or await self._find_own(task.id)
            for target, own in self._own.items():
                if (has_stopped or not own.has_image_files) and await asyncio.to_thread(self._is_written, own):
                    await self._keep(task, target, own)
            self._update_known(task, has_stopped=has_stopped)

    async def _find_own(self, task_id: str) -> dict[str, _Own]:
        """Reads labels, which outlast a power cut. Volumes of earlier releases have none; the image gives their targets."""
        store, prefix = self._store, settings.anonymous_volume(task_id, "")
        names = {name for name in (*store.used_by(task_id), *store.anonymous_of(task_id)) if name.startswith(prefix)}
        labelled = {name: labels for name in names if TARGET_LABEL in (labels := store.labels(name))}
        found = {each[TARGET_LABEL]: _Own(name, each[IMAGE_FILES_LABEL] == "true") for name, each in labelled.items()}
        if others := names - labelled.keys():
            view = await self._container.inspect()
            volumes = settings.volumes_of(task_id, view.spec.task.container, settings.image_config(view))
            for each in _may_last(task_id, volumes):
                if each.name in others:
                    had_files = await asyncio.to_thread(self._began_with_files, each.name)
                    found[normpath(each.target)] = _Own(each.name, had_files)
        return found

    def _began_with_files(self, name: str) -> bool:
        filled_at = self._store.created_at(name)
        return any(
            each.st_mtime < filled_at and each.st_ctime <= filled_at for _, each in _files(self._store.path(name))
        )

    def _is_written(self, own: _Own) -> bool:
        """Whether the task has written to the volume.

        A new owner of the image's files is no write. A file that was copied with its date changes its directory."""
        filled_at = self._store.created_at(own.name) if own.has_image_files else 0.0
        return any(
            file.st_ctime > filled_at and max(file.st_mtime, directory.st_mtime) > filled_at
            for directory, file in _files(self._store.path(own.name))
        )

    async def _keep(self, task: types.Task, target: str, own: _Own) -> None:
        store = self._store
        if own.has_image_files:
            # Not the current time: a host that returns late would replace what later tasks have written elsewhere.
            at = await asyncio.to_thread(_last_change, store.path(own.name))
            while exists(store.path(name := set_aside_name(task, target, at))):
                at += 1
        else:
            name = lasting_name(task, target)
            store.record_use(task.id, name, writes=True)  # first, or a prune could take it
        async with store.locked([own.name, name]):
            await store.change(store.rename, own.name, name)
        if not own.has_image_files:
            await store.provide(task.id, types.VolumeSpec(name=name), None, is_new=False)

    def _renamed(self, task: types.Task) -> list[str]:
        """The targets of the slot's lasting volumes on this node."""
        names = (path.name for path in self._backends.directories.volumes.glob("*.anonymous-*"))
        return [self._store.labels(name).get(TARGET_LABEL, "") for name in names if belongs_to(task, name)]

    def _update_known(self, task: types.Task, *, has_stopped: bool) -> None:
        store, known = self._store, self._known
        for target, own in self._own.items():
            if not own.has_image_files:
                known.setdefault(target, types.AnonymousVolume(target=target))
        for target, name in _inherited(task).items():
            if target not in known and exists(store.path(name)):
                is_unused = not has_stopped and name not in store.used_by(task.id)  # a power cut may empty that list
                known[target] = types.AnonymousVolume(target=target, name=name, is_unused=is_unused)
        renamed = self._renamed(task) if has_stopped else ()  # the record may be lost
        for target in (*known, *renamed):
            if exists(store.path(name := lasting_name(task, target))):
                known[target] = types.AnonymousVolume(target=target, name=name)


def _inherited(task: types.Task) -> dict[str, str]:
    """The names by target. The main task of a pod also has those of its sidecars."""
    return {each.target: each.name for each in task.inherited if belongs_to(task, each.name)}


def _may_last(task_id: str, volumes: Iterable[settings.VolumeMount]) -> Iterator[settings.VolumeMount]:
    """The container's anonymous volumes that may hold data. Those that only steps mount have no number."""
    for volume in volumes:
        mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, target=volume.target, volume=volume.options)
        number = volume.name.rpartition(".")[2]
        is_own = number.isdigit() and volume.name == settings.anonymous_volume(task_id, number)
        if is_own and is_directory(volume.options.spec) and holds_data(mount):
            yield volume


def _last_change(root: Path) -> float:
    return max((file.st_ctime for _, file in _files(root)), default=0.0)


def _files(root: Path) -> Iterator[tuple[os.stat_result, os.stat_result]]:
    """The regular files below `root` that are not empty, each after its directory. It follows no link."""
    directories = [root]
    while directories:
        directory = directories.pop()
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as entries:
            own = directory.lstat()
            for entry in entries:
                with suppress(FileNotFoundError):
                    found = entry.stat(follow_symlinks=False)
                    if stat.S_ISDIR(found.st_mode):
                        directories.append(Path(entry.path))
                    elif stat.S_ISREG(found.st_mode) and found.st_size:
                        yield own, found
