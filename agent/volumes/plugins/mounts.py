"""Creates, mounts and removes the volumes of plugins.

A node asks the plugin for one mount of a volume, however many containers use it. It binds that mount to the volume's usual
directory, where containers find it. Plugins refuse repeated calls, and forget volumes when they crash. So:

* The id of a mount is on disk before the plugin gets it, and stays until the plugin has answered its `Unmount`.
* A mount that may be broken is never repaired. It is unmounted, and the next one has a new id.
* Before each mount, the plugin is asked to create the volume unless it knows it.
* After a failed `Unmount`, a plugin that counts its mounts may believe that the volume is still mounted, and answer the next
  `Mount` with an empty directory. So the node writes a marker file when a volume's mount is the root of a file system, and
  removes it after a clean `Unmount`. While the marker exists, the node refuses a mount that is only a plain directory.

A container cannot get a new mount while it runs. So if a mount dies, its containers are killed, and their restart
policies apply.
Only child processes look into a mount, because that blocks while the plugin hangs.
"""

import asyncio
import json
import logging
import secrets
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from pathlib import Path
from weakref import WeakValueDictionary

from swarm.basics.errors import FailedPrecondition, NotFound, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.pulse import Pulse
from swarm.host import durable
from swarm.host.paths import exists
from swarm.specs.storage.volumes import plugin_of
from swarm.v1.types_pb2 import VolumeSpec

from agent.host.mounting import unmount
from agent.volumes.mounting import fill_if_empty, is_dead_mount, is_mounted, mount
from agent.volumes.plugins.drivers import Drivers, check_each_regularly
from agent.volumes.plugins.protocol import Endpoint, PluginDown, PluginRefused

log = logging.getLogger(__name__)

CALL_TIMEOUT = 120.0  # seconds, as in Docker; a cloud takes long to attach a disk

type Kill = Callable[[str], Awaitable[None]]  # takes the id of a container


@dataclass
class _Mount:
    """The stored record of one mount that a plugin has made, or was asked to make."""

    plugin: str
    id: str
    source: str = ""  # the plugin's mount point on this host
    holders: list[str] = field(default_factory=list)  # ids of containers


class PluginVolumes:
    """Mounts the volumes of plugins while containers use them.

    `directory` holds all volumes. `users` returns the containers that still exist and use a volume.

    The methods raise PluginError, other SwarmErrors and OSError."""

    def __init__(self, directory: Path, drivers: Drivers, users: Callable[[str], Collection[str]], kill: Kill) -> None:
        self.drivers = drivers
        self._directory, self._records, self._users, self._kill = directory, directory / ".mounts", users, kill
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._lost: dict[str, set[str]] = {}  # container → the volumes whose mounts died under it
        self._added = Pulse()

    async def create(self, spec: VolumeSpec) -> None:
        """Creates the volume in its plugin, unless the plugin has it."""
        plugin = await self._require_plugin(spec)
        if not await _has_volume(plugin, spec.name):
            try:
                await plugin.call("VolumeDriver.Create", CALL_TIMEOUT, Name=spec.name, Opts=dict(spec.options))
            except PluginRefused:
                if not await _has_volume(plugin, spec.name):  # else another node was faster
                    raise

    async def remove(self, spec: VolumeSpec, *, force: bool = False) -> None:
        """Removes the volume from its plugin. No container may have it mounted.

        With `force`, the node deletes its own records of the volume's mount even if the plugin is down or refuses."""
        async with self._lock(spec.name):
            try:
                await self._kill_holders_and_unmount(spec.name)
                plugin = await self._require_plugin(spec)
                try:
                    await plugin.call("VolumeDriver.Remove", CALL_TIMEOUT, Name=spec.name)
                except PluginRefused:
                    if not await _is_certainly_gone(plugin, spec.name):  # else another node was faster
                        raise
            except FailedPrecondition as error:
                if not force:
                    raise FailedPrecondition(
                        f"{error}; --force removes the volume from this node, but not from the plugin"
                    ) from error
            await self._remove_mount_record(spec.name)
            await run_shielded(asyncio.to_thread(durable.remove, self._filesystem_root_marker_path(spec.name)))

    async def mount_for_container(self, container_id: str, spec: VolumeSpec, image: Path | None) -> None:
        """Mounts the volume for a container, until `release_mounts` is called. An empty volume is filled from the directory
        `image`."""
        name = spec.name
        async with self._lock(name):
            plugin, known = await self._require_plugin(spec), self._mounts.get(name)
            if known is None or not known.holders or await self._is_mount_broken(name):
                await self._kill_holders_and_unmount(name)
                await self.create(spec)
                await self._mount(plugin, name)
            if image is not None:
                await fill_if_empty(image, self._directory / name)
            self._mounts[name].holders = sorted({*self._mounts[name].holders, container_id})
            self._lost.get(container_id, set()).discard(name)
            await self._save_mount_record(name)

    async def release_mounts(self, container_id: str) -> None:
        """Releases the volumes of a container that has exited, and unmounts those that no other container uses.

        It raises nothing, because `run` retries a failed unmount."""
        for name in [name for name, known in self._mounts.items() if container_id in known.holders]:
            async with self._lock(name):
                if (known := self._mounts.get(name)) is None or container_id not in known.holders:
                    continue
                known.holders.remove(container_id)
                try:
                    await (self._save_mount_record(name) if known.holders else self._kill_holders_and_unmount(name))
                except (SwarmError, OSError) as error:
                    log.warning("the volume %s will be unmounted later: %s", name, error)
        self._lost.pop(container_id, None)

    def describe_lost_mount(self, container_id: str) -> str:
        """The error message for a container that has lost the mount of a plugin's volume. Empty if it has all its
        mounts."""
        lost = self._lost.get(container_id)
        return f"the volume {min(lost)} was disconnected from its plugin" if lost else ""

    async def run(self) -> None:
        """Regularly unmounts the volumes whose mount is broken or unused, until cancelled.

        It first kills the containers that use a broken mount."""
        await check_each_regularly(lambda: self._mounts, self._unmount_if_broken_or_unused, self._added)

    async def _unmount_if_broken_or_unused(self, name: str) -> None:
        known = self._mounts.get(name)
        is_broken = known is not None and known.holders and await self._is_mount_broken(name)
        async with self._lock(name):
            if known is not None and known is self._mounts.get(name):
                users = await asyncio.to_thread(self._users, name)
                known.holders = [each for each in known.holders if each in users]
                if is_broken or not known.holders:
                    await self._kill_holders_and_unmount(name)

    async def _is_mount_broken(self, name: str) -> bool:
        return not is_mounted(self._directory / name) or await is_dead_mount(self._directory / name)

    async def _mount(self, plugin: Endpoint, name: str) -> None:
        new = self._mounts[name] = _Mount(plugin.name, secrets.token_hex(32))
        self._added.beat()
        await self._save_mount_record(name)
        response = await plugin.call("VolumeDriver.Mount", CALL_TIMEOUT, Name=name, ID=new.id)
        new.source = str(plugin.to_host_path(response.get("mountpoint", "")))
        await self._save_mount_record(name)
        try:
            await mount({"type": "none", "o": "bind", "device": new.source}, self._directory / name)
        except FailedPrecondition as error:
            raise PluginRefused(plugin.name, f"returned a mount point that cannot be used: {error}") from error
        # If the plugin has exited meanwhile, this may be the empty directory below its mount.
        await self.drivers.require(plugin.name)
        if is_mounted(self._directory / name, whole=True):
            await run_shielded(
                asyncio.to_thread(durable.write_atomically, self._filesystem_root_marker_path(name), b"")
            )
        elif exists(self._filesystem_root_marker_path(name)):
            raise PluginRefused(plugin.name, "did not mount the volume again after a failure; restart the plugin")

    async def _kill_holders_and_unmount(self, name: str) -> None:
        """Kills the containers that still use the volume, and then unmounts it on the host and in its plugin."""
        known = self._mounts.get(name)
        if known is None:
            return
        if known.holders:
            with suppress(PluginDown):  # the scheduler must know of a dead plugin before it places the successors
                await self.drivers.require(known.plugin)
        for holder in known.holders:
            self._lost.setdefault(holder, set()).add(name)
            with suppress(NotFound):
                await self._kill(holder)
        known.holders = []
        is_clean = is_mounted(self._directory / name, whole=True)
        await run_shielded(asyncio.to_thread(unmount, self._directory / name))
        plugin = await self.drivers.require(known.plugin)
        try:
            await plugin.call("VolumeDriver.Unmount", CALL_TIMEOUT, Name=name, ID=known.id)
        except PluginRefused as error:  # usual after a crash
            log.warning(
                "the volume %s was unmounted on this node, but its plugin may still have it mounted: %s", name, error
            )
            is_clean = False
        # Not earlier: JuiceFS must unmount it itself, and rclone 1.73 hangs at its start if it can restore a mount.
        if known.source and await is_dead_mount(Path(known.source)):
            await asyncio.to_thread(unmount, Path(known.source))
        elif is_clean:
            await run_shielded(asyncio.to_thread(durable.remove, self._filesystem_root_marker_path(name)))
        await self._remove_mount_record(name)

    async def _require_plugin(self, spec: VolumeSpec) -> Endpoint:
        found = await self.drivers.require(plugin_of(spec))
        return replace(found, secrets=(*found.secrets, *spec.options.values()))

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    @cached_property
    def _mounts(self) -> dict[str, _Mount]:
        return {path.stem: _Mount(**json.loads(path.read_bytes())) for path in self._records.glob("[!.]*.json")}

    async def _save_mount_record(self, name: str) -> None:
        await asyncio.to_thread(durable.make_directory, self._records)
        text = json.dumps(asdict(self._mounts[name])).encode()
        await run_shielded(asyncio.to_thread(durable.write_atomically, self._records / f"{name}.json", text))

    def _filesystem_root_marker_path(self, name: str) -> Path:
        return self._records / f"{name}.fs"

    async def _remove_mount_record(self, name: str) -> None:
        await run_shielded(asyncio.to_thread(durable.remove, self._records / f"{name}.json"))
        self._mounts.pop(name, None)


async def _has_volume(plugin: Endpoint, name: str) -> bool:
    """Whether the plugin has the volume. Returns False if the plugin answers with any error, because the protocol has no
    special error for an unknown volume."""
    try:
        return bool((await plugin.call("VolumeDriver.Get", CALL_TIMEOUT, Name=name)).get("volume"))
    except PluginRefused:
        return False


async def _is_certainly_gone(plugin: Endpoint, name: str) -> bool:
    """Whether the plugin neither lists the volume nor finds it.

    A failed `Get` alone proves nothing, because it also fails if the plugin cannot reach its storage."""
    try:
        listed = (await plugin.call("VolumeDriver.List", CALL_TIMEOUT)).get("volumes") or []
    except PluginRefused:
        return False
    is_unlisted = isinstance(listed, list) and all(
        isinstance(each, dict) and each.get("name") != name for each in listed
    )
    return is_unlisted and not await _has_volume(plugin, name)
