"""Keeps what a task writes to its anonymous volumes, such as a `VOLUME` of its image.

A new volume is *temporary*: it is named `anonymous.TASK.N`, and is removed with the task. When the volume has data, the
node gives it a *lasting name*, which names the service and slot. A rename does not disturb the container's mount. From then
on the volume behaves like a named one, and the task's status lists it. The status also says whether the data was written
before or after the task was ready. The managers use that to decide whether the slot's next task inherits the volume
(`Task.inherited`) in place of a new one.

If the image has files at the path, each task starts with those files, and inherits nothing. If the task has written to
the volume, the node gives it a name with a timestamp when the task stops. Only a rollback uses that volume again.

A *target* is a mount's path in the container. Replicas are *interchangeable* if there are several, and each starts empty.

All names follow from the task and the path. So the node can repeat a scan at any time, also after a power cut.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from pathlib import Path
from posixpath import normpath

from swarm.basics.errors import SwarmError
from swarm.host.paths import exists
from swarm.specs.storage.anonymous import (
    belongs_to,
    keeps_anonymous_volumes,
    lasting_name,
    most_lasting,
    set_aside_name,
)
from swarm.specs.storage.writers import is_data_file
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import AnonymousVolume

from agent.containers import settings
from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.containers.writes import file_time
from agent.host.file_trees import FoundFile, regular_files
from agent.tasks.inheritance import (
    IMAGE_FILES_LABEL,
    TAKEN_BACK_LABEL,
    TARGET_LABEL,
    anonymous_volumes_that_may_hold_data,
    inherited_volumes_by_target,
)

log = logging.getLogger(__name__)

WRITES_LABEL = "swarm.writes"  # `AnonymousVolume.writes`, for a successor that got its assignment before the last write
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 300.0  # seconds between two scans, for writes that the kernel has not reported
AT_START, OF_REPLICAS, LASTING = (
    AnonymousVolume.WRITES_AT_START,
    AnonymousVolume.WRITES_OF_REPLICAS,
    AnonymousVolume.WRITES_UNSPECIFIED,
)


@dataclass(frozen=True)
class TaskFacts:
    """The current facts about a task that are needed to find and classify the data that it has written."""

    task: types.Task
    spec: types.ServiceSpec | None
    is_database: bool
    has_started: bool
    has_check: bool  # a health check or a readiness check


@dataclass(frozen=True)
class _TemporaryVolume:
    """An anonymous volume that is removed with its task, unless it gets a lasting name."""

    name: str
    has_image_files: bool
    is_from_earlier_task: bool = False  # a rollback has brought it back, with that task's writes


class AnonymousVolumeScanner:
    """Scans the anonymous volumes of one task for written data, and renames those that must outlive the task."""

    def __init__(self, container: Container, backends: Backends, facts: Callable[[], TaskFacts]) -> None:
        self._container, self._backends, self._store, self._facts = container, backends, backends.volumes, facts
        self._temporary: dict[str, _TemporaryVolume] = {}  # by target
        self._reported: dict[str, AnonymousVolume] = {}  # by target; the status lists these
        self._certain_writes: dict[str, AnonymousVolume.Writes.ValueType] = {}  # by target; no guesses
        self._ready_time: float | None = None
        self._was_interchangeable = True  # at the last scan
        self._scan_lock = asyncio.Lock()
        self._scan_requested = asyncio.Event()

    def restore_from_status(self, status: types.TaskStatus) -> None:
        """Restores the anonymous volumes and the ready time that an earlier agent process recorded in `status`.

        If that process did not record when the task became ready, all writes are treated as made after that time, so that
        they are kept."""
        for each in status.anonymous_volumes:
            self._reported.setdefault(each.target, deepcopy(each))
            if each.name:
                self._certain_writes[each.target] = most_lasting(
                    each.writes, self._certain_writes.get(each.target, AT_START)
                )
            if each.HasField("ready_time"):
                self._ready_time = each.ready_time
        if status.state >= types.TASK_STATE_STARTING:
            self._ready_time = self._ready_time or 0.0
            self._was_interchangeable = OF_REPLICAS in self._certain_writes.values()

    def extended_status(self, status: types.TaskStatus) -> types.TaskStatus:
        """Returns a copy of the status that lists the task's anonymous volumes."""
        status = deepcopy(status)
        del status.anonymous_volumes[:]
        status.anonymous_volumes.extend(sorted(self._reported.values(), key=lambda each: (not each.name, each.target)))
        return status

    @property
    def needs_ready_time(self) -> bool:
        """Whether the time at which the task became ready is still unknown, and is needed to classify a volume's writes."""
        return self._ready_time is None and any(map(self._needs_more_scans, self._reported))

    def record_ready_time(self, *, is_ready: bool) -> None:
        """Records that the task has just opened a port or passed its check.

        If `is_ready` is false, the task did neither in time. Then all its writes are treated as made after it was ready."""
        self._ready_time = file_time() if is_ready else 0.0
        self.request_scan()

    def request_scan(self) -> None:
        """Makes `scan_repeatedly` scan the volumes again, because the `TaskFacts` have changed."""
        self._scan_requested.set()

    def request_scan_and_check_if_watch_may_end(self, target: str) -> bool:
        """Makes `scan_repeatedly` scan the volumes again, because the task has written to the one at `target`.

        Returns True if further writes there cannot change the result, so that the caller may stop watching that volume."""
        self.request_scan()
        target = normpath(target)
        return target in self._reported and (
            not self._needs_more_scans(target) or self._certain_writes.get(target) == OF_REPLICAS
        )

    async def scan_repeatedly(self) -> AsyncIterator[None]:
        """Scans the volumes repeatedly, and yields after each scan. Ends when no write can change the result."""
        pause, clock = FIRST_PAUSE, self._backends.clock
        while True:
            self._scan_requested.clear()
            began = clock.monotonic()
            try:
                await self.scan()
            except (OSError, SwarmError) as error:  # the scan after its exit tries again
                log.warning(
                    "task %s: its anonymous volumes cannot be checked for data now, and are checked again at its exit: %s",
                    self._container.id,
                    error,
                )
                return
            took = clock.monotonic() - began
            yield
            if not any(map(self._needs_more_scans, self._reported)):
                return
            await asyncio.sleep(min(took, FIRST_PAUSE))
            with suppress(TimeoutError):
                await asyncio.wait_for(self._scan_requested.wait(), pause)
            pause = FIRST_PAUSE if self._scan_requested.is_set() else min(1.5 * pause, LONGEST_PAUSE)

    async def scan(self, *, has_stopped: bool = False) -> None:
        """Scans the volumes once, and renames those with data so that they outlive the task.

        Raises OSError, SwarmError."""
        async with self._scan_lock:
            facts = self._facts()
            if facts.spec is None or not keeps_anonymous_volumes(facts.spec):
                return
            self._temporary = self._temporary or await self._find_temporary_volumes(facts.task.id)
            for target, own in self._temporary.items():
                self._reported.setdefault(target, AnonymousVolume(target=target, has_image_files=own.has_image_files))
                if (has_stopped or not own.has_image_files) and await asyncio.to_thread(
                    self._has_written_data, facts, target
                ):
                    await self._rename_to_outlive_task(facts.task, target, own)
            self._record_lasting_names(facts.task, has_stopped=has_stopped)
            for each in self._reported.values():
                if self._ready_time is not None and self._needs_more_scans(each.target):
                    each.ready_time = self._ready_time
                if each.name and not each.is_unused and self._needs_more_scans(each.target):
                    await self._classify_writes(facts, each)
            self._was_interchangeable = facts.task.is_interchangeable

    def _needs_more_scans(self, target: str) -> bool:
        """Whether another scan of the running task's volume at `target` may rename it or reclassify its writes."""
        known = self._reported[target]
        return not (known.has_image_files or known.is_unused) and self._certain_writes.get(target) != LASTING

    async def _find_temporary_volumes(self, task_id: str) -> dict[str, _TemporaryVolume]:
        """The anonymous volumes that would be removed with the task, by mount target.

        The targets come from the volumes' labels, which survive a power cut. Volumes that an older version of the
        agent created have no labels, so the container's spec and image give their targets."""
        store, prefix = self._store, settings.anonymous_volume(task_id, "")
        names = {
            name for name in (*store.used_by(task_id), *store.anonymous_volumes_of(task_id)) if name.startswith(prefix)
        }
        labelled = {name: labels for name in names if TARGET_LABEL in (labels := store.labels(name))}
        found = {
            each[TARGET_LABEL]: _TemporaryVolume(name, each[IMAGE_FILES_LABEL] == "true", TAKEN_BACK_LABEL in each)
            for name, each in labelled.items()
        }
        if others := names - labelled.keys():
            view = await self._container.inspect()
            volumes = settings.volumes_of(task_id, view.spec.task.container, settings.image_config(view))
            for each in anonymous_volumes_that_may_hold_data(task_id, volumes):
                if each.name in others and not each.read_only:
                    had_files = await asyncio.to_thread(self._began_with_image_files, each.name)
                    found[normpath(each.target)] = _TemporaryVolume(each.name, had_files)
        return found

    def _began_with_image_files(self, name: str) -> bool:
        """Whether the volume has a file that is older than the volume itself, and so was copied from the image."""
        filled_at = self._store.created_at(name)
        files = (each.status for each in _nonempty_files(self._store.path(name)))
        return any(each.st_mtime < filled_at and each.st_ctime <= filled_at for each in files)

    def _has_written_data(self, facts: TaskFacts, target: str) -> bool:
        """Whether a task has written a data file to the temporary volume at `target`. The image's own files are ignored."""
        own = self._temporary[target]
        if own.is_from_earlier_task:
            return exists(self._store.path(own.name))
        filled_at = self._store.created_at(own.name) if own.has_image_files else 0.0
        return any(_was_written_after(each, filled_at) for each in self._data_files(facts, own.name, target))

    def _data_files(self, facts: TaskFacts, name: str, target: str) -> Iterator[FoundFile]:
        files = _nonempty_files(self._store.path(name))
        return (each for each in files if is_data_file(f"{target}/{each.path}", is_database=facts.is_database))

    async def _classify_writes(self, facts: TaskFacts, volume: AnonymousVolume) -> None:
        """Sets `volume.writes`, which says whether the task wrote the data before or after it became ready.

        A task without a check or an expected port may never signal that it is ready. So until it does, the node
        provisionally reports its writes as if it had been ready."""
        store, task, name, target, since = self._store, facts.task, volume.name, volume.target, self._ready_time

        def has_file(is_wanted: Callable[[FoundFile], bool]) -> bool:
            return any(map(is_wanted, self._data_files(facts, name, target)))

        noted = AnonymousVolume.Writes.ValueType(int(store.labels(name).get(WRITES_LABEL, AT_START)))
        writes = most_lasting(noted, self._certain_writes.get(target, AT_START))
        own = OF_REPLICAS if task.is_interchangeable and self._was_interchangeable else LASTING
        if since is None:
            will_be_ready = facts.has_check or bool(task.expected.ports)
            volume.writes = writes if will_be_ready or not facts.has_started else most_lasting(writes, own)
            return
        if since and target not in self._certain_writes and not volume.was_filled:
            volume.was_filled = await asyncio.to_thread(has_file, lambda file: not _was_written_after(file, since))
        if most_lasting(writes, own) != writes and await asyncio.to_thread(
            has_file, lambda file: _was_written_after(file, since)
        ):
            writes = own
        volume.writes = self._certain_writes[target] = writes
        if writes != noted:
            with suppress(OSError):  # a full disk must not keep the status from saying it
                await store.change_on_disk(store.add_labels, name, {WRITES_LABEL: str(writes)})

    async def _rename_to_outlive_task(self, task: types.Task, target: str, own: _TemporaryVolume) -> None:
        """Gives a temporary volume its lasting name, or a name with a timestamp if it began with the image's files."""
        store = self._store
        if own.has_image_files:
            # Not the current time: a host that returns late would replace what later tasks have written elsewhere.
            at = await asyncio.to_thread(_last_change_time, store.path(own.name))
            while exists(store.path(name := set_aside_name(task, target, at))):
                at += 1
        else:
            name = lasting_name(task, target)
            store.record_use(task.id, name, writes=True)  # first, or a prune could take it
        async with store.locked([own.name, name]):
            await store.change_on_disk(store.rename, own.name, name)
        if own.has_image_files:
            self._reported[target].set_aside_name = name
        else:
            await store.provide(task.id, types.VolumeSpec(name=name), None, is_new=False)

    def _targets_with_lasting_names(self, task: types.Task) -> list[str]:
        """The mount targets of the slot's anonymous volumes that already have a lasting name on this node."""
        names = (path.name for path in self._backends.directories.volumes.glob("*.anonymous-*"))
        return [self._store.labels(name).get(TARGET_LABEL, "") for name in names if belongs_to(task, name)]

    def _record_lasting_names(self, task: types.Task, *, has_stopped: bool) -> None:
        """Records for each mount target which volume with a lasting name has its data: an inherited one, or the task's own."""
        store, known, inherited = self._store, self._reported, inherited_volumes_by_target(task)

        def record_name(target: str, name: str, *, is_unused: bool = False) -> None:
            volume = known.setdefault(target, AnonymousVolume(target=target))
            if volume.name == name:
                return
            volume.name, volume.is_unused, volume.writes = name, is_unused, AT_START
            if (earlier := inherited.get(target)) is not None and (
                name == earlier.name or target not in self._temporary
            ):
                volume.writes, volume.was_filled = earlier.writes, earlier.was_filled
                self._certain_writes[target] = earlier.writes

        for target, each in inherited.items():
            is_new = target not in known or (known[target].has_image_files and not known[target].name)
            if is_new and belongs_to(task, each.name) and exists(store.path(each.name)):
                # A power cut may empty the list of the used volumes.
                is_unused = target in known or (not has_stopped and each.name not in store.used_by(task.id))
                record_name(target, each.name, is_unused=is_unused)
        renamed = self._targets_with_lasting_names(task) if has_stopped else ()  # the record may be lost
        for target in (*known, *inherited, *renamed):
            if exists(store.path(own := lasting_name(task, target))):
                record_name(target, own)


def _was_written_after(file: FoundFile, moment: float) -> bool:
    """Whether the file was written after `moment`.

    A change of the owner is not a write. A file that was renamed, or copied with its date, is detected by the
    modification time of its directory."""
    return file.status.st_ctime > moment and max(file.status.st_mtime, file.directory.st_mtime) > moment


def _last_change_time(root: Path) -> float:
    return max((each.status.st_ctime for each in _nonempty_files(root)), default=0.0)


def _nonempty_files(root: Path) -> Iterator[FoundFile]:
    return (each for each in regular_files(root) if each.status.st_size)
