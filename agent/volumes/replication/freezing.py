"""Freezes (pauses) the containers of a volume while its last changes are copied, so that the copy is consistent.

Freezing the file system instead of the containers would also block swarmd's own writes to it.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.concurrency.cancellation import run_shielded
from swarm.v1 import types_pb2 as types

from agent.runtime.interface import ContainerPhase, Runtime

log = logging.getLogger(__name__)

COMMAND_TIMEOUT = 60.0  # for the commands before and after a copy
EXEC_GRACE = 1.5  # seconds that an `exec` may need to enter its container

type Frozen = Callable[[Callable[[], Iterable[str]]], AbstractAsyncContextManager[None]]  # as `Freezer.frozen`


class Freezer:
    """Freezes containers while their volumes are copied.

    The directory `place` has a file for each frozen container. So a new agent process can thaw what a killed one left
    frozen."""

    def __init__(self, runtime: Runtime, place: Path) -> None:
        self.runtime = runtime
        self._place = place
        self._lock = asyncio.Lock()  # a container may use several volumes, and one copy must not thaw it for another
        self._admitted_until = 0.0

    async def admit(self) -> None:
        """Waits until no container is frozen for a copy, and briefly delays the next freeze. Call this before an `exec`
        starts."""
        async with self._lock:
            self._admitted_until = asyncio.get_running_loop().time() + EXEC_GRACE

    @asynccontextmanager
    async def frozen(self, users: Callable[[], Iterable[str]]) -> AsyncIterator[None]:
        """Freezes the containers whose ids `users()` returns, until the block ends. Containers that were already paused
        stay paused.

        Raises SwarmError if a container cannot be paused or resumed. At the end of the block, it raises Unavailable if one
        of the containers has started meanwhile."""
        async with self._lock, AsyncExitStack() as stack:
            await asyncio.sleep(self._admitted_until - asyncio.get_running_loop().time())
            for container_id in await asyncio.to_thread(users):
                if await self._is_running_unpaused(container_id):
                    self._place.mkdir(parents=True, exist_ok=True)
                    (self._place / container_id).touch()
                    stack.push_async_callback(lambda id_: run_shielded(self._thaw(id_)), container_id)
                    await self.runtime.pause(container_id)
            yield
            for container_id in await asyncio.to_thread(users):
                if await self._is_running_unpaused(container_id):
                    raise Unavailable(
                        f"the copy may be inconsistent, because container {container_id} started while the files were "
                        "copied; try again"
                    )

    async def _is_running_unpaused(self, container_id: str) -> bool:
        state = await self.runtime.state(container_id)
        return state is not None and state.phase is ContainerPhase.RUNNING and not state.paused

    @asynccontextmanager
    async def between_copy_commands(self, users: Sequence[str], commands: types.VolumeCopies) -> AsyncIterator[None]:
        """Runs the volume's `before` command before the block, and its `after` command after it, in each running container
        whose id is in `users`.

        These commands replace the freeze, so the containers keep running."""
        running = []
        for user in users:
            state = await self.runtime.state(user)
            if state is not None and state.phase is ContainerPhase.RUNNING:
                running.append(user)
        failures = []
        try:
            for user in running:
                await self._run_command(user, commands.before)
            yield
        finally:
            for user in running:
                try:
                    if commands.after:
                        await self._run_command(user, commands.after)
                except SwarmError as error:  # the other containers still need the command
                    log.warning("the volume's --after command failed in container %s: %s", user, error)
                    failures.append(error)
        if failures:
            raise failures[0]

    async def _run_command(self, container_id: str, command: str) -> None:
        words = ("/bin/sh", "-c", command)
        result = await self.runtime.exec(container_id, words, timeout=COMMAND_TIMEOUT)
        if result.exit_code != 0:
            output = result.output.decode(errors="replace").strip()[-200:]
            failure = f"the volume's --before or --after command `{command}` exited with code {result.exit_code}"
            raise FailedPrecondition(f"{failure}: {output}" if output else failure)

    async def thaw_containers_left_frozen(self) -> None:
        """Resumes the containers that an earlier process left frozen. Call this when the agent starts."""
        for path in list(self._place.glob("*")):
            log.warning("unpausing container %s, which swarmd had paused for a copy before it restarted", path.name)
            with suppress(SwarmError):  # it has exited
                await self._thaw(path.name)

    async def _thaw(self, container_id: str) -> None:
        await self.runtime.resume(container_id)
        (self._place / container_id).unlink(missing_ok=True)
        with suppress(OSError):  # others are still frozen
            self._place.rmdir()
