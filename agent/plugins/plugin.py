"""One managed plugin on this node: starts its container, restarts it after an exit, and reports its state."""

import asyncio
import logging
import signal
from contextlib import suppress

from swarm.basics.errors import NotFound, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.retry import Backoff
from swarm.host import durable
from swarm.host.process import run
from swarm.specs.images.plugins import configured
from swarm.specs.storage.volumes import driver_name
from swarm.v1.plugins_pb2 import Plugin, PluginSpec
from swarm.v1.types_pb2 import VolumeDriver

from agent.containers.backends import Backends
from agent.host import mounting
from agent.host.disk import remove_tree, text_or_empty
from agent.host.layout import ContainerOwner
from agent.images.interface import Image, ImageConfig
from agent.logs.last_line import last_line
from agent.plugins.launch import PluginLaunch, PluginPaths
from agent.runtime.interface import ContainerPhase
from agent.volumes.mounting import is_mounted
from agent.volumes.plugins.drivers import probe
from agent.volumes.plugins.protocol import Endpoint, masks_for_secrets, sanitize_message

log = logging.getLogger(__name__)

RESTARTS = Backoff(first=0.5, maximum=60.0)
STABLE_AFTER = 60.0  # seconds; after a longer run, the backoff begins again
LISTEN_TIMEOUT = 30.0  # seconds from the start until a plugin must answer
LISTEN_POLL = 0.2
GRACE_PERIOD = 10.0
DIGEST_LABEL = "swarm.plugin.digest"  # of the image below a plugin's root filesystem


class ManagedPlugin:
    """Runs one plugin in a container. Its container continues if `keep_running` is cancelled, and the next call adopts it."""

    def __init__(self, container_id: str, backends: Backends) -> None:
        self.id, self._backends, self._runtime = container_id, backends, backends.runtime
        self._drivers = backends.volumes.plugins.drivers
        self._paths = PluginPaths(backends.directories, container_id)
        self._directory = backends.directories.container(container_id, ContainerOwner.PLUGIN)

    async def keep_running(self, plugin: Plugin) -> None:
        clock, endpoint, delays = self._backends.clock, self._endpoint(plugin), RESTARTS.delays(self._backends.rng)
        self._drivers.set_managed(_state(plugin))
        while True:
            began = clock.monotonic()
            try:
                await self._start(plugin)
                error = await self._until_exit(plugin, endpoint)
            except (SwarmError, OSError) as failure:
                error = f"cannot start: {failure}"
            error = sanitize_message(error, endpoint.secrets)
            log.warning("plugin %s %s", plugin.spec.name, error)
            self._drivers.set_managed(_state(plugin, error))
            if clock.monotonic() - began > STABLE_AFTER:
                delays = RESTARTS.delays(self._backends.rng)
            await self._backends.sleep(next(delays))

    async def stop(self) -> None:
        with suppress(NotFound, TimeoutError):
            await self._runtime.signal(self.id, signal.SIGTERM)
            async with asyncio.timeout(GRACE_PERIOD):
                await self._runtime.wait(self.id)
        await self._runtime.delete(self.id)
        await remove_tree(self._paths.sockets)
        await remove_tree(self._directory)

    async def remove(self) -> None:
        """Stops the plugin, and removes its container and its log.

        Files in its propagated mount stay, because they may be the data of volumes."""
        await self.stop()
        await self._backends.images.discard(self.id)
        await remove_tree(self._paths.log.parent)
        await asyncio.to_thread(mounting.unmount, self._paths.propagated)  # with all mounts below it
        await run(["find", self._paths.propagated, "-xdev", "-type", "d", "-empty", "-delete"], check=False)

    async def _start(self, plugin: Plugin) -> None:
        """Starts the plugin's container, unless this version runs."""
        spec, propagated = plugin.spec, self._paths.propagated
        found, version = await self._runtime.state(self.id), f"{plugin.id} {plugin.meta.version}"
        if found and found.phase is ContainerPhase.RUNNING and text_or_empty(self._directory / "version") == version:
            return
        await asyncio.to_thread(durable.make_directory, propagated)
        image = await self._provide_rootfs(spec)
        await self.stop()
        self._paths.sockets.mkdir(parents=True, mode=0o700)
        if not is_mounted(propagated):
            mounting.bind(propagated, propagated)
        mounting.share(propagated)
        await PluginLaunch(self.id, image, configured(spec), self._backends).run()
        # The plugin must see the mounts of its last run, which crun 1.8 leaves out.
        await asyncio.to_thread(mounting.propagate_again, propagated)
        (self._directory / "version").write_text(version)
        await self._runtime.start(self.id)

    async def _provide_rootfs(self, spec: PluginSpec) -> Image:
        """Provides the plugin's root filesystem, which keeps what the plugin writes until an upgrade.

        The old version runs during the pull."""
        images, digest = self._backends.images, spec.image_digest
        with suppress(NotFound):
            found = await images.image_of(self.id)
            if found.config.get("Labels") == {DIGEST_LABEL: digest}:
                return Image(found.image.id, digest, spec.image, ImageConfig())
        async with images.holding():
            id_ = await images.pull_plugin(spec.image, digest, [f"LABEL {DIGEST_LABEL}={digest}"])
            image = Image(id_, digest, spec.image, ImageConfig())
            await self.stop()
            await images.discard(self.id)
            await images.mount(self.id, image, owner=ContainerOwner.PLUGIN)
        return image

    async def _until_exit(self, plugin: Plugin, endpoint: Endpoint) -> str:
        """Offers the plugin as soon as it listens. Returns how it exited."""
        waiting = asyncio.create_task(self._runtime.wait(self.id))
        try:
            deadline = self._backends.clock.monotonic() + LISTEN_TIMEOUT
            while not waiting.done() and (error := await probe(endpoint)):
                if self._backends.clock.monotonic() > deadline:
                    await self._runtime.signal(self.id, signal.SIGKILL)
                    await waiting
                    return f"was killed after {LISTEN_TIMEOUT:g} s, because it {error}"
                await asyncio.wait([waiting], timeout=LISTEN_POLL)
            if not waiting.done():
                self._drivers.set_managed(_state(plugin, ready=True), endpoint)
            exited = await waiting
        finally:
            await cancel_and_wait(waiting)
        line = await last_line(self._paths.log, masks_for_secrets(endpoint.secrets).hide)
        return f"exited with code {exited.exit_code}: {line}".removesuffix(": ")

    def _endpoint(self, plugin: Plugin) -> Endpoint:
        config = configured(plugin.spec)
        directories = {config.propagated_mount: self._paths.propagated} if config.propagated_mount else {}
        arguments = (word.partition("=")[2] or word for word in config.args.value)
        return Endpoint(
            driver_name(plugin.spec.name),
            f"unix://{self._paths.sockets / config.interface.socket}",
            directories=directories,
            secrets=(*plugin.spec.settings.values(), *(word for word in arguments if not word.startswith("-"))),
        )


def _state(plugin: Plugin, error: str = "", *, ready: bool = False) -> VolumeDriver:
    return VolumeDriver(name=driver_name(plugin.spec.name), ready=ready, error=error, version=plugin.meta.version)
