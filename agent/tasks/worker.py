"""Runs one task: carries out the commands of its state machine, and passes the results back as events.

One loop handles the events in order. Long steps (preparing, starting, waiting for the exit, health checks, draining,
stopping) run as separate jobs that finish with an event. The clean-up cancels all jobs first. If the worker is cancelled
because the agent process exits, the container keeps running.

A *sidecar* is a task that uses the network of another container, its *partner*. A *pod* is a task with its sidecars. A
*lease* is the managers' expiring permission to run a task, or to write to a volume.
"""

import asyncio
import logging
import random
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from functools import partial
from typing import Protocol

from swarm.basics.errors import FailedPrecondition, InternalError, SwarmError
from swarm.basics.names import AWAITS_CLIENT, STACK_LABEL, task_name
from swarm.concurrency.cancellation import cancel_and_wait, run_shielded
from swarm.rules.task_causes import cause_of
from swarm.specs.containers import stopping
from swarm.specs.containers.health import has_check
from swarm.specs.networking.networks import partner_of
from swarm.specs.networking.ports import exposed_ports
from swarm.specs.storage.roles import DATABASE_PORTS
from swarm.specs.templates import Values, values_of
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import settings
from agent.containers.states import State
from agent.exec.files import ProcessView
from agent.host.layout import ContainerOwner
from agent.images.interface import ImageConfig
from agent.runtime.interface import ContainerState
from agent.runtime.masks import Masks
from agent.runtime.observation import KILLED
from agent.session.mirror import Mirror
from agent.tasks import events, failures, sidecars, views
from agent.tasks.checks import TaskChecks, TaskNetwork
from agent.tasks.data_reports import TaskDataReporter
from agent.tasks.events import Command, Event, group_reports
from agent.tasks.host import ServiceKey, TaskHost
from agent.tasks.launch import TaskLaunch
from agent.tasks.machine import TaskMachine, is_final, is_stop_desired
from agent.tasks.one_off import AwaitedClient
from agent.tasks.pods import PodReadiness, sidecar_problem
from agent.tasks.pre_start import (
    PREPARED,
    PreStartSteps,
    StepLaunch,
    report_prepared_and_wait_for_old_task,
    service_spec_for_step,
)
from agent.tasks.project_files import watch_written_project_files
from agent.tasks.ranks import DatabasePromotion
from agent.tasks.records import TaskRecord, must_save_status_change, next_status, with_memory_kills
from agent.tasks.restarts import InPlaceRestarts
from agent.tasks.stop_sequence import StopSequence
from agent.volumes import guard

log = logging.getLogger(__name__)

LEASE_EXPIRED = (
    "killed because the lease of its volume expired: "
    "the node did not reach the managers in time to renew its permission to write to the volume"
)
OWN_LEASE_EXPIRED = (
    "killed because its lease expired: "
    "the node did not reach the managers in time to renew its permission to run the task"
)
SIDECAR_MARGIN = 5.0  # seconds that a stopped task keeps its network after the grace period of its sidecars
_PAST_DRAINING = (events.Phase.STOPPING, events.Phase.CLEANING, events.Phase.DONE, events.Phase.FORGOTTEN)


class OtherTasks(TaskNetwork, Protocol):
    """The questions that a worker asks the supervisor about the node's other containers and its assignments."""

    def find_partner(self, sidecar: types.Task, name: str) -> sidecars.Partner | None: ...

    def worker(self, task_id: str) -> TaskWorker | None: ...

    def sidecars_of(self, task: types.Task) -> list[TaskWorker]: ...

    def has_pod_started(self, pod: str) -> bool: ...

    async def wait_for_old_writers(self, task: types.Task) -> None: ...

    async def remove_shared_volumes(self) -> bool: ...


class TaskWorker:
    """Runs one task on this node, from its assignment until nothing is left of it.

    Also handles users' commands for the task's container, such as `stop`, `kill` and `rm`."""

    def __init__(
        self, task_id: str, host: TaskHost, others: OtherTasks, rng: random.Random, record: TaskRecord | None = None
    ) -> None:
        self.task_id = task_id
        self.task = types.Task(id=task_id)
        self.spec: types.ServiceSpec | None = None
        self.record = record if record is not None else TaskRecord(task_id, types.TaskStatus())
        self.machine = TaskMachine()
        self.container = host.engine.add(task_id, ContainerOwner.TASK, self, self._placeholder_values)
        self.is_assigned = True
        self.client = AwaitedClient()  # of a one-off task
        self._saving = asyncio.Lock()
        self.finished = asyncio.Event()  # the task has a final state, and has released its volumes
        self.drained = asyncio.Event()  # it has no connections left, or has exited
        self.pod = PodReadiness(self._sidecar_problem, self._post)
        self._networks: dict[str, types.Network] = {}
        self._restarts = InPlaceRestarts(host, self.container)
        self._promotion = DatabasePromotion(host.backends.runtime, task_id)
        self._may_start = asyncio.Event()
        self._has_project_paths = asyncio.Event()
        self._stops_with_host = False
        self._host, self._backends, self._others = host, host.backends, others
        self._stop_sequence = StopSequence(self, host, rng)
        self._checks = TaskChecks(self, host, others, lambda: self.data.last_write)
        self.data: TaskDataReporter = TaskDataReporter(self, host, self._post, self._checks.new_readiness_watcher)
        self._events: asyncio.Queue[Event] = asyncio.Queue()
        self._jobs: set[asyncio.Task[None]] = set()
        self._assigned_at = host.backends.clock.monotonic()

    # ------------------------------------------------------------------------------------------------- assignments

    def assign(self, task: types.Task, mirror: Mirror) -> None:
        """Stores the managers' current version of the task, and posts an event if its desired state has changed."""
        desired_before = self.task.desired_state
        self._stop_sequence.handle_new_assignment(task, mirror.index)
        self.data.handle_new_assignment(task)
        self.task, self.spec = task, mirror.spec_of(task) or self.spec
        if self.spec is not None:
            self._promotion.handle_new_assignment(task, self.spec.task)
        if task.desired_state == types.TASK_STATE_RUNNING:
            self._may_start.set()
        if task.project_paths:
            self._has_project_paths.set()
        attached = (attachment.network_id for attachment in task.attachments)
        self._networks |= {id_: mirror.networks[id_] for id_ in attached if id_ in mirror.networks}
        if desired_before != task.desired_state and desired_before and not self._stops_with_host:
            self._post(events.DesiredChanged(task.desired_state))
        self.pod.post_if_changed()

    async def stop_with_host(self) -> None:
        """Stops the task as if the managers had asked for it, and waits until it has finished."""
        self._stops_with_host = True
        self._post(events.DesiredChanged(types.TASK_STATE_SHUTDOWN))
        await self.finished.wait()

    def unassign(self) -> None:
        """Begins to stop the task and remove it from this node, because it is no longer assigned or the node leaves."""
        if self.is_assigned:
            self.is_assigned = False
            self._post(events.Unassigned())

    def post_first_event(self, found: ContainerState | None) -> None:
        """Posts `Assigned` for a new task, or `Recovered` for one that an earlier agent process recorded.

        `found` is the state of the container that the earlier process left, if any. The worker adopts that container, unless
        the task had not started and must repeat its `pre_start` steps or snapshots."""
        self.data.restore_from_record()
        if not self.status.state:
            self._post(events.Assigned(self.task.desired_state))
            return
        if (
            self.data.tracks_data_changes or (self.spec and self.spec.task.pre_start)
        ) and self.status.state < types.TASK_STATE_STARTING:
            found = None  # it may be a step, or lack its snapshot
        self.container.adopt(self._container_view(), found)
        desired = self.task.desired_state or types.TASK_STATE_REMOVE
        phase = found.phase if found is not None else None
        has_health, is_probing = self.record.health is not None, self.status.health == types.HEALTH_STATE_STARTING
        self._post(
            events.Recovered(
                self.status.state, desired, phase, has_health, self._checks.must_wait_for_readiness, is_probing
            )
        )

    def _post(self, event: Event) -> None:
        self._events.put_nowait(event)

    @property
    def service(self) -> ServiceKey:
        return self.task.service_name, self.spec.labels.get(STACK_LABEL, "") if self.spec is not None else ""

    @property
    def name(self) -> str:
        return task_name(self.task.service_name, self.task.slot, self.task.node_id)

    @property
    def status(self) -> types.TaskStatus:
        return self.record.status

    @property
    def _container_spec(self) -> types.ContainerSpec:
        return (self.spec or types.ServiceSpec()).task.container

    @property
    def grace_period(self) -> float:
        return stopping.grace_period(self._container_spec)

    def _container_view(self, status: types.TaskStatus | None = None) -> LocalContainer:
        view = views.container_view(self.task, status or self.status, self.spec, self._networks)
        view.log_path = str(self.container.log_path)
        views.expand_mounts_and_add_volume_paths(view, self._placeholder_values, self._backends.volumes.path)
        return view

    def _placeholder_values(self) -> Values:
        return values_of(self.task, self.spec or types.ServiceSpec(), self._host.node())

    async def run(self) -> None:
        """Passes events to the state machine, and executes its commands, until the task has been removed from this node."""
        try:
            while not self.container.is_removed:
                event = await self._events.get()
                for command in group_reports(self.machine.handle(event)):
                    await self._execute(command)
                self._update_pod_readiness()
                if self.machine.finished:
                    self.finished.set()
        finally:
            await cancel_and_wait(*self._jobs)
            self.data.close()
            await self.container.close()

    # ---------------------------------------------------------------------------------------------------- commands

    async def _execute(self, command: Command | tuple[events.Report, ...]) -> None:
        match command:
            case tuple():
                await self._record_and_send_status(command)
            case events.ReleaseRootfs():
                await self._release_rootfs_and_volumes()
                await self._others.remove_shared_volumes()
            case events.Forget():
                await self._others.remove_shared_volumes()
                await self._archive_log_and_remove_task()
            case _:
                await self._execute_in_background(command)

    async def _execute_in_background(self, command: Command) -> None:
        """Starts the job for a command that takes long. The job's result reaches the state machine as an event."""
        match command:
            case events.Prepare():
                self._start_job(self._prepare, failures.prepare_failed_event)
            case events.Start():
                self._start_job(self._start, failures.start_failed_event)
            case events.Restart():
                await cancel_and_wait(*self._jobs)
                self._start_job(partial(self._restart, command.outcome), failures.start_failed_event)
            case events.WatchExit():
                self._start_jobs_that_watch_container()
            case events.WatchReadiness():
                self._start_job(
                    partial(self._checks.watch_readiness, was_running=command.was_running), failures.unhealthy_event
                )
            case events.WatchHealth():
                self._start_job(partial(self._watch_health, command.known_healthy), failures.unhealthy_event)
            case events.Drain():
                self._start_job(self._drain, lambda _: events.Drained())
            case events.Stop():
                self._start_job(self._stop_sequence.stop_container, failures.lost_container_event)
            case events.CleanUp():
                await cancel_and_wait(*self._jobs)
                self._start_job(self._clean_up, lambda _: events.CleanedUp())

    def _start_jobs_that_watch_container(self) -> None:
        """Starts the background jobs that watch the container from its start until its exit."""
        self._start_job(self._watch_exit, failures.lost_container_event)
        self._start_job(self._stop_when_partner_exits, failures.unhealthy_event)
        self._start_job(self._stop_sequence.kill_after_short_grace, failures.lost_container_event)
        for job in (
            self._keep_reporting_open_ports,
            self._keep_reporting_written_project_files,
            self._promotion.wait_and_promote,
            *self.data.background_jobs(),
        ):
            self._start_job(job, failures.unhealthy_event)

    async def _record_and_send_status(self, reports: tuple[events.Report, ...]) -> None:
        """Applies the state machine's reports to the status, saves important changes, and sends the status to the managers."""
        begins_to_run = not self.status.HasField("running_since") and any(
            report.state == types.TASK_STATE_RUNNING for report in reports
        )
        if begins_to_run:
            await self.data.check_whether_files_were_only_added()
        before = status = self.status
        for report in reports:
            status = next_status(status, report, self._backends.clock.wall(), self.task_id)
        if self._stops_with_host and status.state == types.TASK_STATE_SHUTDOWN:
            status.cause = types.TASK_CAUSE_HOST_RESTARTED
        if is_final(status.state):
            await self.data.check_and_preserve_data_at_exit(status)
        status = self.data.extended_status(status)
        if begins_to_run:
            status.start_seconds = self._checks.seconds_since_start()
            self._host.counters.starts.observe(self._backends.clock.monotonic() - self._assigned_at)
        self.record = replace(self.record, status=status)
        if not is_final(status.state) and (not before.state or status.container.pid):  # no steps of the start
            self.container.publish(self._container_view())
        try:
            if is_final(status.state) or must_save_status_change(before, status):
                await self._save_record()
        except SwarmError as error:
            # Report it anyway. A restarted agent can learn the rest from the container.
            log.error(
                "task %s: its status is sent to the managers, but not saved on this node: %s", self.task_id, error
            )
        self._host.sink.status(self.task_id, self.status, urgent=any(report.urgent for report in reports))
        if is_final(status.state):
            self.container.publish(self._container_view())

    async def _prepare(self) -> None:
        """Pulls the image, runs the `pre_start` steps, creates the container without starting it, and posts Prepared."""
        if self.spec is None:
            raise InternalError("the task cannot start, because the managers did not send its spec; this may be a bug")

        if self.task.desired_state == types.TASK_STATE_READY:  # the old task stops when this one is prepared
            await self._checks.routes.query_old_tasks(self.task.expected.route_checks)
        task, find_partner = self.task, partial(self._others.find_partner, self.task)
        launch = TaskLaunch(task, self.spec, self._host, self._post, find_partner)
        specs = [service_spec_for_step(task.id, self.spec, step) for step in self.spec.task.pre_start]
        # Like a step, a plugin's mount must wait for the old task: it could take a disk from that task's node.
        # So must a sidecar, whose partner has no process until then.
        if await launch.create_plugin_volumes() or specs or task.partner_id:
            steps = PreStartSteps(
                self.container,
                self._post,
                partial(self._watch_snapshot_and_wait_before_step, launch),
                self._last_log_line,
            )
            launches = [StepLaunch(task, spec, self._host, self._post, find_partner) for spec in specs]
            if task.pod_id and self._others.has_pod_started(task.pod_id):
                launches = [step for step in launches if not step.has_shared_volumes_that_all_exist()]
            await steps.run(launches, launch, self._may_start)
        await self.container.create(launch)
        self._record_exposed_database_ports(launch.image.config)
        await self.data.start_watching_writes(launch)
        if self.data.tracks_data_changes or task.lease or task.HasField("snapshot_at"):
            await self._snapshot_and_wait_for_old_task(launch, launch)
        if launch.spec.HasField("one_off"):
            self._post(events.PrepareProgress(AWAITS_CLIENT, urgent=True, cause=types.TASK_CAUSE_AWAITS_CLIENT))
            await self.client.wait()
        container, image = launch.spec.container, launch.image
        check = settings.health_check(container, image.config)
        await self.data.scan_anonymous_volumes_before_start(launch)
        self.record = replace(self.record, stop_signal=settings.stop_signal(container, image.config), health=check)
        self._post(
            events.Prepared(image.digest, check is not None, launch.notices, self._checks.must_wait_for_readiness)
        )

    def _record_exposed_database_ports(self, image: ImageConfig) -> None:
        """Records in the status which well-known database ports the image exposes, without sending the status yet."""
        status, exposed = deepcopy(self.status), exposed_ports(image.exposed)
        status.exposed_ports[:] = sorted(port for port in DATABASE_PORTS if (port, "tcp") in exposed)
        self.record = replace(self.record, status=status)

    async def _watch_snapshot_and_wait_before_step(self, main: TaskLaunch, step: TaskLaunch) -> None:
        await self.data.start_watching_writes(step)
        await self._snapshot_and_wait_for_old_task(main, step)

    async def _snapshot_and_wait_for_old_task(self, main: TaskLaunch, first: TaskLaunch) -> None:
        async def wait_until_task_may_start() -> None:
            await report_prepared_and_wait_for_old_task(self._post, self._may_start)
            await self._others.wait_for_old_writers(self.task)
            await self._wait_for_lease()

        await self.data.take_snapshots(main, first, wait_until_task_may_start)

    async def _wait_for_lease(self) -> None:
        """Waits for the task's lease. Only a task that must never run twice needs one.

        A task gets its lease when the older tasks have stopped, however long that takes."""
        if self.task.lease:
            self._post(PREPARED)
            await self._host.leases.wait_for_task(self.task_id)
            await self._host.leases.admit_task(self.task_id)

    async def _start(self) -> None:
        if self.task.inherited or (self.spec is not None and self.spec.task.container.mounts):
            await self._others.wait_for_old_writers(self.task)
        if self.task.lease:  # an earlier agent process may have prepared it
            await self._host.leases.admit_task(self.task_id)
        async with self._host.starts:
            self._post(events.Started(await self.container.start()))
            self._checks.record_start_time()

    async def _restart(self, outcome: events.Report) -> None:
        assert self.spec is not None
        exited = self._container_view(next_status(self.status, outcome, self._backends.clock.wall(), self.task_id))
        self.data.prepare_for_restart()
        pid = await self._restarts.restart_unless_leader_responds(
            self.task, self.spec, self.status, exited, self._checks.started_at
        )
        self._checks.record_start_time()
        self._stop_sequence.reset_after_restart()
        self._post(events.Started(pid) if pid else events.NotRestarted())

    async def _watch_exit(self) -> None:
        state = await self.container.wait()
        await self.report_memory_kills(at_least=int(state.out_of_memory))
        last_line = await self._last_log_line() if state.exit_code else ""
        exit_code = state.exit_code if state.exit_code is not None else -1
        is_guarded = exit_code == KILLED and guard.has_expired(self._backends.directories.run, self.task_id)
        reason = (OWN_LEASE_EXPIRED if self.task.lease else LEASE_EXPIRED) if is_guarded else state.reason
        by_host = is_guarded or (bool(reason) and not state.out_of_memory)  # see `ContainerState.reason`
        has_failed = exit_code != 0 or self.machine.phase is events.Phase.STOPPING  # it was unhealthy
        again = self._restarts.may_restart(self.task, self.spec, has_failed=has_failed)
        self._post(events.Exited(exit_code, last_line, state.out_of_memory, reason, state.before_boot, by_host, again))

    async def report_memory_kills(self, at_least: int = 0) -> None:
        """Updates the status if the kernel has killed more of the task's processes for lack of memory."""
        count = self._restarts.memory_kills + max(await self._backends.runtime.memory_kills(self.task_id), at_least)
        if (new := count - self.status.memory_kills.count) > 0:
            self._host.counters.oom_kills[self.service] += new
            await self.update_status(with_memory_kills(self.status, count, self._backends.clock.wall()))

    async def _last_log_line(self) -> str:
        try:
            masks = Masks.load(self._backends.directories.files / self.task_id)
            return await self._host.last_line(self.container.log_path, masks.hide)
        except OSError as error:  # report the exit code without it
            log.warning("task %s: its last output cannot be read: %s", self.task_id, error)
            return ""

    async def _watch_health(self, known_healthy: bool) -> None:
        assert self.record.health is not None
        await self._checks.watch_health(self.record.health, self._post, known_healthy=known_healthy)

    async def _keep_reporting_open_ports(self) -> None:
        if not self.task.attachments:
            return
        await self.until_running()
        async for ports in self._checks.new_readiness_watcher().watch_open_ports():
            if self.machine.phase is events.Phase.RUNNING:
                status = deepcopy(self.status)
                if not status.open_ports:
                    status.start_seconds = self._checks.seconds_since_start()
                status.open_ports[:] = ports
                await self.update_status(status)
                self.data.reclassify_writes()

    async def until_running(self) -> None:
        """Waits until the status says that the task runs, or has ended."""
        await self.container.until(lambda: self.status.state >= types.TASK_STATE_RUNNING)

    async def _keep_reporting_written_project_files(self) -> None:
        await self._has_project_paths.wait()
        async for files in watch_written_project_files(self.container, self._backends, lambda: self.task.project_paths):
            if files != self.status.project_files:
                status = deepcopy(self.status)
                status.project_files[:] = files
                await self.update_status(status)

    async def update_status(self, status: types.TaskStatus, *, urgent: bool = False) -> None:
        """Sends and saves a status that has new details, but the same task state. The state machine is not involved."""
        self.record = replace(self.record, status=status)
        self._host.sink.status(self.task_id, status, urgent=urgent)
        with suppress(SwarmError):  # the next agent process finds it out again
            await self._save_record()

    async def _save_record(self) -> None:
        async with self._saving:  # in a thread, because the disk may hang
            await run_shielded(asyncio.to_thread(self._host.records.write, self.record))

    async def _drain(self) -> None:
        """Drains the task's connections, and posts Drained. A sidecar whose partner stops too waits for the partner's drain."""
        if self.task.attachments:
            await self._stop_sequence.run_pre_stop_hook_and_drain()
        elif (partner := self._others.worker(self.task.partner_id)) is not None and partner.should_stop:
            await partner.drained.wait()  # this sidecar may be what serves those connections
        self._post(events.Drained())

    async def _clean_up(self) -> None:
        """Removes the task's container and network, and posts CleanedUp.

        The removal is retried after any exception, because it must succeed before other tasks get this one's IP addresses."""
        if not is_final(self.status.state):  # otherwise the managers have freed its addresses already
            await self._wait_for_sidecars_to_finish()
        await self.data.compare_and_restore_data()
        await self.container.retry("its clean-up failed", self.container.clean_up, Exception)
        self._post(events.CleanedUp())

    async def _release_rootfs_and_volumes(self) -> None:
        try:
            await self.data.rename_written_anonymous_volumes()
            await self.container.release()
        except (SwarmError, OSError) as error:
            log.warning(
                "task %s: some of its files cannot be removed, and stay until the node daemon's next start: %s",
                self.task_id,
                error,
            )

    async def _archive_log_and_remove_task(self) -> None:
        """Archives the task's log, and removes all that is left of the task on this node."""
        if self.container.state is not State.IDLE:  # an earlier agent process reported its exit and was killed
            await self.container.retry("its clean-up failed", self.container.clean_up, Exception)
            await self._release_rootfs_and_volumes()
        if self.task.service_id:  # unknown if only the task's record was left
            description = views.archived_log_description(self.task, self.status, self.container.view)
            await self._backends.log_archive.add(self.container.log_path, description)
        await self.container.remove()
        await asyncio.to_thread(self._host.records.remove, self.task_id)
        self._host.sink.forgotten(self.task_id)

    # -------------------------------------------------------------------------------------------------------- sidecars

    @property
    def should_stop(self) -> bool:
        return is_stop_desired(self.task.desired_state) or self._stops_with_host

    def as_partner(self, *, when_healthy: bool = False) -> sidecars.Partner | None:
        """This task as a container whose network a sidecar can join. None if the task should stop or has finished."""
        if self.machine.finished or is_stop_desired(self.task.desired_state):
            return None
        is_early = when_healthy and not self.pod.has_begun
        return sidecars.Partner(self.task_id, 0 if is_early else self.status.container.pid, self.task)

    def _sidecar_problem(self) -> str:
        workers = self._others.sidecars_of(self.task) if self.task.sidecars else ()
        return sidecar_problem(self.task, ((worker.task, worker.status) for worker in workers))

    def _update_pod_readiness(self) -> None:
        """Notes that this task runs or has drained, and lets its partner check again whether the pod is ready."""
        if self.machine.phase in _PAST_DRAINING:
            self.drained.set()
        elif self.machine.phase is events.Phase.RUNNING and not self.pod.has_begun:
            check = self._container_spec.readiness
            self.pod.resume(is_ready=cause_of(self.status) != types.TASK_CAUSE_NOT_READY, is_checked=has_check(check))
        if (partner := self._others.worker(self.task.partner_id)) is not None:
            partner.pod.post_if_changed()

    async def _stop_when_partner_exits(self) -> None:
        """For a sidecar: waits until the container whose network it uses has exited, and then stops or fails the sidecar."""
        if self.spec is None or not (name := partner_of(self.spec.task)):
            return
        if not self.task.partner_id and (joined := sidecars.recorded_partner(self.task_id, self._backends.directories)):
            status = deepcopy(self.status)
            status.partner_id = joined.id  # so that the managers can make a pod of the two
            await self.update_status(status)
        await sidecars.wait_for_partner_exit(self.task_id, self._backends.directories)
        if self.task.partner_id:
            self._post(events.DesiredChanged(types.TASK_STATE_SHUTDOWN))
        else:
            self._post(events.BecameUnhealthy(f"it used the network of {name}, which has exited"))

    async def _wait_for_sidecars_to_finish(self) -> None:
        """Waits a limited time until the task's sidecars have finished.

        This lets the sidecars keep their network while they stop. It also makes the whole pod end before a replacement
        task that waits for this task starts."""
        for sidecar in self._others.sidecars_of(self.task):
            with suppress(TimeoutError):
                if sidecar.status.container.pid:
                    await asyncio.wait_for(sidecar.finished.wait(), sidecar.grace_period + SIDECAR_MARGIN)

    # ------------------------------------------------------------------------------------------------ users' requests
    # For the managers, a task that a user stops has exited by itself. So its restart policy applies.

    async def stop(self, timeout: float | None, signal_number: int | None) -> None:
        self._raise_unless_running()
        timeout = self.grace_period if timeout is None else timeout
        await self.container.stop(signal_number or self.record.stop_signal, timeout)

    async def restart(self, timeout: float | None, signal_number: int | None) -> None:
        await self.stop(timeout, signal_number)  # the managers start the next task

    async def kill(self, signal_number: int) -> None:
        self._raise_unless_running()
        await self.container.kill(signal_number)

    async def remove(self, *, force: bool, volumes: bool) -> None:
        self._raise_unless_running()
        if not force:
            raise FailedPrecondition(f"container {self.name} is running: scale its service down, or force remove")
        await self.container.kill(signal.SIGKILL)

    async def files(self) -> ProcessView:
        self._raise_unless_running()
        self.container.was_entered = True
        return ProcessView(self.container.view.pid, self.task_id)

    def _raise_unless_running(self) -> None:
        if not self.container.is_running:
            raise self.container.belongs_to_service()

    # ------------------------------------------------------------------------------------------------------ jobs

    def _start_job(self, job: Callable[[], Awaitable[None]], failed: Callable[[SwarmError], Event]) -> None:
        """Runs a job in the background. If it fails, `failed` turns the error into an event.

        Each job has its own `failed`, because several jobs run at once, and the state machine cannot tell which one failed."""
        running = asyncio.create_task(
            failures.run_job_and_report_failure(self.task_id, job, lambda error: self._post(failed(error)))
        )
        self._jobs.add(running)
        running.add_done_callback(self._jobs.discard)
