"""Takes snapshots (copies) of volumes that other tasks may use too, before a new version starts.

A *release* is one update of one or more services. An *application* is a service whose replicas can share their volumes.

There are two kinds of volume snapshots, and the managers ask a task for at most one. The module `data` takes those that may be
restored automatically. They are for databases, and for *undeclared* services (neither a known database nor an application) that
share no volume.

This module takes the other kind, which is never restored automatically. An application gets one unless the copy would take too
much time or disk space. An undeclared service that shares a volume gets one if the disk has room. A failed snapshot never fails
the task. All tasks of one release use the same timestamp in a snapshot's name, so only the first of them takes the snapshot.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from copy import deepcopy

from swarm.basics.errors import SwarmError
from swarm.basics.names import superseded_volume
from swarm.host.paths import exists
from swarm.specs.storage.volumes import is_cache
from swarm.specs.storage.writers import written_data, written_volumes
from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.tasks.inheritance import existing_inherited_volume_names

log = logging.getLogger(__name__)

TIMEOUT = 60.0  # seconds by which a snapshot may delay an application, before the old task stops, and again after
type WaitForOldTask = Callable[[], Awaitable[None]]


class ReleaseVolumeSnapshots:
    """Takes the snapshots of one task's volumes before a release, and lists them in the task's status."""

    def __init__(self, backends: Backends) -> None:
        self._backends, self._store = backends, backends.volumes
        self._snapshots: dict[str, str] = {}  # by volume
        self._problems: dict[str, str] = {}  # by volume: why it has none

    async def take_snapshots(self, task: types.Task, spec: types.TaskSpec, wait_for_old_task: WaitForOldTask) -> None:
        """Snapshots the task's volumes, if the managers ask for that.

        Call this before the task starts. If a snapshot is needed, it calls `wait_for_old_task`, which stops the old task."""
        if not task.HasField("snapshot_at") or self._snapshots:
            return
        names = (*self._local_volumes_with_data(spec), *existing_inherited_volume_names(task, self._store))
        self._snapshots = {name: superseded_volume(name, task.snapshot_at.seconds) for name in names}
        async with AsyncExitStack() as locks:
            try:
                async with asyncio.timeout(None if task.upgrade.is_undeclared else TIMEOUT) as deadline:
                    for name in self._snapshots.values():
                        await locks.enter_async_context(self._store.lock_for_choosing_files(name))
                    await self._take_missing_snapshots(
                        task, lambda: _wait_with_deadline_paused(deadline, wait_for_old_task)
                    )
            except TimeoutError:
                self._skip_snapshots(
                    dict.fromkeys(
                        self._volumes_awaiting_snapshot(),
                        f"copying the volume was given up after {TIMEOUT:g} s, so as not to delay the update",
                    )
                )
            except (OSError, SwarmError) as error:
                self._skip_snapshots(dict.fromkeys(self._volumes_awaiting_snapshot(), str(error)))

    def extended_status(self, status: types.TaskStatus) -> types.TaskStatus:
        """Returns a copy of the status that names the volume snapshots, and says why any is missing."""
        if not self._snapshots:
            return status
        status = deepcopy(status)
        status.snapshots[:] = [kept for name, kept in self._snapshots.items() if name not in self._problems]
        status.snapshot_problem = "; ".join(
            f"no snapshot of {name} was taken: {why}" for name, why in self._problems.items()
        )
        return status

    def _local_volumes_with_data(self, task: types.TaskSpec) -> list[str]:
        """The names of the task's writable data volumes that are non-empty directories on this node. Omits caches."""
        spec, store = types.ServiceSpec(task=task), self._store
        return [
            name
            for name in sorted(written_volumes(spec) & written_data(spec))
            if store.is_directory(name) and exists(store.path(name)) and not store.is_local_and_empty(name)
            if not is_cache(types.VolumeSpec(labels=store.labels(name)))
        ]

    def _volumes_awaiting_snapshot(self) -> list[str]:
        found = (name for name, kept in self._snapshots.items() if not exists(self._store.path(kept)))
        return [name for name in found if name not in self._problems]

    async def _take_missing_snapshots(self, task: types.Task, wait_for_old_task: WaitForOldTask) -> None:
        """Takes the snapshots that no other task of the release has taken, except those that need too much space or time."""
        from agent.volumes.upgrades import (  # most hosts never need it
            reasons_to_skip_snapshots,
            take_application_snapshots,
        )

        store, freezer = self._store, self._backends.freezer
        for name in self._volumes_awaiting_snapshot():  # the new version may have written there by now
            kept, why = store.skipped_snapshots.get(name, ("", ""))
            if kept == self._snapshots[name] and not task.upgrade.is_undeclared:
                self._problems[name] = why
        self._skip_snapshots(
            await reasons_to_skip_snapshots(
                store, self._volumes_awaiting_snapshot(), is_bounded=not task.upgrade.is_undeclared
            )
        )
        names = self._volumes_awaiting_snapshot()

        def other_volume_users() -> set[str]:
            return {user for name in names for user in store.users(name)} - {task.id}

        @asynccontextmanager
        async def quiesce() -> AsyncIterator[None]:
            await wait_for_old_task()
            async with freezer.frozen(other_volume_users) if freezer and other_volume_users() else nullcontext():
                yield

        if names:
            await take_application_snapshots(
                store, {name: self._snapshots[name] for name in names}, quiesce, self._backends.clock
            )

    def _skip_snapshots(self, problems: Mapping[str, str]) -> None:
        """Records why these volumes get no snapshot, for this task's status and for the release's other tasks."""
        for name, why in problems.items():
            log.warning("no snapshot of the volume %s was taken: %s", name, why)
            self._problems[name] = why
            self._store.skipped_snapshots[name] = self._snapshots[name], why


async def _wait_with_deadline_paused(deadline: asyncio.Timeout, wait: WaitForOldTask) -> None:
    """Waits for the old task to stop, with `deadline` switched off. If it was set, it then gets a full TIMEOUT again."""
    is_set = deadline.when() is not None
    deadline.reschedule(None)
    await wait()
    if is_set:
        deadline.reschedule(asyncio.get_running_loop().time() + TIMEOUT)
