"""One container: its runs, its stop, its clean-up, its log driver and its events.

A `Container` does what its controller says, and stores nothing on disk. The controller keeps the record and decides when
the container starts again. It calls, in this order: `create`, `start`, `wait`, `clean_up`, and at the very end `release`
and `remove`. After each change of its record it calls `publish`.

Clients see only what was published. So a client that gets an event, or whose `stop` returns, finds the new state.
"""

import asyncio
import json
import logging
import signal
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Protocol

from swarm.basics import ids
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, NotFound, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.pulse import Pulse
from swarm.concurrency.retry import Backoff, keep_trying
from swarm.specs.templates import Values
from swarm.v1 import containers_pb2 as containers
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import events, settings, states
from agent.containers.backends import Backends
from agent.containers.events import UP
from agent.containers.health import HealthMonitor
from agent.containers.launch import Launch
from agent.containers.states import Event, State
from agent.exec.files import FileView, ProcessView
from agent.host.disk import discard_tree, remove_tree
from agent.host.layout import ContainerOwner
from agent.logs.masked import keep_masked_end
from agent.logs.origin import origin_of
from agent.logs.shipping import DESTINATIONS, ship
from agent.runtime.interface import AttachmentFiles, ContainerPhase, ContainerSettings, ContainerState
from agent.runtime.masks import Masks
from agent.runtime.spec.users import identity

log = logging.getLogger(__name__)


KILL_TIMEOUT = 20.0  # seconds from SIGKILL to the exit
VIEW_TIMEOUT = 5.0  # seconds from the clean-up until the controller publishes the exit
SHIPPING_TIMEOUT = 5.0  # seconds that a removal waits for the log server
RETRIES = Backoff(first=0.2, maximum=10.0)
NO_PLACEHOLDERS = partial(Values, {})


class Controller(Protocol):
    """The part of an owner that handles users' requests for one container. The methods raise SwarmError."""

    async def stop(self, timeout: float | None, signal_number: int | None) -> None:
        """Stops the container. For both arguments, None means the container's own setting."""
        ...

    async def restart(self, timeout: float | None, signal_number: int | None) -> None: ...

    async def kill(self, signal_number: int) -> None: ...

    async def remove(self, *, force: bool, volumes: bool) -> None: ...

    async def files(self) -> FileView | ProcessView:
        """Where `cp` finds the container's files."""
        ...


class Container:
    """One container of this node.

    `view` is what clients see; it is replaced, never modified. `forget` takes the container out of the table. `placeholders`
    returns the owner's values for the `tag` option of the log driver."""

    def __init__(
        self,
        container_id: str,
        owner: ContainerOwner,
        backends: Backends,
        forget: Callable[[Container], None],
        placeholders: Callable[[], Values] = NO_PLACEHOLDERS,
    ) -> None:
        self.id, self.owner = container_id, owner
        self.state = State.IDLE
        self.view = LocalContainer(id=container_id)
        self.runs = 0  # exits that this process has published
        self.needs_clean_up = False  # a run has begun since the last clean-up, or an earlier process had the container
        self.was_entered = False  # by a user, as with `exec` or `cp`
        self.log_path = backends.directories.log(container_id, owner)
        self.output_complete = asyncio.Event()  # set between runs; each run has its own
        self.output_complete.set()
        self._backends = backends
        self._runtime = backends.runtime
        self._forget = forget
        self._placeholders = placeholders
        self._changed = Pulse()
        self._image: tuple[str, bytes] | None = None  # the id and the configuration, if the view lacks them
        self._shipping: asyncio.Task[None] | None = None

    def __str__(self) -> str:
        return f"{self.owner.value} {self.view.name or self.id}"

    def _on(self, event: Event) -> None:
        self.state = states.after(self.state, event)

    # -------------------------------------------------------------------------------------------- what clients see

    @property
    def is_listed(self) -> bool:
        """Whether clients see the container. A task's container is not listed before its start."""
        return bool(self.view.state)

    @property
    def is_running(self) -> bool:
        """Whether the container runs. A paused one counts as running."""
        return self.view.state in UP

    @property
    def is_removed(self) -> bool:
        return self.state is State.REMOVED

    @property
    def docker_id(self) -> str:
        return ids.container_id(self.id) if self.owner is ContainerOwner.TASK else self.id

    @property
    def short_name(self) -> str:
        """The container's name, without the id that a task's container has in it."""
        return self.view.name.removesuffix(f".{self.id}")

    def belongs_to_service(self) -> FailedPrecondition:
        """The error for a request that a task's container does not support."""
        service = self.view.name.rsplit(".", 2)[0]
        return FailedPrecondition(
            f"container {self.view.name} belongs to a service; use `swarmctl service update|scale|rm {service}` instead"
        )

    def publish(self, view: LocalContainer) -> None:
        """Shows clients a new view, and emits the events that lead to it."""
        before, self.view = self.view, view
        self.runs += before.state in UP and view.state not in UP
        own = dict(events.between(before, view))
        if own.pop("create", None) is not None:
            self.emit("create")
        for event in events.uses(before, view, self.docker_id):
            self._backends.events.emit(event.type, event.action, event.id, event.attributes)
        for action, attributes in own.items():
            self.emit(action, attributes)
        self._changed.beat()

    def emit(self, action: str, attributes: Mapping[str, str] | None = None) -> None:
        """Emits an event with Docker's attributes."""
        view = self.view
        if self.is_listed:
            labels = {**settings.image_config(view).labels, **view.spec.task.container.labels}
            own = {**labels, "image": view.image, "name": view.name}
            self._backends.events.emit("container", action, self.docker_id, {**own, **(attributes or {})})

    async def until(self, condition: Callable[[], bool]) -> None:
        """Checks the condition whenever a view is published, and after the removal."""
        await self._changed.wait_until(condition)

    async def until_exit_is_shown(self) -> None:
        """Waits a moment if the container is cleaned up, but its view still says that it runs."""
        await self._changed.wait_until(lambda: not (self.is_running and self.output_complete.is_set()), VIEW_TIMEOUT)

    def condition(self, wanted: int) -> Callable[[], bool]:
        """Whether the `WaitCondition` has been met since this call."""
        run = self.runs
        if wanted == containers.WAIT_CONDITION_REMOVED:
            return lambda: self.is_removed
        if wanted == containers.WAIT_CONDITION_NEXT_EXIT:
            return lambda: self.runs > run or self.is_removed
        return lambda: self.runs > run or self.view.state not in (*UP, events.RESTARTING)

    async def inspect(self) -> LocalContainer:
        """The view, with what only the stores of images and volumes know."""
        found, images = LocalContainer(), self._backends.images
        found.CopyFrom(self.view)
        for mount in found.mounts:
            if mount.name:
                mount.driver = self._backends.volumes.plugin_of(mount.name) or mount.driver
        with suppress(NotFound):  # the root filesystem of a task is removed when it exits
            if not found.image_id:
                if self._image is None:
                    details = await images.image_of(self.id)
                    self._image = details.image.id, json.dumps(details.config).encode()
                found.image_id, found.image_config = self._image
                with suppress(SwarmError):  # it has no command, and did not start
                    found.command[:] = settings.arguments_of(found.spec.task.container, settings.image_config(found))
        return found

    async def user(self) -> tuple[int, int] | None:
        """The uid and gid of the container's user, if it names one. The root filesystem must be mounted."""
        found = await self.inspect()
        name = found.spec.task.container.user or settings.image_config(found).user
        who = identity(await self._backends.images.mount(self.id), name) if name else None
        return (who.uid, who.gid) if who is not None else None

    # ------------------------------------------------------------------------------------------------------- a run

    def adopt(self, view: LocalContainer, found: ContainerState | None) -> None:
        """Takes over what an earlier agent process left. `found` is what the runtime has of it. Emits no events."""
        self.view, self.state = view, states.adopted(found)
        self.needs_clean_up = True
        if found is not None:
            self.output_complete = asyncio.Event()
        self._ship_log()

    async def create(self, launch: Launch) -> None:
        """Runs the start sequence. Call `clean_up` after a failure. Raises SwarmError."""
        self._on(Event.CREATE)
        self.needs_clean_up = True
        if self.output_complete.is_set():
            self.output_complete = asyncio.Event()
        await launch.run()
        self._on(Event.CREATED)

    async def start(self) -> int:
        """Executes the command of a created container, and returns its pid. Raises SwarmError."""
        started = await self._runtime.start(self.id)
        self._on(Event.STARTED)
        self._ship_log()
        return started.pid

    async def wait(self) -> ContainerState:
        """Waits for the exit. The exit code is None if the runtime has lost the container."""

        async def exited() -> ContainerState:
            try:
                return await self._runtime.wait(self.id)
            except NotFound as error:
                return ContainerState(self.id, ContainerPhase.EXITED, reason=str(error))

        found = await self.retry("waiting for its exit failed", exited)
        self._on(Event.EXITED)
        loss = self._backends.volumes.plugins.describe_lost_mount(self.id)
        return replace(found, reason=loss) if loss and not found.before_boot else found

    def health_monitor(self, check: settings.HealthCheck, *, known_healthy: bool) -> HealthMonitor:
        backends = self._backends
        return HealthMonitor(self.id, check, self._runtime, backends.clock, backends.sleep, known_healthy=known_healthy)

    def streams(self) -> AttachmentFiles:
        return self._runtime.streams(self.id)

    async def update(self, wanted: ContainerSettings) -> tuple[str, ...]:
        """See `Runtime.update`."""
        return await self._runtime.update(wanted)

    async def pause(self) -> None:
        await self._runtime.pause(self.id)
        self._on(Event.PAUSED)

    async def unpause(self) -> None:
        await self._runtime.resume(self.id)
        self._on(Event.UNPAUSED)

    async def stop(self, signal_number: int, timeout: float) -> None:
        """Sends the signal, and SIGKILL after `timeout` seconds (negative: never). Returns when the exit is published.

        Raises DeadlineExceeded if the container survives SIGKILL."""
        exited = self.condition(containers.WAIT_CONDITION_NEXT_EXIT)
        await self._signal(signal_number)
        if not await self._changed.wait_until(exited, timeout if timeout >= 0 else None):
            await self.kill(signal.SIGKILL)
        self.emit("stop")

    async def kill(self, signal_number: int) -> None:
        """Sends any signal. After SIGKILL it waits until the exit is published. Raises DeadlineExceeded."""
        exited = self.condition(containers.WAIT_CONDITION_NEXT_EXIT)
        await self._signal(signal_number)
        if signal_number == signal.SIGKILL and not await self._changed.wait_until(exited, KILL_TIMEOUT):
            raise DeadlineExceeded(f"{self} did not exit within {KILL_TIMEOUT:g} s of SIGKILL")

    async def _signal(self, number: int) -> None:
        if self.state in (State.RUNNING, State.PAUSED):
            with suppress(NotFound):  # `wait` reports it
                await self._runtime.signal(self.id, number)
                self.emit("kill", {"signal": str(int(number))})

    # ---------------------------------------------------------------------------------------------------- clean-up

    async def clean_up(self) -> None:
        """Kills the container if it still runs, and releases its process, cgroup, network and plugins' mounts. Its files stay.

        Like `release`, it works in any state, also after a crash, and can be repeated after an error."""
        await _all_of(self._runtime.delete(self.id), self._backends.networks[self.owner].detach(self.id))
        self._backends.volumes.record_writes_ended(self.id)
        await self._backends.volumes.plugins.release_mounts(self.id)
        self._on(Event.CLEANED_UP)
        self.needs_clean_up = False
        self.output_complete.set()

    async def reset(self) -> None:
        """Removes the process, the root filesystem and the secrets, for a run of another image. Network and volumes stay."""
        await self._runtime.delete(self.id)
        await self._backends.images.discard(self.id)
        await remove_tree(self._backends.directories.files / self.id)

    async def release(self) -> None:
        """Removes the root filesystem and the secrets, and releases the volumes. The log stays."""
        backends = self._backends
        try:
            await backends.images.discard(self.id)
        finally:
            await self._keep_masked_end()
            await remove_tree(backends.directories.files / self.id)
            await discard_tree(backends.directories.etc(self.id, self.owner))
            await backends.volumes.release(self.id)

    async def _keep_masked_end(self) -> None:
        try:
            if (masks := Masks.load(self._backends.directories.files / self.id)).parts:
                await keep_masked_end(self.log_path, masks.hide)
        except OSError as error:  # the secrets must go anyway
            log.warning("container %s: its last lines cannot be masked: %s", self.id, error)

    async def remove(self) -> None:
        """Removes the container's directory with its log, and takes the container out of the table."""
        if self._shipping is not None:
            await asyncio.wait([self._shipping], timeout=SHIPPING_TIMEOUT)
        await self.close()
        await discard_tree(self._backends.directories.container(self.id, self.owner))
        self._on(Event.REMOVED)
        self._forget(self)
        self._changed.beat()
        self.emit("destroy")

    async def close(self) -> None:
        """Stops shipping the log, because the agent process exits. The container keeps running."""
        if self._shipping is not None:
            await cancel_and_wait(self._shipping)

    async def retry[T](self, problem: str, operation: Callable[[], Awaitable[T]], *on: type[Exception]) -> T:
        """Repeats the operation until it succeeds, and logs each failure."""
        return await keep_trying(
            operation,
            lambda error: log.warning("%s: %s; trying again: %r", self, problem, error),
            rng=self._backends.rng,
            backoff=RETRIES,
            on=on or (SwarmError, OSError),
            sleep=self._backends.sleep,
        )

    # -------------------------------------------------------------------------------------------------- log driver

    @property
    def needs_log(self) -> bool:
        """Whether the container still writes its log, or the log server has not received all of it."""
        return not self.output_complete.is_set() or self._is_shipping

    @property
    def _is_shipping(self) -> bool:
        return self._shipping is not None and not self._shipping.done()

    def _ship_log(self) -> None:
        """Starts to send the output to the log server, if the log driver has one. This may outlast the run."""
        if self.view.spec.task.log.name in DESTINATIONS and not self._is_shipping:
            self._shipping = asyncio.create_task(self._backends.loops.supervise(f"log driver of {self}", self._ship))

    async def _ship(self) -> None:
        driver, complete = self.view.spec.task.log, None
        while complete is not self.output_complete:  # the next run may have begun meanwhile
            complete, origin = self.output_complete, origin_of(self.view, self._placeholders())
            connect = partial(DESTINATIONS[driver.name], driver.options, origin)
            await ship(self.log_path, connect, complete, self._backends.rng)


async def _all_of(*operations: Awaitable[None]) -> None:
    """Runs the operations concurrently and to their ends, then raises the first error."""
    for result in await asyncio.gather(*operations, return_exceptions=True):
        if result is not None:
            raise result
