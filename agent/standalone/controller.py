"""Controls one standalone container: keeps its record, applies its restart policy, and handles users' requests.

The container starts and exits as often as users and its restart policy want. Between runs it keeps its files and its log.
Its record has everything that a later agent process must know, and is also the view that clients see.
"""

import asyncio
import itertools
import logging
import signal
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any

from google.protobuf.message import Message
from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import (
    CommandNotExecutable,
    CommandNotFound,
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NoSuchContainer,
    NotFound,
    ResourceExhausted,
    SwarmError,
)
from swarm.concurrency.cancellation import cancel_and_wait, run_shielded
from swarm.concurrency.supervision import Loop
from swarm.specs.containers import stopping
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import settings
from agent.containers.engine import Engine
from agent.containers.events import CREATED, EXITED, PAUSED, REMOVING, RESTARTING, RUNNING, UP
from agent.containers.states import State
from agent.exec.files import FileView
from agent.host.layout import ContainerOwner
from agent.network.bridge.networks import StandaloneNetworks
from agent.runtime.interface import ContainerPhase, ContainerState
from agent.standalone import restarts
from agent.standalone.attach import AttachClients
from agent.standalone.launch import StandaloneLaunch
from agent.standalone.records import Records, must_sync

log = logging.getLogger(__name__)

ANONYMOUS = "com.docker.volume.anonymous"  # the label of volumes with a generated name
NOT_STARTED = 128  # the exit code after a failed start, unless the command itself is at fault
SAVE_PERIOD = 1.0  # seconds between two attempts to write a record to a full disk
KEPT_PROBES = 5  # health probes that `inspect` shows


class StandaloneController:
    """The `Controller` of a standalone container."""

    def __init__(self, record: LocalContainer, engine: Engine, networks: StandaloneNetworks, records: Records) -> None:
        self.id = record.id
        self.backends, self.networks = engine.backends, networks
        self.container = engine.add(record.id, ContainerOwner.STANDALONE, self)
        self.clients = AttachClients(self.container)
        self.supervising: asyncio.Task[None] | None = None
        self._attempt: asyncio.Task[Any] | None = None  # inside `supervising`, which it must not cancel
        self._engine, self._records = engine, records
        self._lock = asyncio.Lock()  # held while the container is started, cleaned up or removed
        self._health: asyncio.Task[None] | None = None
        self._saving: asyncio.Task[None] | None = None
        self._synced, self._syncing = record, asyncio.Lock()
        self._restarts = 0  # calls of `restart` in progress
        networks.remember(record)

    @property
    def record(self) -> LocalContainer:
        """The container's record. Never modify it; call `save`."""
        return self.container.view

    def save(self, **values: Any) -> None:
        """Changes fields of the record, writes it and publishes it. On a full disk it writes later, so that containers
        can still stop and be removed."""
        record = deepcopy(self.record)
        for name, value in values.items():
            if isinstance(value, Message):
                getattr(record, name).CopyFrom(value)
            elif isinstance(value, list | tuple):
                record.ClearField(name)  # type: ignore[arg-type]
                getattr(record, name).extend(value)
            else:
                setattr(record, name, value)
        self.networks.remember(record)
        try:
            self._records.write(record)
        except ResourceExhausted as error:
            self._failed_to_save(error)
        self.container.publish(record)

    async def sync(self) -> None:
        """Waits until the saved changes that matter after a boot are on the disk. Call it before answering a user."""
        try:
            await self._sync()
        except ResourceExhausted as error:
            self._failed_to_save(error)

    async def _sync(self) -> None:
        async with self._syncing:
            if must_sync(self._synced, record := self.record):
                await run_shielded(asyncio.to_thread(self._records.sync, record))
                self._synced = record

    def _failed_to_save(self, error: ResourceExhausted) -> None:
        if self._saving is None or self._saving.done():
            log.warning("%s; trying again", error)
            saving = self.backends.loops.supervise(f"record of {self.container}", self._save_later)
            self._saving = asyncio.create_task(saving)

    async def _save_later(self) -> None:
        while (record := self.record).state != REMOVING:
            with suppress(ResourceExhausted):
                self._records.write(record)
                await self._sync()
                if record is self.record:
                    return
            await self.backends.sleep(SAVE_PERIOD)

    def launch(self, record: LocalContainer | None = None) -> StandaloneLaunch:
        return StandaloneLaunch(record or self.record, self.backends, self.networks)

    async def files(self) -> FileView:
        """A view of the container's files, whether it runs or not."""
        return await self.launch().provide_files()

    # ------------------------------------------------------------------------------------------------------- runs

    async def start(self, *, automatic: bool = False) -> None:
        """Starts the container, unless it runs. Raises SwarmError."""
        async with self._lock:
            self._check_present()
            if self.container.is_running:
                return
            if self._engine.is_shutting_down:
                raise FailedPrecondition(f"container {self.record.name} cannot start: the host is shutting down")
            self._cancel_restart()
            self.save(stopped=False, restart_count=0)
            try:
                await self._run(automatic=automatic)
            except SwarmError as error:
                if self.record.spec.auto_remove:
                    await self._remove(volumes=True)
                if isinstance(error, NotFound):  # clients would think that the container is missing
                    raise InvalidArgument(str(error)) from error
                raise
            self._in_background(self._supervise)
        await self.sync()

    async def _run(self, *, automatic: bool) -> None:
        """Begins a run. After a failure the record says why."""
        launch = self.launch()
        launch.is_automatic = automatic
        try:
            await self.container.create(launch)
            await self.clients.connect_waiting()
            pid = await self.container.start()
        except BaseException as error:
            await run_shielded(self.container.clean_up())
            if isinstance(error, SwarmError):
                code = error.shell_code if isinstance(error, CommandNotFound | CommandNotExecutable) else NOT_STARTED
                self._save_stopped(
                    CREATED if self.record.state == CREATED else EXITED, exit_code=code, error=str(error)
                )
            self.clients.dismiss_waiting()
            raise
        self.save(
            state=RUNNING,
            pid=pid,
            started_at=timestamp(self.backends.clock.wall()),
            error="",
            exit_code=0,
            endpoints=launch.attachment.endpoints,
            ports=launch.attachment.ports,
        )
        self._watch_health()

    def _save_stopped(self, state: int, **values: Any) -> None:
        endpoints = [_without_address(endpoint) for endpoint in self.record.endpoints]
        if self.record.health.state:  # as in Docker
            values["health"] = health = deepcopy(self.record.health)
            health.state = types.HEALTH_STATE_UNHEALTHY
        self.save(state=state, pid=0, endpoints=endpoints, ports=[], **values)

    def adopt(self, record: LocalContainer, found: ContainerState | None, *, booted: bool) -> None:
        """Continues what an earlier agent process left. `booted`: the host has restarted since."""
        self.container.adopt(record, found)
        has_started = found is not None and found.phase is not ContainerPhase.CREATED
        is_recorded = self.container.state is State.EXITED and record.state in (CREATED, EXITED)
        work: Loop
        if record.state == REMOVING:
            work = partial(self.remove, force=True, volumes=record.spec.auto_remove)
        elif record.state in UP and not record.pid and seconds_of(record.finished_at) >= seconds_of(record.started_at):
            work = partial(
                self._supervise, self._recorded_exit(before_boot=booted)
            )  # it was killed during the clean-up
        elif found is not None and has_started and not is_recorded:
            if not self.container.is_running:  # the agent was killed between the start and its record
                self.save(state=RUNNING, pid=found.pid, started_at=timestamp(self.backends.clock.wall()))
            self._watch_health(is_adopted=True)
            work = self._supervise
        elif record.state in (*UP, RESTARTING):
            lost = ContainerState(self.id, ContainerPhase.EXITED, before_boot=booted)
            work = partial(self._supervise, lost if record.state in UP else self._recorded_exit(before_boot=booted))
        else:
            work = partial(self._finish_clean_up, starts=booted and restarts.starts_after_boot(record))
        self._in_background(work)

    def _in_background(self, work: Loop) -> None:
        attempts = itertools.chain([work], itertools.repeat(self._resume))

        async def attempt() -> None:
            self._attempt = asyncio.current_task()
            await next(attempts)()

        self.supervising = asyncio.create_task(self.backends.loops.supervise(str(self.container), attempt))

    async def _resume(self) -> None:
        """Continues from the record after an unexpected error."""
        if self.record.state == REMOVING:
            await self.remove(force=True, volumes=self.record.spec.auto_remove)
        elif self.record.state in (*UP, RESTARTING):
            await self._supervise(None if self.record.pid else self._recorded_exit())
        else:
            await self._finish_clean_up(starts=False)

    def _recorded_exit(self, *, before_boot: bool = False) -> ContainerState:
        record = self.record
        return ContainerState(
            self.id, ContainerPhase.EXITED, 0, record.exit_code, record.out_of_memory, before_boot=before_boot
        )

    async def _finish_clean_up(self, *, starts: bool) -> None:
        """Removes the leftovers of a start or an exit during which the agent was killed."""
        async with self._lock:
            if not self.container.is_running:
                await self.container.retry("its clean-up failed", self.container.clean_up)
                if self.record.spec.auto_remove and self.record.state == EXITED:
                    await self._remove(volumes=True)
        try:
            if starts:
                await self.start(automatic=True)
        except SwarmError as error:
            log.warning("%s could not be restarted: %s", self.container, error)

    async def _supervise(self, exited: ContainerState | None = None) -> None:
        """Waits for the exit of each run, and restarts the container if its policy says so."""
        delay = 0.0
        while True:
            exited = exited or await self.container.wait()
            async with self._lock:
                await self._finish(exited)
                if not restarts.starts_again(self.record, with_host=exited.before_boot):
                    if self.record.spec.auto_remove and not self._restarts:
                        await self._remove(volumes=True)
                    return
                ran = seconds_of(self.record.finished_at) - seconds_of(self.record.started_at)
                delay = restarts.next_delay(delay, ran)
                self.save(state=RESTARTING, restart_count=0 if exited.before_boot else self.record.restart_count + 1)
            await self.backends.sleep(delay)
            async with self._lock:
                if self.record.state != RESTARTING or self._engine.is_shutting_down:  # the next boot restarts it
                    return
                try:
                    await self._run(automatic=True)
                    exited = None
                except SwarmError as error:
                    log.warning("%s could not be restarted: %s", self.container, error)
                    exited = self._recorded_exit()

    async def _finish(self, exited: ContainerState) -> None:
        """Records the exit code first, because the clean-up deletes the runtime's copy. Pid 0 says that it is recorded."""
        if self._health is not None:
            await cancel_and_wait(self._health)
        self.save(
            pid=0,
            exit_code=restarts.LOST if exited.exit_code is None else exited.exit_code,
            out_of_memory=exited.out_of_memory,
            finished_at=timestamp(exited.ended_at or self.backends.clock.wall()),
        )
        if not self.record.spec.auto_remove:
            try:
                await self.backends.images.unmount(self.id)
            except SwarmError as error:
                log.warning("the root filesystem of %s stays mounted: %s", self.container, error)
        await self.container.retry("its clean-up failed", self.container.clean_up)
        self._save_stopped(EXITED)

    def _watch_health(self, *, is_adopted: bool = False) -> None:
        check = settings.health_check(self.record.spec.task.container, settings.image_config(self.record))
        if check is not None:
            if not is_adopted or self.record.health.state != types.HEALTH_STATE_HEALTHY:
                self.save(health=containers.LocalHealth(state=types.HEALTH_STATE_STARTING))
            loop = partial(self._record_health, check)
            self._health = asyncio.create_task(self.backends.loops.supervise(f"health check of {self.container}", loop))

    async def _record_health(self, check: settings.HealthCheck) -> None:
        """Runs the health check again and again, and saves each result.

        An unhealthy standalone container keeps running. Users and proxies see its state."""
        monitor = self.container.health_monitor(
            check, known_healthy=self.record.health.state == types.HEALTH_STATE_HEALTHY
        )
        while True:
            result, known = await monitor.next_probe(), self.record.health
            self.save(
                health=containers.LocalHealth(
                    state=monitor.state,
                    failing_streak=0 if result.healthy else known.failing_streak + 1,
                    probes=[*known.probes, result.probe][-KEPT_PROBES:],
                )
            )

    # ------------------------------------------------------------------------------------------------ users' requests

    async def stop(self, timeout: float | None = None, signal_number: int | None = None) -> None:
        """Stops the container if it runs, and cancels a pending restart."""
        async with self._lock:
            self._check_present()
            if self.record.state == RESTARTING:
                self._cancel_restart()
                self.save(state=EXITED, stopped=True)
            if self.container.is_running:
                self.save(stopped=True)
                await self._unpause()
            else:
                await self.sync()
                return
        grace_period = stopping.grace_period(self.record.spec.task.container)
        await self.container.stop(signal_number or self._stop_signal, grace_period if timeout is None else timeout)
        await self.sync()

    async def stop_with_host(self) -> None:
        """Stops the container because the host shuts down. No user stopped it, so its policy applies after the boot."""
        async with self._lock:
            await self._unpause()
        if self.container.is_running:
            await self.container.stop(self._stop_signal, stopping.grace_period(self.record.spec.task.container))
        async with self._lock:  # waits until the exit is recorded
            pass

    @property
    def _stop_signal(self) -> int:
        return settings.stop_signal(self.record.spec.task.container, settings.image_config(self.record))

    def _cancel_restart(self) -> None:
        """Cancels the delay before the next restart."""
        supervising, self.supervising = self.supervising, None
        if supervising is not None and self._attempt is not asyncio.current_task():
            supervising.cancel()

    async def restart(self, timeout: float | None = None, signal_number: int | None = None) -> None:
        """Continues if the caller is cancelled, or a client that disconnects would leave the container stopped."""
        await run_shielded(self._stop_and_start(timeout, signal_number))

    async def _stop_and_start(self, timeout: float | None, signal_number: int | None) -> None:
        self._restarts += 1
        try:
            await self.stop(timeout, signal_number)
        finally:
            self._restarts -= 1
        await self.start()
        self.container.emit("restart")

    async def kill(self, signal_number: int) -> None:
        """Sends the container a signal. Raises FailedPrecondition if the container does not run."""
        self.check_running("Cannot kill container")
        if signal_number in (signal.SIGKILL, self._stop_signal):
            self.save(stopped=True)
        await self.container.kill(signal_number)
        await self.sync()

    async def pause(self) -> None:
        async with self._lock:
            self.check_running()
            if self.record.state == PAUSED:
                raise FailedPrecondition(f"Container {self.id} is already paused")
            await self.container.pause()
            self.save(state=PAUSED)

    async def unpause(self) -> None:
        async with self._lock:
            if self.record.state != PAUSED:
                raise FailedPrecondition(f"Container {self.id} is not paused")
            await self._unpause()

    async def _unpause(self) -> None:
        if self.record.state == PAUSED:
            await self.container.unpause()
            self.save(state=RUNNING)

    async def remove(self, *, force: bool, volumes: bool) -> None:
        """Removes the container. Raises FailedPrecondition if the container runs, unless `force` is set."""
        if (self.container.is_running or self.record.state == RESTARTING) and not force:
            state = "running" if self.container.is_running else "restarting"
            raise FailedPrecondition(
                f'cannot remove container "/{self.record.name}": container is {state}: stop the container before removing '
                "or force remove"
            )
        if self.container.is_running:
            await self.kill(signal.SIGKILL)
        async with self._lock:
            if not self.container.is_removed:
                await self._remove(volumes=volumes)

    async def _remove(self, *, volumes: bool) -> None:
        """Removes the container, and with `volumes` its anonymous volumes.

        The caller holds the lock. If this agent process is killed, the next one continues."""
        jobs = (None if self._attempt is asyncio.current_task() else self.supervising, self._health)
        await cancel_and_wait(*(job for job in jobs if job is not None))
        self.save(state=REMOVING)
        await self.sync()
        if self.container.needs_clean_up:
            await self.container.clean_up()
        await self.container.release()
        if volumes:
            for mount in self.record.spec.task.container.mounts:
                if ANONYMOUS in mount.volume.spec.labels and not self.backends.volumes.users(mount.source):
                    with suppress(NotFound, InUse, FailedPrecondition):  # another container has just taken it
                        await self.backends.volumes.remove(mount.source)
        self.networks.forget(self.id)
        await self.container.remove()
        self.clients.dismiss_waiting()

    def _check_present(self) -> None:
        if self.record.state == REMOVING:
            raise NoSuchContainer(f"No such container: {self.record.name}")

    def check_running(self, refusal: str = "") -> None:
        """Raises FailedPrecondition unless the container runs. `refusal` begins the message."""
        self._check_present()
        if not self.container.is_running:
            sentence = f"container {self.id} is not running"
            raise FailedPrecondition(f"{refusal}: {self.record.name}: {sentence}" if refusal else sentence)

    async def close(self) -> None:
        """The agent process exits. The container keeps running."""
        await cancel_and_wait(*(job for job in (self.supervising, self._health, self._saving) if job is not None))
        await self.container.close()


def _without_address(endpoint: containers.LocalEndpoint) -> containers.LocalEndpoint:
    kept = deepcopy(endpoint)
    for name in ("address", "prefix_length", "gateway", "mac", "endpoint_id", "cidr6", "gateway6"):
        kept.ClearField(name)
    return kept
