"""Runs the `pre_start` steps of a task: containers that must succeed, one after another, before its own container starts.

A step runs under the id of the task, in place of its container. So it has the task's network, log, limits and volume leases,
and the task's clean-up removes it. Steps run before the task is STARTING, and leave no record: after a restart of the agent
they begin again. If a restarted pod (a task with its sidecars) reuses its shared volumes, it skips the steps that filled them.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

from swarm.basics.clock import seconds_of
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, SwarmError
from swarm.basics.names import RUNS_STEP
from swarm.host.paths import exists
from swarm.specs.containers.task_parts import as_service
from swarm.v1 import types_pb2 as types

from agent.containers.container import Container
from agent.containers.settings import anonymous_volume
from agent.images.interface import Image
from agent.runtime.interface import ContainerEnded
from agent.tasks.events import Event, PrepareProgress
from agent.tasks.launch import TaskLaunch
from agent.volumes.leases import NoLease

PREPARED = PrepareProgress("ready", urgent=True, state=types.TASK_STATE_READY, cause=types.TASK_CAUSE_PREPARED)


class StepFailed(FailedPrecondition):
    """A step could not start, did not finish in time, or exited with an error."""


class StepLaunch(TaskLaunch):
    """Creates the container of one `pre_start` step."""

    @asynccontextmanager
    async def hold_image(self) -> AsyncIterator[Image]:
        """Pulls the step's image, and keeps it from being pruned until the `with` block ends.

        Omits the image's `VOLUME`s, because they would get the same names as the main container's anonymous volumes."""
        async with super().hold_image() as image:
            yield replace(image, config=replace(image.config, volumes=()))

    def has_shared_volumes_that_all_exist(self) -> bool:
        """Whether the step mounts volumes that its pod shares, and all of them exist already."""
        shared = [mount.source for mount in self.spec.container.mounts if mount.volume.shared_as]
        return bool(shared) and all(exists(self.backends.volumes.path(name)) for name in shared)


def service_spec_for_step(task_id: str, spec: types.ServiceSpec, step: types.ContainerSpec) -> types.ServiceSpec:
    """The service spec with which a `pre_start` step runs. The step gets the same volumes as the main container.

    A named volume gets the options that it has in the main container. The step and the main container share an anonymous
    volume if both mount one at the same path."""
    made, own = as_service(spec, step), spec.task.container.mounts
    positions = {mount.target: position for position, mount in enumerate(own)}
    declared = {mount.source: mount.declared for mount in own}
    for position, mount in enumerate(made.task.container.mounts):
        if mount.type == types.MOUNT_TYPE_VOLUME:
            mount.source = mount.source or anonymous_volume(task_id, positions.get(mount.target, f"step-{position}"))
            mount.declared.CopyFrom(declared.get(mount.source, types.VolumeReference()))
    return made


async def report_prepared_and_wait_for_old_task(post: Callable[[Event], None], may_start: asyncio.Event) -> None:
    """Reports the task as prepared, so that the managers stop the old task. Then waits until they let this one start.

    Does nothing if the task may start already."""
    if not may_start.is_set():
        post(PREPARED)
        await may_start.wait()


@dataclass(frozen=True)
class PreStartSteps:
    """Runs the `pre_start` steps of one task.

    `before_start` waits until no old task uses the volumes. `last_line` reads the last line of the log, for the error of a
    failed step."""

    container: Container
    post: Callable[[Event], None]
    before_start: Callable[[TaskLaunch], Awaitable[None]]
    last_line: Callable[[], Awaitable[str]]

    async def run(self, steps: list[StepLaunch], main: TaskLaunch, may_start: asyncio.Event) -> None:
        """Pulls all images while the old task still runs, waits until this task may start, and then runs the steps.

        Raises StepFailed if a step fails, and another SwarmError if a step could not begin, such as after a failed pull."""
        await self.container.reset()
        for launch in (*steps, main):
            async with launch.hold_image():
                pass
        await report_prepared_and_wait_for_old_task(self.post, may_start)
        for number, step in enumerate(steps, 1):
            step.masked_secrets = main.masked_secrets
            position = f"{number} of {len(steps)}"
            try:
                await self._run_step(step, position)
            except ContainerEnded, NoLease:  # the step has not begun
                raise
            except SwarmError as error:
                raise StepFailed(f"pre-start step {position}: {error}") from error
            await self.container.reset()

    async def _run_step(self, step: StepLaunch, position: str) -> None:
        await self.container.create(step)
        await self.before_start(step)
        self.post(PrepareProgress(f"{RUNS_STEP} {position}", cause=types.TASK_CAUSE_RUNS_STEP))
        await self.container.start()
        limit = seconds_of(step.spec.container.start_timeout)
        try:
            state = await asyncio.wait_for(self.container.wait(), limit or None)
        except TimeoutError:
            raise DeadlineExceeded(f"it did not finish within {limit:g} s") from None
        if state.exit_code != 0:
            reason = "out of memory" if state.out_of_memory else state.reason or await self.last_line()
            code = f"exit code {state.exit_code}"
            raise FailedPrecondition(f"{code}: {reason}" if reason else code)
