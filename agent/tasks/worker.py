"""Runs one task: carries out the commands of its state machine, and passes the results back as events.

One loop handles the events in order. Long steps (preparing, starting, waiting for the exit, health checks, draining,
stopping) run as separate jobs that end with an event. The cleanup cancels all jobs first. If the worker is cancelled
because the agent process ends, the container keeps running.
"""

from __future__ import annotations

import asyncio
import logging
import random
import shutil
import signal
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import TypeVar

from swarm.errors import InternalError, NotFound, SwarmError
from swarm.ids import container_id
from swarm.names import STACK_LABEL, task_name
from swarm.rpc.retry import Backoff, keep_trying
from swarm.specs.log_drivers import file_limit
from swarm.specs.networks import partner_of
from swarm.v1 import types_pb2 as types

from agent.containers import health, settings
from agent.host.disk import disk_error
from agent.logs.shipping import ship_task
from agent.runtime.interface import ContainerState
from agent.tasks import events, preparation, sidecars
from agent.tasks.announcing import container_events
from agent.tasks.counters import ServiceKey
from agent.tasks.events import Command, Event
from agent.tasks.host import TaskHost
from agent.tasks.machine import TaskMachine, is_final, is_stop
from agent.tasks.records import TaskRecord, next_status

log = logging.getLogger(__name__)

T = TypeVar("T")

WITHDRAWAL_TIMEOUT = 2.0  # seconds that a stop waits until all nodes have removed the task from DNS and virtual IPs
KILL_TIMEOUT = 10.0  # seconds after SIGKILL before it is sent again
SHIPPING_TIMEOUT = 5.0  # seconds that the removal of a task waits for its log server
DRAIN_POLLS = Backoff(first=0.05, maximum=0.5)
RETRIES = Backoff(first=0.2, maximum=10.0)


class TaskWorker:
    """One task on this node, from its assignment until nothing is left of it."""

    def __init__(self, task_id: str, host: TaskHost, rng: random.Random, record: TaskRecord | None = None) -> None:
        self.task_id = task_id
        self.task = types.Task(id=task_id)
        self.record = record if record is not None else TaskRecord(task_id, types.TaskStatus())
        self.machine = TaskMachine()
        self._spec: types.ServiceSpec | None = None
        self._assigned = True
        self._stop_index = 0  # the index at which the managers decided to stop the task
        self._host = host
        self._rng = rng
        self._events: asyncio.Queue[Event] = asyncio.Queue()
        self._jobs: set[asyncio.Task[None]] = set()
        self._shipping: asyncio.Task[None] | None = None  # sends the output to a log server
        self._output_complete = asyncio.Event()
        self._assigned_at = host.clock.monotonic()
        self.ended = asyncio.Event()  # the task is finished, so its container produces no more output
        self.gone = asyncio.Event()  # nothing is left of the task

    # ------------------------------------------------------------------------------------------------- what to do

    def assign(self, task: types.Task, spec: types.ServiceSpec | None, index: int) -> None:
        """Takes the task as the managers describe it now. `index` is the index of these assignments."""
        desired_before = self.task.desired_state
        if is_stop(task.desired_state) and not is_stop(desired_before):
            self._stop_index = min(task.meta.version or index, index)
        self.task, self._spec = task, spec if spec is not None else self._spec
        if desired_before != task.desired_state and desired_before:
            self.tell(events.DesiredChanged(task.desired_state))

    def unassign(self) -> None:
        """Stops and forgets the task, because the managers no longer know it or the node leaves."""
        if self._assigned:
            self._assigned = False
            self.tell(events.Unassigned())

    def begin(self, found: events.Found) -> None:
        """Sends the first event: the task is new, or an earlier agent process recorded it."""
        if not self.record.status.state:
            self.tell(events.Assigned(self.task.desired_state))
            return
        desired = self.task.desired_state or types.TASK_STATE_REMOVE
        self.tell(events.Recovered(self.record.status.state, desired, found, self.record.health is not None))

    def tell(self, event: Event) -> None:
        self._events.put_nowait(event)

    @property
    def is_assigned(self) -> bool:
        return self._assigned

    @property
    def spec(self) -> types.ServiceSpec | None:
        return self._spec

    @property
    def keeps_output(self) -> bool:
        """Whether `service logs` can read the task's output."""
        return self._spec is None or file_limit(self._spec.task.log) > 0

    @property
    def service(self) -> ServiceKey:
        return self.task.service_name, self._spec.labels.get(STACK_LABEL, "") if self._spec is not None else ""

    @property
    def needs_log(self) -> bool:
        """Whether the task still writes its log, or the log server has not received all of it."""
        return not self.machine.finished or (self._shipping is not None and not self._shipping.done())

    @property
    def labels(self) -> Mapping[str, str]:
        """The container's labels."""
        return self._spec.task.container.labels if self._spec is not None else {}

    @property
    def name(self) -> str:
        return task_name(self.task.service_name, self.task.slot, self.task.node_id)

    @property
    def status(self) -> types.TaskStatus:
        return self.record.status

    async def run(self) -> None:
        """Runs until the task is forgotten."""
        try:
            while not self.gone.is_set():
                event = await self._events.get()
                for command in folded(self.machine.handle(event)):
                    await self._execute(command)
                if self.machine.finished:
                    self.ended.set()
        finally:
            await self._end_jobs()
            await self._end_shipping(0)

    # ---------------------------------------------------------------------------------------------------- commands

    async def _execute(self, command: Command | tuple[events.Report, ...]) -> None:
        match command:
            case tuple():
                await self._report(command)
            case events.Prepare():
                self._spawn(self._prepare, events.PrepareFailed)
            case events.Start():
                self._spawn(self._start, events.StartFailed)
            case events.WatchExit():
                self._ship_output()
                self._spawn(self._watch_exit, _lost)
                self._spawn(self._watch_partner, events.BecameUnhealthy)
            case events.WatchHealth():
                self._spawn(partial(self._watch_health, command.known_healthy), events.BecameUnhealthy)
            case events.Drain():
                self._spawn(self._drain, lambda _: events.Drained())
            case events.Stop():
                self._spawn(self._stop, _lost)
            case events.CleanUp():
                await self._end_jobs()
                self._spawn(self._clean_up)
            case events.ReleaseRootfs():
                await self._release_rootfs()
            case events.Forget():
                await self._forget()

    async def _report(self, reports: tuple[events.Report, ...]) -> None:
        """Records the status after all these reports, then sends it to the managers."""
        before = status = self.record.status
        for report in reports:
            status = next_status(status, report, self._host.clock.wall(), self.task_id)
        if status.HasField("running_since") and not before.HasField("running_since"):
            self._host.counters.starts.observe(self._host.clock.monotonic() - self._assigned_at)
        self.record = TaskRecord(self.task_id, status, self.record.stop_signal, self.record.health)
        try:
            if is_final(status.state):
                await asyncio.to_thread(self._host.records.write, self.record)  # in a thread, because it syncs the disk
            elif status.state != before.state or status.health != before.health:
                self._host.records.write(self.record)
        except SwarmError as error:
            # Tell the managers anyway. A restarted agent can learn the rest from the container.
            log.error("task %s: %s", self.task_id, error)
        self._host.sink.status(self.task_id, status, urgent=any(report.urgent for report in reports))
        if self._spec is not None:
            for action, attributes in container_events(self.task, self._spec.task.container, before, status):
                self._host.announce(action, container_id(self.task_id), attributes)

    async def _prepare(self) -> None:
        if self._spec is None:
            self.tell(events.PrepareFailed("the managers did not say what the task is made of"))
            return
        try:
            prepared = await preparation.prepare(
                self.task, self._spec, self._host, lambda *told: self.tell(events.Progress(*told))
            )
        except SwarmError as error:
            self.tell(events.PrepareFailed(str(error)))
            return
        self.record = TaskRecord(self.task_id, self.record.status, prepared.stop_signal, prepared.health)
        self.tell(events.Prepared(prepared.image.digest, prepared.health is not None, prepared.notices))

    async def _start(self) -> None:
        try:
            if self._spec is not None and self._spec.task.container.mounts:
                await self._host.old_writers(self.task)
            async with self._host.starts:
                state = await self._host.runtime.start(self.task_id)
        except SwarmError as error:
            self.tell(events.StartFailed(str(error)))
            return
        self.tell(events.Started(state.pid))

    async def _watch_exit(self) -> None:
        async def ended() -> ContainerState | NotFound:
            try:
                return await self._host.runtime.wait(self.task_id)
            except NotFound as error:
                return error

        state = await self._keep_trying("waiting for its end failed", ended)
        if isinstance(state, NotFound):
            self.tell(events.Exited(-1, str(state)))
            return
        self._host.counters.oom_kills[self.service] += state.out_of_memory
        last_line = await self._last_line() if state.exit_code else ""
        exit_code = state.exit_code if state.exit_code is not None else -1
        self.tell(events.Exited(exit_code, last_line, state.out_of_memory, state.reason, state.before_boot))

    async def _watch_partner(self) -> None:
        if self._spec is not None and (name := partner_of(self._spec.task)):
            await sidecars.partner_ended(self.task_id, self._host.directories)
            self.tell(events.BecameUnhealthy(f"it used the network of {name}, which has ended"))

    async def _last_line(self) -> str:
        try:
            return await self._host.last_line(self._host.directories.log(self.task_id))
        except OSError as error:  # report the exit code without it
            log.warning("task %s: its last output cannot be read: %s", self.task_id, error)
            return ""

    async def _watch_health(self, known_healthy: bool) -> None:
        check = self.record.health
        assert check is not None

        async def execute(arguments: tuple[str, ...], timeout: float) -> tuple[int, bytes]:
            result = await self._host.runtime.exec(self.task_id, arguments, timeout=timeout)
            return result.exit_code, result.output

        def changed(healthy: bool, output: str) -> None:
            self.tell(events.BecameHealthy() if healthy else events.BecameUnhealthy(output))

        def failed() -> None:
            self._host.counters.failed_probes[self.service] += 1

        await health.watch(
            check,
            lambda: health.probe_container(execute, check),
            self._host.clock,
            changed,
            failed,
            known_healthy=known_healthy,
            sleep=self._host.sleep,
        )

    async def _drain(self) -> None:
        """Waits until all nodes have removed the task from DNS and virtual IPs, and then for its open connections to
        end."""
        if self.task.attachments:
            withdrawn = await self._host.watermark.reached(self._stop_index, WITHDRAWAL_TIMEOUT)
            if not withdrawn:
                log.warning("task %s is stopped although not all nodes confirmed its withdrawal", self.task_id)
            await self._drain_connections()
        self.tell(events.Drained())

    async def _drain_connections(self) -> None:
        deadline = self._host.clock.monotonic() + self.grace_period
        for wait in DRAIN_POLLS.delays(self._rng):
            try:
                if await self._host.data_plane.connections(self.task_id) == 0:
                    return
            except SwarmError as error:
                log.warning("task %s is stopped without waiting for its connections: %s", self.task_id, error)
                return
            left = deadline - self._host.clock.monotonic()
            if left <= 0:
                return
            await self._host.sleep(min(wait, left))

    async def _stop(self) -> None:
        await self.signal(self.record.stop_signal)
        await self._host.sleep(self.grace_period)
        while True:  # the cleanup after the container's exit cancels this job
            await self.signal(signal.SIGKILL)
            await self._host.sleep(KILL_TIMEOUT)
            log.warning("task %s has not ended %g s after SIGKILL", self.task_id, KILL_TIMEOUT)

    async def signal(self, number: int) -> None:
        try:
            await self._host.runtime.signal(self.task_id, number)
        except SwarmError as error:
            log.warning("task %s: signal %d: %s", self.task_id, number, error)

    @property
    def grace_period(self) -> float:
        return (
            settings.grace_period(self._spec.task.container)
            if self._spec is not None
            else settings.DEFAULT_GRACE_PERIOD
        )

    # --------------------------------------------------------------------------------------------------- the end

    async def _clean_up(self) -> None:
        """Retries until it succeeds, because others may use the task's addresses as soon as it has ended."""
        async with asyncio.TaskGroup() as group:
            for complaint, remove in (
                ("its container cannot be removed", self._host.runtime.delete),
                ("its network cannot be removed", self._host.data_plane.detach),
            ):
                # Retry even after an unexpected exception, so that the task always ends.
                group.create_task(self._keep_trying(complaint, partial(remove, self.task_id), Exception))
        self._output_complete.set()
        self.tell(events.CleanedUp())

    async def _keep_trying(self, complaint: str, operation: Callable[[], Awaitable[T]], *on: type[Exception]) -> T:
        return await keep_trying(
            operation,
            lambda error: log.warning("task %s: %s; trying again: %r", self.task_id, complaint, error),
            rng=self._rng,
            backoff=RETRIES,
            on=on or (SwarmError, OSError),
            sleep=self._host.sleep,
        )

    async def _release_rootfs(self) -> None:
        try:
            await self._host.images.discard(self.task_id)
        except (SwarmError, OSError) as error:
            log.warning("task %s: the root filesystem stays until the agent's next start: %s", self.task_id, error)
        try:
            await preparation.release_files(self.task_id, self._host)
        except (SwarmError, OSError) as error:
            log.warning("task %s: some of its files stay: %s", self.task_id, error)

    def _ship_output(self) -> None:
        """Starts sending the output to the service's log server, if it has one. This may outlast the container."""
        if self._spec is None or self._shipping is not None:
            return
        path = self._host.directories.log(self.task_id)
        shipping = ship_task(self.task, self._spec, self._host.node(), path, ended=self._output_complete, rng=self._rng)
        self._shipping = asyncio.create_task(self._fenced(lambda: shipping, None))

    async def _end_shipping(self, patience: float) -> None:
        if self._shipping is not None:
            await asyncio.wait([self._shipping], timeout=patience)
            self._shipping.cancel()
            await asyncio.gather(self._shipping, return_exceptions=True)

    async def _forget(self) -> None:
        await self._end_shipping(SHIPPING_TIMEOUT)
        await asyncio.to_thread(shutil.rmtree, self._host.directories.container(self.task_id), True)
        await asyncio.to_thread(self._host.records.remove, self.task_id)
        self._host.sink.forgotten(self.task_id)
        self.gone.set()

    # ------------------------------------------------------------------------------------------------------ jobs

    def _spawn(self, job: Callable[[], Awaitable[None]], failed: Callable[[str], Event] | None = None) -> None:
        """Runs a job in the background. If it crashes, `failed` turns the error message into an event. None means
        that no event is expected."""
        running = asyncio.create_task(self._fenced(job, failed))
        self._jobs.add(running)
        running.add_done_callback(self._jobs.discard)

    async def _fenced(self, job: Callable[[], Awaitable[None]], failed: Callable[[str], Event] | None) -> None:
        """Runs a job. If it crashes, only this task fails, and the traceback is logged.

        Each job has its own `failed`, because the phase does not tell which of the jobs crashed.
        """
        try:
            await job()
        except Exception as error:
            log.exception("task %s: a step failed unexpectedly", self.task_id)
            sentence = f"the node daemon failed unexpectedly ({type(error).__name__}: {error}); its log says more"
            if failed is not None:
                self.tell(failed(str(disk_error(error, "this node", InternalError(sentence)))))

    async def _end_jobs(self) -> None:
        jobs = [job for job in self._jobs if not job.done()]
        for job in jobs:
            job.cancel()
        await asyncio.gather(*jobs, return_exceptions=True)


def _lost(sentence: str) -> Event:
    """A job that waits for the container's exit, or stops it, has crashed. Treat the container as ended; the cleanup
    kills it if it still runs."""
    return events.Exited(-1, sentence)


def folded(commands: Iterable[Command]) -> Iterator[Command | tuple[events.Report, ...]]:
    """Merges consecutive reports into one tuple, because nobody would see the earlier ones."""
    reports: list[events.Report] = []
    for command in commands:
        if isinstance(command, events.Report):
            reports.append(command)
            continue
        if reports:
            yield tuple(reports)
            reports.clear()
        yield command
    if reports:
        yield tuple(reports)
