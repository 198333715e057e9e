"""Finds out whether the new version of a service has changed its data files, and restores them if that is safe.

This applies to databases and to *undeclared* services. An undeclared service has data, but is not known to be either a
database or an application. A *snapshot* here is a copy of a volume from before the new version started. A *fingerprint* is
a checksum of the list of a directory's files, which shows whether any has changed.

When a new version exits, its files are *unchanged*, *restored* from the snapshot, or stay *changed*. The node decides this
before it reports the exit. So the managers only read the result, and a change of leader cannot interrupt a restore.

The node restores a snapshot only if the task cannot have confirmed a write to a client. That means that no data left its
network namespace, no user entered it, and no other container had its volumes. Some of this evidence is only in memory. So
after a restart of the agent or the host, the node reports the files as changed, and leaves them as they are.

An undeclared service may also roll back if it has only added files. The failure of another service that is deployed with it
can cause that rollback, so the node compares the files repeatedly while the task runs.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, nullcontext, suppress
from copy import deepcopy
from pathlib import Path

from swarm.basics.clock import seconds_of
from swarm.basics.errors import ResourceExhausted, SwarmError
from swarm.basics.names import SNAPSHOT_LABEL, superseded_volume
from swarm.host.paths import exists, is_dir
from swarm.specs.networking.networks import partner_of
from swarm.specs.storage.volumes import is_cache_path
from swarm.specs.storage.writers import data_directories, written_volumes
from swarm.specs.templates import in_slot
from swarm.v1 import types_pb2 as types

from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.containers.launch import Launch
from agent.containers.traffic import count_traffic, has_sent_data
from agent.tasks.events import Report
from agent.tasks.inheritance import existing_inherited_volume_names
from agent.volumes import guard
lazy from agent.volumes.additions import DataFiles, list_data_files

log = logging.getLogger(__name__)

MAX_AGE_FOR_COMPARISON = 60.0  # seconds; the exit of a task that ran longer is reported without a look at its files
ADDITIONS_WATCH = 600.0  # seconds in which a running task can show that it has only added files
MIN_PAUSE = 2.0  # seconds between two of those checks
type _Place = tuple[Path, str]  # a path of the host, and the target by which its files are judged


class DataChangeTracker:
    """Takes snapshots of one task's volumes before a new version starts, and later finds out whether it changed them."""

    def __init__(self, task: types.Task, container: Container, backends: Backends) -> None:
        self._task, self._container, self._backends, self._store = task, container, backends, backends.volumes
        self._outcome = types.DATA_OUTCOME_CHANGED
        self._may_have_run = self._has_begun = self._has_compared = False
        self._fingerprints_before: dict[Path, str] = {}  # fingerprints; empty if there is nothing to compare
        self._snapshots: dict[str, str] = {}  # by volume
        self._namespace: Path | None = None  # the task's network namespace, if all clients must come through it
        self._files_before: dict[_Place, DataFiles] | None = None  # set while it may only have added files
        self._has_only_added = False
        self._snapshot_problem = ""

    def extended_status(self, status: types.TaskStatus) -> types.TaskStatus:
        """Returns a copy of the status that says whether the task has only added files, and why a snapshot is missing."""
        status = deepcopy(status)
        status.has_only_added = self._has_only_added
        status.snapshot_problem = self._snapshot_problem or status.snapshot_problem
        return status

    def restore_whether_task_may_have_run(self, spec: types.ServiceSpec | None, recorded: types.TaskStatus) -> None:
        """Finds out whether an earlier agent process may have started the task.

        The `recorded` status alone does not prove that the task never started, because a power cut may have lost a later
        status. If a database also lacks a snapshot, it never started, because it starts only when all are on the disk."""
        templates = () if spec is None else written_volumes(spec)
        names = self._volumes_with_earlier_data(
            in_slot(each, self._task.service_name, self._task.slot) for each in templates
        )
        lacks_snapshot = any(
            not exists(self._store.path(each)) for each in self._snapshot_names_by_volume(names).values()
        )
        is_unstarted = lacks_snapshot and recorded.state < types.TASK_STATE_STARTING and not self._is_undeclared_service
        self._may_have_run = self._task.desired_state != types.TASK_STATE_READY and not is_unstarted

    @property
    def _is_undeclared_service(self) -> bool:
        return self._task.upgrade.is_undeclared

    def _volumes_with_earlier_data(self, written: Iterable[str]) -> list[str]:
        """The volumes in which earlier tasks may have left data.

        These are the named volumes in `written`, and the anonymous volumes that the task inherits."""
        named = (name for name in written if not name.startswith("anonymous."))
        return sorted({*named, *existing_inherited_volume_names(self._task, self._store)})

    def _snapshot_names_by_volume(self, names: Iterable[str]) -> dict[str, str]:
        """The names of the snapshots that the task needs, by volume."""
        upgrade, store = self._task.upgrade, self._store
        if not upgrade.takes_snapshot:
            return {}
        named = (name for name in names if "{{" not in name)
        local = (name for name in named if store.is_directory(name) and exists(store.path(name)))
        return {name: superseded_volume(name, upgrade.snapshot_at.seconds) for name in local}

    async def record_data_before_start(
        self, main: Launch, first: Launch, wait_for_old_task: Callable[[], Awaitable[None]]
    ) -> None:
        """Takes the snapshots and fingerprints of the task's data before it starts. Raises SwarmError.

        `main` is the task's own container, and `first` the one that runs next: a `pre_start` step, or `main`. Call this
        when `first` has been created. The old task serves until this calls `wait_for_old_task`, which lets the managers
        stop it."""
        if self._has_begun:
            return
        names = self._volumes_with_earlier_data(written_volumes(types.ServiceSpec(task=main.spec)))
        if wanted := self._snapshot_names_by_volume(names):
            missing = {name: kept for name, kept in wanted.items() if not exists(self._store.path(kept))}
            # No database starts before all snapshots are on the disk.
            self._may_have_run = not missing or (self._may_have_run and self._is_undeclared_service)
            if not self._may_have_run:
                await self._take_snapshots(missing, wait_for_old_task)
        await wait_for_old_task()
        binds = [
            each for each in main.spec.container.mounts if each.type == types.MOUNT_TYPE_BIND and not each.read_only
        ]
        has_host_directory = await asyncio.to_thread(lambda: any(is_dir(Path(each.source)) for each in binds))
        is_closed = not (has_host_directory or self._task.sidecars or partner_of(main.spec))
        if names and list(self._snapshots) == names and is_closed:
            self._namespace = first.paths.network_namespace  # otherwise clients may come through a Unix socket
        if not self._may_have_run:
            with suppress(OSError, SwarmError):  # then the files are reported as changed
                await self._record_fingerprints_and_count_traffic(names, main.spec.container)
        self._may_have_run = self._has_begun = True

    async def _record_fingerprints_and_count_traffic(
        self, names: Iterable[str], container: types.ContainerSpec
    ) -> None:
        """Records fingerprints of the data files before the task starts. Raises OSError, SwarmError."""
        binds = data_directories(container, is_database=not self._is_undeclared_service)
        # Unless it is a cache, a volume holds data wherever it is mounted.
        caches = {each.source: each.target for each in container.mounts if is_cache_path(each.target)}
        places = {self._store.path(name): caches.get(name, "/volume") for name in names}
        places |= {Path(each.source): each.target for each in binds}
        known: dict[Path, str] = {}
        if self._is_undeclared_service:
            known, self._files_before = await _fingerprint_and_list_files(places.items())
        new = map(self._store.path, self._store.anonymous_volumes_of(self._task.id))
        self._fingerprints_before = await _fingerprints(places or new, known)
        if self._namespace is not None:
            await count_traffic(self._namespace)

    async def _take_snapshots(
        self, snapshots: dict[str, str], wait_for_old_task: Callable[[], Awaitable[None]]
    ) -> None:
        """Takes the snapshots, whose names are given by volume.

        For the last part of the copy, the old task is stopped and other containers that use the volumes are paused.

        A database does not start without its snapshots, so an error is raised. An undeclared service starts, and its status
        reports the error."""
        from agent.volumes.upgrades import take_database_snapshots

        store, freezer, own = self._store, self._backends.freezer, self._task.id
        names = list(snapshots)

        def other_volume_users() -> set[str]:
            return {user for name in names for user in store.users(name)} - {own}

        @asynccontextmanager
        async def quiesce() -> AsyncIterator[None]:
            await wait_for_old_task()
            if not other_volume_users():
                store.sole_users.update(dict.fromkeys(names, own))
            async with freezer.frozen(other_volume_users) if freezer and other_volume_users() else nullcontext():
                yield

        try:
            await take_database_snapshots(store, snapshots, quiesce, self._backends.clock)
        except (OSError, SwarmError) as error:
            if self._is_undeclared_service:
                self._snapshot_problem = f"no snapshot of {', '.join(names)} was taken: {error}"
            elif isinstance(error, ResourceExhausted):
                raise ResourceExhausted(
                    f"its node has no room for a snapshot of {', '.join(names)}, so the new version was not started; "
                    f"free some space, or give the container the label {SNAPSHOT_LABEL}=false"
                ) from error
            else:
                raise
        else:
            self._snapshots = snapshots

    async def check_whether_files_were_only_added(self) -> None:
        """Checks whether the task has only added files so far. After any other change, the answer stays no."""
        earlier, has_only_added = self._files_before, False
        if earlier is not None:
            with suppress(OSError, SwarmError):
                has_only_added = all(
                    [(await list_data_files(*place)).only_adds_to(earlier[place]) for place in earlier]
                )
        self._record_whether_files_were_only_added(has_only_added=has_only_added)

    def _record_whether_files_were_only_added(self, *, has_only_added: bool) -> None:
        if not has_only_added:
            self._files_before = None
        self._has_only_added = self._files_before is not None

    async def watch_that_files_are_only_added(self) -> None:
        """Checks repeatedly that the running task has only added files.

        Returns when the task has made another change, or after ADDITIONS_WATCH seconds. The status then no longer says
        that it has only added files."""
        clock = self._backends.clock
        began, took = clock.monotonic(), 0.0
        while self._files_before is not None and (age := clock.monotonic() - began) < ADDITIONS_WATCH:
            await asyncio.sleep(max(MIN_PAUSE, age / 20, 10 * took))
            looked_at = clock.monotonic()
            await self.check_whether_files_were_only_added()
            took = clock.monotonic() - looked_at
        self._files_before, self._has_only_added = None, False

    def will_compare_files(self, status: types.TaskStatus) -> bool:
        """Whether `compare_and_restore_data` will compare the files with their earlier state, which may take long.

        It does if that state is known, and the task never became ready or exited soon after. If the task has exited,
        `status` must be its final status."""
        return (bool(self._fingerprints_before) or self._files_before is not None) and has_ended_early(status)

    async def compare_and_restore_data(self, status: types.TaskStatus) -> types.DataOutcome.ValueType:
        """Finds out whether the task changed its data, and restores the snapshots if no client can have seen the change.

        Call this when the task ends, while it still has its network. Further calls only repeat the result."""
        if not self._may_have_run:
            return types.DATA_OUTCOME_UNSPECIFIED
        if self._has_compared:
            return self._outcome
        self._has_compared = True
        if not self.will_compare_files(status):
            self._files_before, self._has_only_added = None, False
            return self._outcome
        before, self._fingerprints_before, self._has_only_added = self._fingerprints_before, {}, False
        from agent.volumes.upgrades import restore_database_snapshots

        try:
            await self._backends.runtime.delete(self._task.id)  # a step may still run
            earlier = self._files_before or {}
            known, inventories = await _fingerprint_and_list_files(earlier)
            self._record_whether_files_were_only_added(
                has_only_added=all(inventories[each].only_adds_to(earlier[each]) for each in earlier)
            )
            after = await _fingerprints(before, known)
            changed = {path for path in before if after[path] != before[path]}
            is_covered = changed <= set(map(self._store.path, self._snapshots))
            is_undoable = bool(changed) and is_covered and await self._are_changes_unseen_by_others()
            outcome = decide_data_outcome(
                self._task, status, may_differ=bool(changed) or not before, is_undoable=is_undoable
            )
            if outcome == types.DATA_OUTCOME_RESTORED:
                await restore_database_snapshots(
                    self._store, self._snapshots, self._has_had_exclusive_volume_access, self._backends.clock
                )
            self._outcome = outcome  # only now, because the restore may fail
            if outcome == types.DATA_OUTCOME_RESTORED:
                # Otherwise a failover would start the old version on a copy of the converted files.
                await asyncio.gather(*map(self._store.swarm.catch_up, self._snapshots))
        except (OSError, SwarmError) as error:
            log.warning(
                "task %s: its data could not be compared with the state before its start, or restored to that state, "
                "and stays as the task left it: %s",
                self._task.id,
                error,
            )
        self._files_before = None
        return self._outcome

    async def _are_changes_unseen_by_others(self) -> bool:
        """Whether it is certain that no client and no other node has seen the changed files."""
        if self._namespace is None or not self._has_had_exclusive_volume_access():
            return False
        if guard.has_expired(self._backends.directories.run, self._task.id):
            return False  # a copy with the changed files may have become the volume
        return not await has_sent_data(self._namespace)

    def _has_had_exclusive_volume_access(self) -> bool:
        """Whether only this task's program can have used the volumes since their snapshots.

        That is so if no other container has mounted them, and no user has entered the container, as with `exec` or `cp`."""
        own, store = self._task.id, self._store
        is_sole_user = all(
            store.sole_users.get(name) == own and {*store.users(name)} <= {own} for name in self._snapshots
        )
        return is_sole_user and not self._container.was_entered


def has_ended_early(final: types.TaskStatus) -> bool:
    """Whether the task never became ready, or exited by itself soon after that. Only then are its files compared."""
    has_exited = final.state in (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED)
    is_early = has_exited and seconds_of(final.at) <= seconds_of(final.running_since) + MAX_AGE_FOR_COMPARISON
    return is_early or not final.HasField("running_since")


def decide_data_outcome(
    task: types.Task, final: types.TaskStatus, *, may_differ: bool, is_undoable: bool
) -> types.DataOutcome.ValueType:
    """Decides whether the files of a task that has ended early are UNCHANGED, stay CHANGED, or must be RESTORED.

    `may_differ` is false if the files are known to be as before the start. `is_undoable` says that every changed volume
    has a snapshot, and that no client can have seen the changes."""
    if not may_differ:
        return types.DATA_OUTCOME_UNCHANGED
    if is_undoable and task.upgrade.restores and final.state != types.TASK_STATE_COMPLETE:
        return types.DATA_OUTCOME_RESTORED
    return types.DATA_OUTCOME_CHANGED


async def _fingerprint_and_list_files(places: Iterable[_Place]) -> tuple[dict[Path, str], dict[_Place, DataFiles]]:
    """Returns the fingerprint and the file inventory of each path.

    Each path is listed only once, because the service is down meanwhile."""
    from agent.volumes.upgrades import fingerprint_and_data_files  # most hosts never need it

    fingerprints, inventories = {}, {}
    for path, target in places:
        fingerprints[path], inventories[path, target] = await fingerprint_and_data_files(path, target)
    return fingerprints, inventories


async def _fingerprints(paths: Iterable[Path], known: Mapping[Path, str]) -> dict[Path, str]:
    """The fingerprint of each path. Only those that are not `known` yet are computed."""
    from agent.volumes.upgrades import fingerprint

    return {path: known.get(path) or await fingerprint(path) for path in paths}


def report_for_pending_file_check(status: types.TaskStatus) -> Report:
    """The report for a task that has exited, while the node still checks whether the task changed its files."""
    message = "exited; its node is checking whether the task changed its data files"
    return Report(status.state, message, health=types.HEALTH_STATE_UNHEALTHY, cause=types.TASK_CAUSE_NOT_READY)
