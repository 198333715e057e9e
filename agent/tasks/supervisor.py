"""Runs one worker for each task of this node, follows the assignments, and resumes tasks after a restart.

It also removes leftovers: containers, networks and filesystems that belong to no task. This happens only when
assignments are known, from the disk or from a manager. Otherwise an agent that lost its files would stop containers
that the managers still need.

The *mirror* is the node's copy of its assignments. No task is started from assignments that were read from the disk, because
the managers may have replaced the task while the host was off. Such a task is *postponed* until a manager sends assignments.

A *pod* is a task with its *sidecars*, which are tasks that use its network.
"""

import asyncio
import itertools
import logging
import random
from collections import Counter
from contextlib import suppress

from swarm.basics.clock import seconds_of
from swarm.basics.errors import DeadlineExceeded, InvalidArgument, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.retry import Backoff
from swarm.specs.storage.writers import holds_data, shared_mounts
from swarm.v1 import types_pb2 as types

from agent.host.layout import ContainerOwner
from agent.runtime.interface import ContainerPhase, ContainerState
from agent.session.mirror import Mirror
from agent.tasks.closed_ports import ExpectedPorts, expected_ports_of
from agent.tasks.host import TaskHost
from agent.tasks.launch import TaskLaunch
from agent.tasks.machine import is_stop_desired
from agent.tasks.pods import needs_healthy_partner, pods_needing_shared_volumes
from agent.tasks.records import TaskRecord
from agent.tasks.route_checks import address_of_old_task
from agent.tasks.sidecars import Partner, least_used_partner
from agent.tasks.worker import TaskWorker

log = logging.getLogger(__name__)

SWEEP_RETRIES = Backoff(first=1.0, maximum=60.0)
CLEAN_UP_TIMEOUT = 60.0  # seconds for a task to finish after its connections drained and its grace period passed


class TaskSupervisor:
    """Runs one worker for each task of this node.

    Call `prepare_recovery` once at the start, and `apply` for each set of assignments."""

    def __init__(self, host: TaskHost, rng: random.Random) -> None:
        self._host, self._engine, self._backends = host, host.engine, host.backends
        self._epoch = 0
        self._mirror = Mirror()  # the last one that was applied
        self._rng = rng
        self.workers: dict[str, TaskWorker] = {}  # by id; also those of finished tasks
        self._running: dict[str, asyncio.Task[None]] = {}
        self._recovered: dict[str, TaskRecord] | None = {}
        self._postponed: dict[str, TaskRecord] = {}  # they get a worker only when a manager has sent assignments
        self._found: dict[str, ContainerState] = {}
        self._sweep: asyncio.Task[None] | None = None
        self._takes_tasks = True
        self._emptied = asyncio.Event()
        self._emptied.set()

    # -------------------------------------------------------------------------------------------------- recovery

    async def prepare_recovery(self) -> None:
        """Loads the task records that an earlier agent process saved, and lists the existing containers. Starts no worker."""
        self._recovered = await asyncio.to_thread(self._host.records.load)
        self._found = await self._engine.found(ContainerOwner.TASK)
        if self._recovered:
            log.info(
                "taking over %d tasks and %d containers from the previous run of the node daemon",
                len(self._recovered),
                len(self._found),
            )

    def apply(self, mirror: Mirror, *, is_confirmed: bool = True) -> None:
        """Creates, updates and stops workers to match the tasks in `mirror`.

        `is_confirmed` is false if the assignments come from the disk, and not from a manager."""
        self._mirror = mirror
        is_first, records, self._recovered = self._recovered is not None, self._recovered or {}, None
        self._resume_recorded_tasks(mirror, records, is_confirmed=is_confirmed)
        self._match_workers_to_assignments(mirror)
        if is_first or mirror.epoch != self._epoch:
            self._epoch = mirror.epoch
            self._resend_statuses_managers_lack(mirror)
        if is_first:
            self._sweep = asyncio.create_task(
                self._backends.loops.supervise("leftovers of tasks", self._remove_leftovers_until_clean)
            )

    def _resume_recorded_tasks(self, mirror: Mirror, records: dict[str, TaskRecord], *, is_confirmed: bool) -> None:
        """Starts workers for the tasks of an earlier agent process, except those that must wait for a manager."""
        if is_confirmed:
            self._start_workers_for_postponed_tasks(mirror)
        else:
            self._postpone_unstarted_tasks(mirror, records)
        for task_id, record in records.items():
            if task_id not in self._postponed:
                self._start_worker(task_id, record, mirror)

    def _match_workers_to_assignments(self, mirror: Mirror) -> None:
        """Starts a worker for each new task, passes changed tasks on, and stops the tasks that are no longer assigned."""
        for task_id, task in mirror.tasks.items():
            worker = self.workers.get(task_id)
            if worker is None and self._takes_tasks and task_id not in self._postponed:
                self._start_worker(task_id, None, mirror)
            elif worker is not None and worker.task != task:
                worker.assign(task, mirror)
        for task_id, worker in self.workers.items():
            if task_id not in mirror.tasks:
                worker.unassign()

    async def accept_volume_options(self) -> None:
        """Records the volume options of all tasks that have run on this node, even if they have exited.

        A later task may then mount an existing volume with those options, even if the volume was created with other options.
        Call this after a restart of the agent."""
        volumes = self._backends.volumes
        for worker in list(self.workers.values()):
            status, spec = worker.status, worker.spec
            has_run = status.HasField("running_since") or status.state == types.TASK_STATE_COMPLETE
            if not has_run or spec is None or not spec.task.container.mounts:
                continue
            with suppress(InvalidArgument):  # a placeholder has become invalid, as after a change of the host's name
                launch = TaskLaunch(worker.task, spec, self._host, lambda _: None, lambda _: None)
                for wanted in launch.known_volume_specs():
                    await asyncio.to_thread(
                        volumes.accept_options_that_task_ran_with, worker.task_id, wanted, seconds_of(status.at)
                    )

    def _postpone_unstarted_tasks(self, mirror: Mirror, records: dict[str, TaskRecord]) -> None:
        """Postpones the tasks that seem not to have started, until a manager confirms that they should run.

        If a task's container still exists, the host has not rebooted, so its record is reliable. Any other task may have
        run already, because a power cut can lose its record."""
        for task_id in mirror.tasks:
            record = records.get(task_id) or TaskRecord(task_id, types.TaskStatus(state=types.TASK_STATE_ACCEPTED))
            found = self._found.get(task_id)
            exists = found is not None and found.phase is not ContainerPhase.EXITED
            if not exists and record.status.state < types.TASK_STATE_STARTING:
                self._postponed[task_id] = record

    def _start_workers_for_postponed_tasks(self, mirror: Mirror) -> None:
        held, self._postponed = self._postponed, {}
        for task_id, record in held.items():
            is_outdated = task_id in mirror.tasks and mirror.tasks[task_id].status.state > record.status.state
            self._start_worker(task_id, None if is_outdated else record, mirror)

    def _start_worker(self, task_id: str, record: TaskRecord | None, mirror: Mirror) -> None:
        self._create_and_register_worker(task_id, record, mirror, self._found.pop(task_id, None))
        self._running[task_id] = asyncio.create_task(self._run_worker(task_id))

    def _create_and_register_worker(
        self, task_id: str, record: TaskRecord | None, mirror: Mirror, found: ContainerState | None
    ) -> None:
        worker = TaskWorker(task_id, self._host, self, random.Random(self._rng.random()), record)
        task = mirror.tasks.get(task_id)
        self.workers[task_id] = worker
        self._emptied.clear()
        if task is not None:
            worker.assign(task, mirror)
            if record is None and task.status.state >= types.TASK_STATE_ACCEPTED:
                # The record is lost. Continue from the managers' status, because the state never goes back.
                worker.record = TaskRecord(task_id, task.status)
        worker.post_first_event(found)
        if task is None:
            worker.unassign()

    async def _run_worker(self, task_id: str) -> None:
        """Runs the task's worker until the task is removed. A worker that crashes is replaced."""
        attempts = itertools.count()

        async def work() -> None:
            if next(attempts):
                await self._replace_failed_worker(self.workers[task_id])
            await self.workers[task_id].run()

        try:
            await self._backends.loops.supervise(f"task {task_id}", work)
        finally:
            if self.workers[task_id].container.is_removed:
                del self.workers[task_id], self._running[task_id]
                self._host.counters.drop_counters_of_absent_services(
                    {worker.service for worker in self.workers.values()}
                )
                if not self.workers:
                    self._emptied.set()

    async def _replace_failed_worker(self, failed: TaskWorker) -> None:
        """Replaces a worker that has crashed. The new one continues the task, as after a restart of the agent."""
        found = await self._engine.found(ContainerOwner.TASK)
        self._engine.forget(failed.container)
        mirror = self._mirror if failed.is_assigned else Mirror()
        self._create_and_register_worker(failed.task_id, failed.record, mirror, found.get(failed.task_id))
        self._resend_statuses_managers_lack(mirror)

    def _resend_statuses_managers_lack(self, mirror: Mirror) -> None:
        """Sends statuses again that an earlier agent process did not send, or that the managers lost in a restore."""
        for task_id, worker in self.workers.items():
            task = mirror.tasks.get(task_id)
            if task is not None and worker.status.state > task.status.state:
                self._host.sink.status(task_id, worker.status, urgent=True)

    async def wait_for_old_writers(self, task: types.Task) -> None:
        """Waits for the exit of stopping tasks that must not use a volume together with `task`.

        Raises DeadlineExceeded if one has not exited after twice its grace period plus CLEAN_UP_TIMEOUT. The node checks this
        itself, because the managers may not know those tasks, for example after their state was restored from a backup."""
        volumes, spec = self._backends.volumes, self.workers[task.id].spec or types.ServiceSpec()
        for name, users in (await asyncio.to_thread(volumes.all_users)).items():
            if task.id not in users:
                continue
            for old in filter(None, map(self.workers.get, users)):
                is_replaced = must_wait_for_old_writer(
                    task, spec, old.task, name, is_single=volumes.is_single_writer(name)
                )
                if old.task_id != task.id and (is_replaced or not old.is_assigned):
                    try:
                        async with asyncio.timeout(2 * old.grace_period + CLEAN_UP_TIMEOUT):
                            await old.finished.wait()
                    except TimeoutError as error:
                        raise DeadlineExceeded(
                            f"the new task cannot start, because the old task {old.task_id} has not stopped in time, "
                            f"and still uses the volume {name}"
                        ) from error

    async def _remove_leftovers_until_clean(self) -> None:
        for wait in SWEEP_RETRIES.delays(self._rng):
            if await self._remove_leftovers():
                return
            await self._backends.sleep(wait)

    async def _remove_leftovers(self) -> bool:
        """Removes the containers, networks and files of finished and unknown tasks. Returns whether all of them are gone."""
        try:
            found = await asyncio.to_thread(self._task_ids_with_files) - self.workers.keys()
            found |= (await self._engine.found(ContainerOwner.TASK)).keys()
            found |= await self._host.data_plane.attached() | await self._backends.images.mounted()
        except (SwarmError, OSError) as error:
            log.warning(
                "leftover containers and files of ended tasks cannot be listed, so they stay for now: %s", error
            )
            return False
        clean = True
        for task_id in sorted(found):
            worker = self.workers.get(task_id)
            if task_id not in self._postponed and (worker is None or worker.machine.finished):
                log.info("removing what is left of the container and files of the ended task %s", task_id)
                try:
                    if worker is not None:  # its final report may still be under way
                        await worker.data.rename_written_anonymous_volumes()
                    await self._engine.remove_leftover(task_id, ContainerOwner.TASK)
                except (SwarmError, OSError) as error:
                    log.warning(
                        "the container or files of the ended task %s cannot be removed, and stay for now: %s",
                        task_id,
                        error,
                    )
                    clean = False
        return await self.remove_shared_volumes() and clean

    async def remove_shared_volumes(self) -> bool:
        """Removes the shared volumes of pods that have ended and will not be restarted. Returns False if the removal fails."""

        def find_pods_to_keep() -> set[str]:
            known = (worker for worker in self.workers.values() if worker.is_assigned or not worker.machine.finished)
            held = [task for task in self._mirror.tasks.values() if task.id in self._postponed]
            return pods_needing_shared_volumes(
                [*((each.task, each.status) for each in known), *((task, task.status) for task in held)]
            )

        try:
            await self._backends.volumes.remove_unused_shared_pod_volumes(find_pods_to_keep)
        except (SwarmError, OSError) as error:
            log.warning(
                "the volumes that an ended task shared with its sidecars cannot be removed, and stay for now: %s", error
            )
            return False
        return True

    def _task_ids_with_files(self) -> set[str]:
        """The ids of the tasks that have a log or secrets."""
        directories = self._backends.directories
        return {
            path.name
            for top in (directories.containers(ContainerOwner.TASK), directories.files)
            for path in top.glob("*")
        }

    # ------------------------------------------------------------------------------------------------ the agent's exit

    async def close(self) -> None:
        """Cancels the workers, because the agent process exits. The containers keep running."""
        await cancel_and_wait(*self._running.values(), *([self._sweep] if self._sweep is not None else []))
        for worker in self.workers.values():
            self._engine.forget(worker.container)

    async def remove_all(self, timeout: float) -> None:
        """Stops and removes every task because the node leaves. Raises DeadlineExceeded if some are left after
        `timeout` seconds."""
        self._stop_tasks_that_have_no_worker()
        for worker in list(self.workers.values()):
            worker.unassign()
        try:
            async with asyncio.timeout(timeout):
                await self._emptied.wait()
        except TimeoutError as error:
            names = ", ".join(sorted(self.workers)[:5])
            raise DeadlineExceeded(
                f"{len(self.workers)} tasks on this node have not stopped within {timeout:g} s; their ids include {names}"
            ) from error
        await self._remove_leftovers()

    async def stop_with_host(self) -> None:
        """Stops every task because the host shuts down, and starts no new task from then on.

        The tasks' records stay on the disk, so a stop that is not reported now is reported after the next boot."""

        async def stop(worker: TaskWorker) -> None:
            try:
                await asyncio.wait_for(worker.stop_with_host(), 2 * worker.grace_period + CLEAN_UP_TIMEOUT)
            except TimeoutError:
                log.warning(
                    "task %s has not stopped in time; the host's shutdown continues without waiting for it",
                    worker.task_id,
                )

        self._takes_tasks = False
        self._stop_tasks_that_have_no_worker()
        await asyncio.gather(*map(stop, self.workers.values()))

    def _stop_tasks_that_have_no_worker(self) -> None:
        """Stops the recorded and postponed tasks that have no worker yet, by starting workers with empty assignments."""
        for task_id, record in (self._recovered or {}).items():
            self._start_worker(task_id, record, Mirror())
        self._start_workers_for_postponed_tasks(Mirror())
        self._recovered = None

    # ------------------------------------------------------------------------------------------------------- views

    def __len__(self) -> int:
        """Number of unfinished tasks."""
        return sum(not worker.machine.finished for worker in self.workers.values())

    @property
    def stopping(self) -> int:
        """Number of tasks that should stop but have not finished."""
        return sum(
            is_stop_desired(worker.task.desired_state) and not worker.machine.finished
            for worker in self.workers.values()
        )

    def running(self) -> list[TaskWorker]:
        """The workers of the tasks whose containers run."""
        return [
            worker
            for worker in self.workers.values()
            if worker.machine.state in (types.TASK_STATE_STARTING, types.TASK_STATE_RUNNING)
        ]

    def needs_lease_by_task(self) -> dict[str, bool]:
        """Whether each unfinished task needs a lease now, by task id.

        A lease is the managers' expiring permission to run a task that must never run twice. The value is False for a sole
        writer of shared storage without a lease, which the managers may have withdrawn. Other tasks without one are omitted."""
        tasks = (worker.task for worker in self.workers.values() if not worker.machine.finished)
        return {task.id: bool(task.lease) for task in tasks if task.lease or task.is_sole_writer}

    def pids(self) -> dict[str, int]:
        """The pids of the tasks in the state RUNNING, by task id."""
        running = (worker for worker in self.workers.values() if worker.machine.state == types.TASK_STATE_RUNNING)
        return {worker.task_id: worker.status.container.pid for worker in running}

    def expected_ports_of(self, task: types.Task) -> ExpectedPorts:
        return expected_ports_of(task, self._mirror)

    def address_of_old_task(self, task: types.Task, revision_id: str) -> str:
        """The address of a task that serves requests with the old service revision `revision_id`. Empty if there is none.

        The node compares that task's HTTP responses with those of the new `task`."""
        return address_of_old_task(task, revision_id, self._mirror)

    def worker(self, task_id: str) -> TaskWorker | None:
        return self.workers.get(task_id)

    def sidecars_of(self, task: types.Task) -> list[TaskWorker]:
        return [worker for worker in self.workers.values() if worker.task.partner_id == task.id]

    def has_pod_started(self, pod: str) -> bool:
        """Whether a task of the pod has finished its `pre_start` steps and started on this node."""
        statuses = (worker.status for worker in self.workers.values() if pod in (worker.task_id, worker.task.pod_id))
        return any(status.HasField("running_since") or status.container.exit_code for status in statuses)

    def find_partner(self, sidecar: types.Task, name: str) -> Partner | None:
        """The running or starting container whose network a sidecar should join, or None.

        `name` is the container's name or id, or the name of its service. A short prefix of an id does not match,
        because `db` may also be a service."""
        if sidecar.partner_id:
            own, spec = self.workers.get(sidecar.partner_id), self.workers[sidecar.id].spec or types.ServiceSpec()
            return None if own is None else own.as_partner(when_healthy=needs_healthy_partner(spec))
        for container in self._engine.all(ContainerOwner.STANDALONE):
            if container.view.pid and name in (container.view.name, container.id, container.id[:12]):
                return Partner(container.id, container.view.pid)
        named = (each for each in self.workers.values() if name in (each.task.service_name, each.name, each.task_id))
        own_slot_first = sorted(named, key=lambda worker: worker.task.slot != sidecar.slot)
        partners = [partner for worker in own_slot_first if (partner := worker.as_partner())]
        siblings = [  # without the task that this one replaces
            worker.task_id
            for worker in self.workers.values()
            if worker.task.service_id == sidecar.service_id
            and worker.task.slot != sidecar.slot
            and not worker.machine.finished
        ]
        return least_used_partner(partners, siblings, self._backends.directories)

    def count_unfinished_by_image(self) -> Counter[str]:
        """Number of unfinished tasks, by the digest of their image."""
        return Counter(
            each.status.container.image_digest for each in self.workers.values() if not each.machine.finished
        )

    def count_by_state(self) -> Counter[str]:
        """Number of tasks in each observed state, by its lower-case name."""
        return Counter(
            types.TaskState.Name(worker.machine.state).removeprefix("TASK_STATE_").lower()
            for worker in self.workers.values()
            if worker.machine.state
        )


def must_wait_for_old_writer(
    task: types.Task, spec: types.ServiceSpec, old: types.Task, volume: str, *, is_single: bool
) -> bool:
    """Whether `task` must wait for the exit of `old`, which uses the same volume.

    True if `old` is being removed. Also true if `old` is stopping, and either the volume allows only one writer
    (`is_single`), or both tasks have the same slot and the volume is neither a cache nor read-only."""
    mounts = spec.task.container.mounts
    with_data = {each.source for each in shared_mounts(mounts) if holds_data(each)}
    without_data = {each.source for each in mounts} - with_data
    is_same_slot = (old.service_id, old.slot) == (task.service_id, task.slot)
    is_exclusive = (is_same_slot and volume not in without_data) or is_single
    return old.desired_state == types.TASK_STATE_REMOVE or (is_stop_desired(old.desired_state) and is_exclusive)
