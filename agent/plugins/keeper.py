"""Makes this node run the plugins that the managers name. Each plugin has a loop of its own.

Their settings are secret, so they are stored only below RUN. A restarted agent needs no manager to find its plugins. After a
reboot, they start when a session brings them.
"""

import asyncio
import hashlib
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from swarm.concurrency.cancellation import cancel_and_wait, run_shielded
from swarm.concurrency.pulse import Pulse
from swarm.host import durable
from swarm.specs.images.references import split_reference
from swarm.specs.storage.volumes import driver_name
from swarm.v1.dispatcher_pb2 import SessionSettings
from swarm.v1.plugins_pb2 import Plugin

from agent.containers.backends import Backends
from agent.host.disk import remove_tree
from agent.host.layout import PLUGIN_PREFIX, ContainerOwner
from agent.plugins.plugin import ManagedPlugin


class PluginKeeper:
    """The managed plugins of this node."""

    def __init__(self, backends: Backends) -> None:
        self._backends = backends
        self._file = backends.directories.run_of(ContainerOwner.PLUGIN) / "plugins"
        self._wanted: dict[str, Plugin] | None = None  # by the ids of their containers; None: not known yet
        self._changed = Pulse()

    def use(self, plugins: Iterable[Plugin]) -> None:
        wanted = {_container_id(plugin.spec.name): plugin for plugin in plugins}
        if wanted != self._wanted:
            self._wanted = wanted
            self._changed.beat()

    async def run(self) -> None:
        if self._wanted is None:
            with suppress(FileNotFoundError):
                self.use(SessionSettings.FromString(self._file.read_bytes()).plugins)
        followed: set[str] = set()
        async with asyncio.TaskGroup() as group:
            while True:
                changed = self._changed.upcoming
                if self._wanted is not None:
                    await run_shielded(asyncio.to_thread(self._save, self._wanted))
                    for id_ in {*self._wanted, *self._present()} - followed:
                        followed.add(id_)
                        group.create_task(self._follow(id_))
                await changed.wait()

    async def stop_all(self) -> None:
        """The host shuts down. Call this after `run` has ended."""
        await asyncio.gather(*(ManagedPlugin(id_, self._backends).stop() for id_ in self._present()))

    async def remove_all(self) -> None:
        """Removes all managed plugins, because the node leaves its swarm. Call this after `run` has ended."""
        drivers = self._backends.volumes.plugins.drivers
        for state in drivers.states():
            if state.version:
                drivers.forget(state.name)
        await asyncio.gather(*(ManagedPlugin(id_, self._backends).remove() for id_ in self._present()))
        await remove_tree(self._file.parent)

    async def _follow(self, id_: str) -> None:
        """Applies each new version of one plugin, even if the last one has not started yet."""

        def wanted() -> Plugin | None:
            return (self._wanted or {}).get(id_)

        def has_changed() -> bool:
            return wanted() != plugin

        name = ""
        while True:
            plugin = wanted()
            name = plugin.spec.name if plugin is not None else name
            job = asyncio.create_task(self._backends.loops.supervise(id_, partial(self._apply, id_, name, plugin)))
            try:
                await self._changed.wait_until(has_changed)
            finally:
                await cancel_and_wait(job)

    async def _apply(self, id_: str, name: str, plugin: Plugin | None) -> None:
        managed = ManagedPlugin(id_, self._backends)
        if plugin is not None and plugin.spec.enabled:
            await managed.keep_running(plugin)
        else:
            await (managed.remove() if plugin is None else managed.stop())
            self._backends.volumes.plugins.drivers.forget(driver_name(name))

    def _present(self) -> list[str]:
        """The container ids of the plugins that have a directory for propagated mounts.

        That directory is created first, and removed last."""
        return [path.name for path in self._backends.directories.propagated_mounts.glob(f"{PLUGIN_PREFIX}*")]

    def _save(self, wanted: dict[str, Plugin]) -> None:
        if wanted:
            durable.make_directory(self._file.parent, 0o700)
            durable.write_atomically(self._file, SessionSettings(plugins=wanted.values()).SerializeToString())
        else:
            self._file.unlink(missing_ok=True)


def _container_id(name: str) -> str:
    """The id of a plugin's container. It is short, because it is part of a socket's path."""
    word = re.findall("[a-z0-9]+", split_reference(name).name)[-1]
    return f"{PLUGIN_PREFIX}{word[:10]}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
