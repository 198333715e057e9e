"""One container that somebody runs by hand, from its creation to its removal.

It ends and starts again as often as people and its restart policy want. Between its runs it keeps its files and its log.
All that a later agent process must know is in its record.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from google.protobuf.message import Message
from swarm.clock import seconds_of, timestamp
from swarm.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NoSuchContainer,
    NotFound,
    ResourceExhausted,
    SwarmError,
)
from swarm.rpc.cancellation import cancelled
from swarm.rpc.retry import keep_trying
from swarm.signals import parse_signal
from swarm.v1 import containers_pb2 as containers
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import settings
from agent.engine.checkup import Checkup
from agent.engine.parts import Parts
from agent.runtime.interface import ContainerPhase, ContainerState
from agent.standalone import launch, restarts
from agent.standalone.attach import Guests

log = logging.getLogger(__name__)

CREATED = containers.LOCAL_CONTAINER_STATE_CREATED
RUNNING = containers.LOCAL_CONTAINER_STATE_RUNNING
PAUSED = containers.LOCAL_CONTAINER_STATE_PAUSED
RESTARTING = containers.LOCAL_CONTAINER_STATE_RESTARTING
REMOVING = containers.LOCAL_CONTAINER_STATE_REMOVING
EXITED = containers.LOCAL_CONTAINER_STATE_EXITED
NOT_EXECUTABLE, NOT_FOUND, NOT_STARTED = 126, 127, 128  # exit codes of containers whose command could not start
KILL_TIMEOUT = 20.0  # seconds from SIGKILL to the end
SAVE_PERIOD = 1.0  # seconds between two attempts to write a record to a full disk


class Life:
    """`record` is never modified; a change replaces it. `forget` is called when the container is gone."""

    def __init__(self, record: LocalContainer, parts: Parts, forget: Callable[[Life], None]) -> None:
        self.record = record
        self.runs = 0  # that have ended since this process began
        self.gone = False
        self.ended = asyncio.Event()  # set while no command runs; each run has its own
        self.ended.set()
        self._parts = parts
        self._forget = forget
        self._lock = asyncio.Lock()  # held while the container is started, ended or removed
        self.following: asyncio.Task[None] | None = None
        self._checkup: Checkup | None = None
        self._saving: asyncio.Task[None] | None = None
        self._restarts = 0  # calls of `restart` that are under way
        self._changed = asyncio.Event()
        self.guests = Guests(record.id, parts.runtime)
        parts.networks.remember(record)

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def is_running(self) -> bool:
        return self.record.state in (RUNNING, PAUSED)

    # ----------------------------------------------------------------------------------------------------- changes

    def note(self, **values: Any) -> None:
        """Changes fields of the record, and writes it. On a full disk it writes later, so containers can still end and go."""
        record = LocalContainer()
        record.CopyFrom(self.record)
        for name, value in values.items():
            if isinstance(value, Message):
                getattr(record, name).CopyFrom(value)
            elif isinstance(value, list | tuple):
                record.ClearField(name)  # type: ignore[arg-type]
                getattr(record, name).extend(value)
            else:
                setattr(record, name, value)
        self.record = record
        self._parts.networks.remember(record)
        try:
            self._parts.records.write(record)
        except ResourceExhausted as error:
            if self._saving is None or self._saving.done():
                self._complain(error)
                self._saving = asyncio.create_task(self._save_later())
        self._announce()

    async def _save_later(self) -> None:
        while self.record.state != REMOVING:
            with suppress(ResourceExhausted):
                self._parts.records.write(self.record)
                return
            await self._parts.sleep(SAVE_PERIOD)

    def _announce(self) -> None:
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()

    def tell(self, action: str, attributes: Mapping[str, str] | None = None) -> None:
        """Reports an event, with Docker's attributes."""
        record = self.record
        own = {**record.spec.task.container.labels, "image": record.image, "name": record.name}
        self._parts.feed.tell("container", action, self.id, {**own, **(attributes or {})})

    # ------------------------------------------------------------------------------------------------------- runs

    async def start(self) -> None:
        """Does nothing if the container runs. Raises SwarmError."""
        async with self._lock:
            self._check_present()
            if self.is_running:
                return
            self._end_pause()
            self.note(stopped=False, restart_count=0)
            try:
                await self._launch()
            except SwarmError as error:
                if self.record.spec.auto_remove:
                    await self._remove(volumes=True)
                if isinstance(error, NotFound):  # the container exists; its command does not
                    raise InvalidArgument(str(error)) from error
                raise
            self._follow()

    async def _launch(self) -> None:
        """Starts the container's command. After a failure the record says why."""
        try:
            launched = await launch.launch(self.record, self._parts, self.guests.welcome)
        except SwarmError as error:
            code = NOT_FOUND if isinstance(error, NotFound) else NOT_STARTED
            if isinstance(error, FailedPrecondition) and "permission denied" in str(error):
                code = NOT_EXECUTABLE
            state = CREATED if self.record.state == CREATED else EXITED
            endpoints = [_without_address(endpoint) for endpoint in self.record.endpoints]
            self.note(state=state, exit_code=code, error=str(error), pid=0, endpoints=endpoints, ports=[])
            raise
        self.record, self.ended = launched, asyncio.Event()
        self.note(state=RUNNING, started_at=timestamp(self._parts.clock.wall()), error="", exit_code=0)
        self.tell("start")

    def resume(self, found: ContainerState | None, *, booted: bool) -> None:
        """Goes on with what an earlier agent process left. `booted`: the host was restarted since."""
        if self.record.state == REMOVING:
            self.following = asyncio.create_task(self.remove(force=True, volumes=self.record.spec.auto_remove))
        elif found is not None and found.phase is not ContainerPhase.CREATED and not self._has_ended(found):
            if not self.is_running:  # the agent was killed between the start and its record
                self.note(state=RUNNING, pid=found.pid, started_at=timestamp(self._parts.clock.wall()))
            self._follow()
        elif self.record.state in (RUNNING, PAUSED, RESTARTING):
            self._follow(ContainerState(self.id, ContainerPhase.EXITED, exit_code=restarts.LOST, before_boot=booted))
        else:
            starts = booted and restarts.starts_after_boot(self.record)
            self.following = asyncio.create_task(self._tidy(starts=starts))

    def _has_ended(self, found: ContainerState) -> bool:
        """Whether the record says already how the run ended whose remains were found."""
        return found.phase is ContainerPhase.EXITED and self.record.state in (CREATED, EXITED)

    async def _tidy(self, *, starts: bool) -> None:
        """Removes what is left of a start or an end during which the agent was killed."""
        async with self._lock:
            if not self.is_running:
                await keep_trying(
                    lambda: launch.undo(self.id, self._parts),
                    self._complain,
                    rng=self._parts.rng,
                    sleep=self._parts.sleep,
                )
                if self.record.spec.auto_remove and self.record.state == EXITED:
                    await self._remove(volumes=True)
        try:
            if starts:
                await self.start()
        except SwarmError as error:
            log.warning("container %s could not be started again: %s", self.record.name, error)

    def _follow(self, ended: ContainerState | None = None) -> None:
        if ended is None and self.ended.is_set():  # an earlier process started the run
            self.ended = asyncio.Event()
        self.following = asyncio.create_task(self._live(ended))
        if ended is None:
            self._watch_health()

    async def _live(self, ended: ContainerState | None) -> None:
        """Waits for the end of each run, and starts the container again if its policy says so."""
        delay = 0.0
        while True:
            if ended is None:
                ended = await keep_trying(self._wait, self._complain, rng=self._parts.rng, sleep=self._parts.sleep)
            async with self._lock:
                await self._finish(ended)
                if not restarts.starts_again(self.record, with_host=ended.before_boot):
                    if self.record.spec.auto_remove and not self._restarts:
                        await self._remove(volumes=True)
                    return
                ran = seconds_of(self.record.finished_at) - seconds_of(self.record.started_at)
                delay = restarts.next_delay(delay, ran)
                self.note(state=RESTARTING, restart_count=0 if ended.before_boot else self.record.restart_count + 1)
            await self._parts.sleep(delay)
            async with self._lock:
                if self.record.state != RESTARTING:
                    return
                try:
                    await self._launch()
                    ended = None
                    self._watch_health()
                except SwarmError as error:
                    log.warning("container %s could not be started again: %s", self.record.name, error)
                    ended = ContainerState(self.id, ContainerPhase.EXITED, exit_code=self.record.exit_code)

    async def _wait(self) -> ContainerState:
        try:
            return await self._parts.runtime.wait(self.id)
        except NotFound:
            return ContainerState(self.id, ContainerPhase.EXITED, exit_code=restarts.LOST)

    def _complain(self, error: Exception) -> None:
        log.warning("container %s: %s; trying again", self.record.name, error)

    async def _finish(self, ended: ContainerState) -> None:
        """Records the end of a run, and releases its network."""
        if self._checkup is not None:
            await self._checkup.stop()
            self._checkup = None
        await keep_trying(
            lambda: self._parts.networks.detach(self.id), self._complain, rng=self._parts.rng, sleep=self._parts.sleep
        )
        if not self.record.spec.auto_remove:
            await self._unmount()
        code = ended.exit_code if ended.exit_code is not None else restarts.LOST
        self.runs += 1
        self.ended.set()
        self.note(
            state=EXITED,
            pid=0,
            exit_code=code,
            out_of_memory=ended.out_of_memory,
            finished_at=timestamp(ended.ended_at or self._parts.clock.wall()),
            endpoints=[_without_address(endpoint) for endpoint in self.record.endpoints],
            ports=[],
        )
        self.tell("die", {"exitCode": str(code)})

    async def _unmount(self) -> None:
        """Its files stay. Whoever needs them mounts them again."""
        try:
            await self._parts.images.unmount(self.id)
        except SwarmError as error:
            log.warning("the files of container %s stay mounted: %s", self.record.name, error)

    def _watch_health(self) -> None:
        check = settings.health_check(self.record.spec.task.container, launch.image_config(self.record))
        if check is not None:
            self._checkup = Checkup(check, self, self._parts)

    # ------------------------------------------------------------------------------------------------------- ends

    async def stop(self, timeout: float | None = None, signal_name: str = "") -> None:
        """Ends the container: the stop signal, then SIGKILL after `timeout` seconds (negative: never).

        Does nothing if it does not run. Raises SwarmError."""
        container = self.record.spec.task.container
        number = parse_signal(signal_name) if signal_name else launch.stop_signal(self.record)
        patience = settings.grace_period(container) if timeout is None else timeout
        async with self._lock:
            self._check_present()
            if self.record.state == RESTARTING:
                self._end_pause()
                self.note(state=EXITED, stopped=True)
            if not self.is_running:
                return
            run = self.runs
            self.note(stopped=True)
            await self.resume_processes()
            await self._parts.runtime.signal(self.id, number)
        self.tell("kill", {"signal": str(number)})
        if not await self._ends(run, patience if patience >= 0 else None):
            await self._parts.runtime.signal(self.id, signal.SIGKILL)
            self.tell("kill", {"signal": str(int(signal.SIGKILL))})
            if not await self._ends(run, KILL_TIMEOUT):
                raise DeadlineExceeded(f"container {self.record.name} did not end within {KILL_TIMEOUT:g} s of SIGKILL")
        self.tell("stop")

    async def _ends(self, run: int, timeout: float | None) -> bool:
        """Whether that run ends in time."""
        try:
            async with asyncio.timeout(timeout):
                await self.until(lambda: self.runs > run or self.gone)
        except TimeoutError:
            return False
        return True

    def _end_pause(self) -> None:
        """Gives up the pause before the next restart."""
        following, self.following = self.following, None
        if following is not None and following is not asyncio.current_task():
            following.cancel()

    async def restart(self, timeout: float | None, signal_name: str) -> None:
        self._restarts += 1
        try:
            await self.stop(timeout, signal_name)
        finally:
            self._restarts -= 1
        await self.start()
        self.tell("restart")

    def condition(self, wanted: int) -> Callable[[], bool]:
        """Whether the end has come that `WaitCondition` names."""
        run = self.runs
        if wanted == containers.WAIT_CONDITION_REMOVED:
            return lambda: self.gone
        if wanted == containers.WAIT_CONDITION_NEXT_EXIT:
            return lambda: self.runs > run or self.gone
        return lambda: self.runs > run or self.record.state not in (RUNNING, PAUSED, RESTARTING)

    async def signal(self, name: str) -> None:
        """Raises FailedPrecondition if the container does not run."""
        number = parse_signal(name or "SIGKILL")
        self.check_running("Cannot kill container")
        run = self.runs
        if number in (signal.SIGKILL, launch.stop_signal(self.record)):
            self.note(stopped=True)
            if number == signal.SIGKILL:
                await self.resume_processes()
        await self._parts.runtime.signal(self.id, number)
        self.tell("kill", {"signal": str(number)})
        if number == signal.SIGKILL:
            await self._ends(run, KILL_TIMEOUT)

    async def pause(self) -> None:
        async with self._lock:
            self.check_running()
            if self.record.state == PAUSED:
                raise FailedPrecondition(f"Container {self.id} is already paused")
            await self._parts.runtime.pause(self.id)
            self.note(state=PAUSED)
        self.tell("pause")

    async def unpause(self) -> None:
        async with self._lock:
            if self.record.state != PAUSED:
                raise FailedPrecondition(f"Container {self.id} is not paused")
            await self.resume_processes()

    async def resume_processes(self) -> None:
        if self.record.state == PAUSED:
            await self._parts.runtime.resume(self.id)
            self.note(state=RUNNING)
            self.tell("unpause")

    async def remove(self, *, force: bool, volumes: bool) -> None:
        """Raises FailedPrecondition if the container runs, unless `force` is set."""
        if (self.is_running or self.record.state == RESTARTING) and not force:
            state = "running" if self.is_running else "restarting"
            raise FailedPrecondition(
                f'cannot remove container "/{self.record.name}": container is {state}: stop the container before removing '
                "or force remove"
            )
        if self.is_running:
            await self.signal("SIGKILL")
        async with self._lock:
            if not self.gone:
                await self._remove(volumes=volumes)

    async def _remove(self, *, volumes: bool) -> None:
        """The caller holds the lock. A later agent process goes on if this one is killed."""
        if self.following is not None and self.following is not asyncio.current_task():
            await cancelled(self.following)
        self.note(state=REMOVING)
        await launch.remove(self.record, self._parts, volumes=volumes)
        self.gone = True
        self._parts.networks.forget(self.id)
        self._forget(self)
        self._announce()
        self.tell("destroy")

    def _check_present(self) -> None:
        if self.gone or self.record.state == REMOVING:
            raise NoSuchContainer(f"No such container: {self.record.name}")

    def check_running(self, refusal: str = "") -> None:
        """Raises FailedPrecondition."""
        self._check_present()
        if not self.is_running:
            sentence = f"container {self.id} is not running"
            raise FailedPrecondition(f"{refusal}: {self.record.name}: {sentence}" if refusal else sentence)

    async def close(self) -> None:
        """The agent ends; the container goes on."""
        if self._checkup is not None:
            await self._checkup.stop()
        await cancelled(*(job for job in (self.following, self._saving) if job is not None))


def _without_address(endpoint: containers.LocalEndpoint) -> containers.LocalEndpoint:
    kept = containers.LocalEndpoint()
    kept.CopyFrom(endpoint)
    for name in ("address", "prefix_length", "gateway", "mac", "endpoint_id", "cidr6", "gateway6"):
        kept.ClearField(name)
    return kept
