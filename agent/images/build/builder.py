"""The builds of one node: starts them, removes what they leave, and accounts for their cache.

STATE/build-cache/   `cache`
STATE/build-work/ID  the temporary files and mounts of a running build
RUN/builds/          the network namespaces of steps
"""

import asyncio
import logging
import secrets
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, aclosing
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import InternalError, InUse, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.v1.builds_pb2 import BuildOptions, BuildOutput

from agent.host import mounting
from agent.host.boot import boot_id
from agent.host.disk import disk_error, remove_tree
from agent.host.mounting import OverlayMounter
from agent.images.build.cache import BuildCache
from agent.images.build.client import BuildClient
from agent.images.build.progress import BuildReporter
from agent.images.build.retention import CONTEXT, to_remove
from agent.images.build.run.containers import StepContainers
from agent.images.build.run.network import BuildNetworks
from agent.images.build.snapshots import BuildWorkspace
from agent.images.build.transfer.kept import KeptContexts
from agent.images.interface import CacheRecord
from agent.runtime.host import order_switch

if TYPE_CHECKING:
    from agent.images.build.bases import BaseStore
    from agent.images.build.solving import Solver

log = logging.getLogger(__name__)

TIDY_DELAY = 5.0  # seconds after a build; syncing at once would slow down the containers that start next


class Builder:
    """Builds images on this node.

    Call `prepare` before the first use. Steps run in cgroups below `cgroup_parent`, and with `apparmor_profile`, which must
    be loaded, if it is not empty. `cache_bytes`: see `BuildCache`."""

    def __init__(
        self,
        store: BaseStore,
        state_dir: Path,
        run_dir: Path,
        *,
        cgroup_parent: str,
        apparmor_profile: str = "",
        cache_bytes: int = 0,
    ) -> None:
        self._store = store
        self._work = state_dir.resolve() / "build-work"
        self._namespaces = run_dir / "builds"
        self.cache = BuildCache(state_dir / "build-cache", max_bytes=cache_bytes, boot_id=partial(boot_id, run_dir))
        self.contexts = KeptContexts(state_dir / "build-contexts", boot_id=partial(boot_id, run_dir))
        self._containers = StepContainers(state_dir, cgroup_parent, apparmor_profile, order_switch(run_dir).exists)
        self._networks = BuildNetworks(self._namespaces)
        self._mounter = OverlayMounter(self._work)
        self._tidying: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @cached_property
    def _solver(self) -> Solver:
        from agent.images.build.execution import SourceDigests  # most hosts never build
        from agent.images.build.solving import Solver

        return Solver(self._store, self.cache, self._containers, self._networks, SourceDigests(self.contexts.digests))

    async def recover(self) -> None:
        """Cleans up at once if an earlier daemon was killed during a build. Otherwise the store opens at its first use."""
        try:
            if any(self._work.glob("*")):
                await self._store.storage.open()
        except SwarmError as error:
            log.warning("cannot clean up after an earlier build: %s", error)

    async def prepare(self) -> None:
        """Removes the processes, mounts, networks and files that the builds of an earlier daemon left."""
        try:
            for directory in self._work.glob("*"):
                await self._containers.kill_all(f"build-{directory.name}-")
                await _remove_workspace(directory)
            await self._networks.clear()
        except (SwarmError, OSError) as error:
            log.warning("cannot clean up after an earlier build: %s", error)
        await self.cache.open()
        if not self.cache.is_tidy:
            self._tidy_soon()

    async def repair_networks(self) -> list[str]:
        """See `ImageBuilder`."""
        return await self._networks.repair()

    def _tidy_soon(self) -> None:
        """Schedules the tidying with a timer.

        A build also ends when the daemon stops, and a new task would then never finish."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(TIDY_DELAY, self._start_tidying)

    def _start_tidying(self) -> None:
        self._timer = None
        if self._tidying is None or self._tidying.done():
            self._tidying = asyncio.create_task(self.tidy())
        else:
            self._tidy_soon()

    async def tidy(self) -> None:
        """Runs by itself after builds. Keeps the cache and the superseded images within their limits."""
        try:
            await self.cache.tidy()
            await self._store.remove_superseded()
        except InUse:
            self._tidy_soon()
        except (SwarmError, OSError) as error:
            log.warning("cannot tidy up after builds: %s", error)

    async def build(
        self, options: BuildOptions, client: BuildClient, network: Path | None = None
    ) -> AsyncGenerator[BuildOutput]:
        """See `ImageBuilder`."""
        progress = BuildReporter()
        async with aclosing(progress.follow(self._build(options, client, network, progress))) as messages:
            async for message in messages:
                yield message

    async def _build(
        self, options: BuildOptions, client: BuildClient, network: Path | None, progress: BuildReporter
    ) -> None:
        layers = await self._store.storage.intact_layers()  # cached steps may be layers
        workspace = BuildWorkspace(
            self._work / secrets.token_hex(5), self._mounter if layers.driver == "overlay" else None
        )
        resources = AsyncExitStack()
        resources.callback(self._tidy_soon)
        resources.push_async_callback(remove_tree, workspace.directory)
        try:
            result = await self._solver.solve(
                options, client, network, workspace=workspace, progress=progress, resources=resources
            )
        except OSError as error:
            raise disk_error(error, self._work, InternalError(f"the build cannot continue: {error}")) from error
        finally:
            await run_shielded(resources.aclose())
        progress.report(BuildOutput(result=result))

    async def records(self) -> list[CacheRecord]:
        """See `ImageBuilder`."""
        layers, _ = await self._store.storage.open()
        contexts = [
            CacheRecord(one.name, CONTEXT, "copy of a context", one.size_bytes, one.used_at, one.used_at, one.in_use)
            for one in await self.contexts.usage()
        ]
        needed = await asyncio.to_thread(layers.noted_steps)
        return [*await self.cache.records(layers.sizes_by_digest(), needed), *contexts]

    async def prune(
        self,
        allowed: Callable[[CacheRecord], bool] = lambda _: True,
        *,
        keep_bytes: int = 0,
        is_enough: Callable[[], bool] = lambda: False,
    ) -> list[CacheRecord]:
        """See `ImageBuilder`."""
        removed = []
        for record in to_remove(await self.records(), allowed, keep_bytes=keep_bytes):
            if is_enough():
                break
            if await (self.contexts.remove(record.id) if record.type == CONTEXT else self.cache.remove([record.id])):
                removed.append(record)
        return removed


async def _remove_workspace(directory: Path) -> None:
    await asyncio.to_thread(mounting.unmount_below, directory)
    await remove_tree(directory)
