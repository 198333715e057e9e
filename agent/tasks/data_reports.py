"""Reports in a task's status the mounts that it has written to, its snapshots and anonymous volumes, and changes of data.

The facts come from the modules `writes`, `anonymous`, `snapshots` and `data`. This module calls them in the right order,
before the task starts, while it runs and when it has ended. The worker says when those moments have come, and sends the
status.

A *snapshot* here is a copy of a volume from before a new version started. An *upgrade* is the start of a new version on the
data of a database, or of a service that may be one.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from swarm.basics.errors import SwarmError
from swarm.specs.containers.health import has_check
from swarm.specs.storage.roles import has_no_start_timeout, runs_database
from swarm.v1 import types_pb2 as types

from agent.containers.container import Container
from agent.tasks.anonymous import AnonymousVolumeScanner, TaskFacts
from agent.tasks.data import DataChangeTracker, report_for_pending_file_check
from agent.tasks.events import Event
from agent.tasks.host import TaskHost
from agent.tasks.launch import TaskLaunch
from agent.tasks.machine import is_final
from agent.tasks.readiness import ReadinessWatcher
from agent.tasks.records import TaskRecord, next_status
from agent.tasks.snapshots import ReleaseVolumeSnapshots, WaitForOldTask
from agent.tasks.writes import TaskWriteWatcher


class ReportedTask(Protocol):
    """The parts of a task's worker that `TaskDataReporter` uses."""

    task: types.Task
    spec: types.ServiceSpec | None
    record: TaskRecord
    container: Container

    @property
    def status(self) -> types.TaskStatus: ...

    async def update_status(self, status: types.TaskStatus, *, urgent: bool = False) -> None: ...

    async def until_running(self) -> None: ...


class TaskDataReporter:
    """Reports in one task's status the mounts that it has written to, and its snapshots and anonymous volumes."""

    def __init__(
        self,
        worker: ReportedTask,
        host: TaskHost,
        post: Callable[[Event], None],
        readiness: Callable[[], ReadinessWatcher],
    ) -> None:
        self._worker, self._host, self._post, self._readiness = worker, host, post, readiness
        self._upgrade: DataChangeTracker | None = None
        self._anonymous = AnonymousVolumeScanner(worker.container, host.backends, self._current_facts)
        self._writes = TaskWriteWatcher(worker.container, host.backends, self._anonymous, self._current_facts)
        self._snapshots = ReleaseVolumeSnapshots(host.backends)

    @property
    def tracks_data_changes(self) -> bool:
        """Whether the node must find out if the task, which runs a new version, changes the service's data files."""
        return self._upgrade is not None

    @property
    def last_write(self) -> float:
        """When the starting task last wrote data, by the monotonic clock."""
        return self._writes.last_write

    def restore_from_record(self) -> None:
        """Restores the writes and anonymous volumes that an earlier agent process recorded, and sets up an upgrade's tracker.

        Call this before the worker's first event."""
        worker = self._worker
        for status in (worker.status, worker.task.status):  # a power cut may have left an older record
            self._writes.restore_from_status(status)
            self._anonymous.restore_from_status(status)
        if worker.task.HasField("upgrade") and not is_final(worker.status.state):
            self._upgrade = DataChangeTracker(worker.task, worker.container, self._host.backends)
            if worker.status.state:
                self._upgrade.restore_whether_task_may_have_run(worker.spec, worker.status)

    def handle_new_assignment(self, task: types.Task) -> None:
        """Rescans the anonymous volumes if the task becomes one of several replicas that start empty, or stops being one.

        That changes how the task's writes are classified. Call this before the worker stores `task`."""
        if task.is_interchangeable != self._worker.task.is_interchangeable:
            self._anonymous.request_scan()

    def extended_status(self, status: types.TaskStatus) -> types.TaskStatus:
        """Returns a copy of the status with all current facts about the task's data."""
        status = self._snapshots.extended_status(self._anonymous.extended_status(self._writes.extended_status(status)))
        return status if self._upgrade is None else self._upgrade.extended_status(status)

    def close(self) -> None:
        self._writes.close()

    def _current_facts(self) -> TaskFacts:
        task, spec, status = self._worker.task, self._worker.spec, self._worker.status
        ports = (*status.open_ports, *status.exposed_ports, *task.status.open_ports, *task.expected.ports)
        readiness = (spec or types.ServiceSpec()).task.container.readiness
        is_checked = self._worker.record.health is not None or has_check(readiness)
        is_database = spec is not None and runs_database(task, spec, ports)
        return TaskFacts(task, spec, is_database, status.state >= types.TASK_STATE_STARTING, is_checked)

    def _new_launch(self, spec: types.ServiceSpec) -> TaskLaunch:
        return TaskLaunch(self._worker.task, spec, self._host, self._post, lambda _: None)

    # -------------------------------------------------------------------------------------------- before the start

    async def start_watching_writes(self, launch: TaskLaunch) -> None:
        """Starts to watch for writes. Call this between the creation and the start of a step or the container."""
        await self._writes.start_watching(launch)

    async def take_snapshots(self, main: TaskLaunch, first: TaskLaunch, wait_for_old_task: WaitForOldTask) -> None:
        """Takes the volume snapshots and checksums that the managers have requested, and waits until the old task has stopped.

        `main` is the task's own container. `first` is the one that runs next: a `pre_start` step, or `main`. Call this when
        `first` has been created. Raises SwarmError."""
        await self._snapshots.take_snapshots(self._worker.task, main.spec, wait_for_old_task)
        await (
            self._upgrade.record_data_before_start(main, first, wait_for_old_task)
            if self._upgrade
            else wait_for_old_task()
        )

    async def scan_anonymous_volumes_before_start(self, launch: TaskLaunch) -> None:
        """Finds the task's anonymous volumes, because the managers must know them before the task runs."""
        if launch.anonymous.labels or self._worker.task.inherited:
            await self._anonymous.scan()

    # ----------------------------------------------------------------------------------------- while the task runs

    def background_jobs(self) -> tuple[Callable[[], Awaitable[None]], ...]:
        """The jobs that keep the status current during one run of the container."""
        return (
            self._report_writes,
            self._watch_that_files_are_only_added,
            self._track_last_write_until_ready,
            self._scan_and_report_anonymous_volumes,
            self._wait_and_record_ready_time,
        )

    async def check_whether_files_were_only_added(self) -> None:
        """Checks whether a new version has only added files to the data. The old version can then still use that data.

        Call this before the task is reported as running, because the managers may decide on a rollback at once."""
        if self._upgrade is not None:
            await self._upgrade.check_whether_files_were_only_added()

    def reclassify_writes(self) -> None:
        """Decides again which of the task's writes are data.

        Call this when its open ports change: they may show that it is a database, whose logs are data too."""
        self._writes.reclassify_writes()

    def prepare_for_restart(self) -> None:
        """Prepares a new watch for writes. Call this when the container has exited, and will start again."""
        self._writes.prepare_for_restart()

    async def _report_writes(self) -> None:
        worker = self._worker
        await self._resume_watching_writes()
        await self._writes.watch_and_report_changes(
            lambda: worker.update_status(self._writes.extended_status(worker.status), urgent=True)
        )

    async def _resume_watching_writes(self) -> None:
        if (spec := self._worker.spec) is not None:
            await self._writes.resume_watching(lambda: self._new_launch(spec))

    async def _watch_that_files_are_only_added(self) -> None:
        if self._upgrade is None:
            return
        worker = self._worker
        await worker.until_running()
        await self._upgrade.watch_that_files_are_only_added()
        if worker.status.has_only_added:
            await worker.update_status(self._upgrade.extended_status(worker.status), urgent=True)

    async def _track_last_write_until_ready(self) -> None:
        """Records when the starting task last wrote data, because each write restarts its start timeout.

        Does nothing for a task that cannot fail by that timeout."""
        worker = self._worker
        is_timed = worker.task.expected.has_deadline or self.tracks_data_changes
        if worker.spec is not None and is_timed and not has_no_start_timeout(worker.task):
            await self._writes.track_last_write_until_ready(self._new_launch(worker.spec), worker.until_running)

    async def _scan_and_report_anonymous_volumes(self) -> None:
        worker = self._worker
        async for _ in self._anonymous.scan_repeatedly():
            if (status := self._anonymous.extended_status(worker.status)) != worker.status:
                await worker.update_status(status, urgent=True)

    async def _wait_and_record_ready_time(self) -> None:
        """Records when the task first opens a port or passes its check.

        The scanner of anonymous volumes needs that time, to tell the writes of the task's start from later ones."""

        def has_passed_check() -> bool:
            status = self._worker.status
            is_running = status.state == types.TASK_STATE_RUNNING
            return status.health == types.HEALTH_STATE_HEALTHY or (is_running and self._current_facts().has_check)

        if self._anonymous.needs_ready_time:
            is_ready = await self._readiness().wait_for_port_or_check(has_passed_check)
            if is_ready is not None:
                self._anonymous.record_ready_time(is_ready=is_ready)

    # ----------------------------------------------------------------------------------------------- after its end

    async def check_and_preserve_data_at_exit(self, final: types.TaskStatus) -> None:
        """Looks for the task's writes a last time, and renames its written anonymous volumes so that they outlive it.

        After an upgrade, it also compares the files with their earlier state, restores the snapshots if that is safe, and
        stores the outcome in `final.data`. Call this before `final` becomes the worker's status."""
        worker = self._worker
        if self._upgrade is not None:
            if self._upgrade.will_compare_files(final):  # meanwhile it must not outlive its monitor period
                now = self._host.backends.clock.wall()
                await worker.update_status(
                    next_status(worker.status, report_for_pending_file_check(worker.status), now, worker.container.id)
                )
            final.data = await self._upgrade.compare_and_restore_data(final)
        if worker.status.state >= types.TASK_STATE_STARTING and not is_final(worker.status.state):
            await self._resume_watching_writes()
        await self._writes.check_writes_at_exit()
        with suppress(OSError, SwarmError):  # the worker tries again, and removes nothing if that fails
            await self.rename_written_anonymous_volumes()

    async def compare_and_restore_data(self) -> None:
        """Finds out whether a new version changed its data, and restores its snapshots if that is safe.

        Call this before the task loses its network."""
        if self._upgrade is not None:
            await self._upgrade.compare_and_restore_data(self._worker.status)

    async def rename_written_anonymous_volumes(self) -> None:
        """Renames the anonymous volumes to which the task has written, so that they are not removed with it.

        Call this before anything removes the volumes of the stopped task. Raises OSError, SwarmError."""
        await self._anonymous.scan(has_stopped=True)
