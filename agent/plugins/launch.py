"""What a plugin adds to the engine's start sequence: the access to the host that its configuration asks for.

As in Docker, a plugin runs as root, without a system call filter or an AppArmor profile.
"""

import asyncio
import socket
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import replace
from pathlib import Path

from swarm.specs.images.plugins import environment
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import HostAccess
from swarm.v1.plugins_pb2 import PluginConfig

from agent.containers.backends import Backends
from agent.containers.launch import Launch
from agent.host.layout import ContainerOwner, Directories
from agent.images.interface import Image
from agent.network.dns.host_files import on_host
from agent.network.interface import ContainerNetwork
from agent.runtime.interface import ContainerSettings
from agent.runtime.order import Rank

SOCKETS = "/run/docker/plugins"  # inside the container
_PROPAGATIONS = ("private", "slave", "shared")


class PluginPaths:
    """The paths of one plugin on this host."""

    def __init__(self, directories: Directories, container_id: str) -> None:
        self.sockets = directories.run_of(ContainerOwner.PLUGIN) / container_id
        self.propagated = directories.propagated_mounts / container_id
        self.log = directories.state / "logs" / "plugins" / container_id / "log"


class PluginLaunch(Launch):
    """Prepares the container of a plugin. `config` has the plugin's settings."""

    owner = ContainerOwner.PLUGIN
    missing_device = "load its kernel module"

    def __init__(self, container_id: str, image: Image, config: PluginConfig, backends: Backends) -> None:
        paths = PluginPaths(backends.directories, container_id)
        super().__init__(container_id, types.TaskSpec(container=_container(config, paths)), backends)
        self.image, self._config = image, config
        self.paths = replace(self.paths, log=paths.log)

    def hold_image(self) -> AbstractAsyncContextManager[Image]:
        return nullcontext(self.image)  # its root filesystem holds it

    async def namespace(self) -> Path | None:
        return None

    async def connect(self) -> ContainerNetwork:
        return await asyncio.to_thread(on_host, self.spec.container.hostname, (), types.DnsConfig())

    def completed(self, common: ContainerSettings) -> ContainerSettings:
        config = self._config
        access = HostAccess(
            pid_mode="host" if config.pid_host else "",
            ipc_mode="host" if config.ipc_host else "",
            device_rules=["a *:* rwm"] if config.linux.allow_all_devices else [],
            security_options=["seccomp=unconfined", "apparmor=unconfined"],
        )
        # Databases may need it for their volumes.
        return replace(common, access=access, without_network=config.network.type != "host", rank=Rank.DATABASE)


def _container(config: PluginConfig, paths: PluginPaths) -> types.ContainerSpec:
    container = types.ContainerSpec(
        command=[*config.entrypoint, *config.args.value],
        env=environment(config),
        directory=config.work_dir,
        hostname=socket.gethostname(),  # the plugins of clouds find their server by it
        capabilities_add=config.linux.capabilities,
    )
    for path in filter(None, (device.path for device in config.linux.devices)):
        container.devices.add(host=path, container=path, access="rwm")
    for mount in config.mounts:
        if mount.type == "tmpfs":
            container.mounts.add(type=types.MOUNT_TYPE_TMPFS, target=mount.destination)
        elif mount.source:
            container.mounts.add(
                source=mount.source,
                target=mount.destination,
                read_only="ro" in mount.options,
                propagation=next((each for each in mount.options if each.removeprefix("r") in _PROPAGATIONS), ""),
                create_source=True,  # a node that joins later must need no preparation
            )
    container.mounts.add(source=str(paths.sockets), target=SOCKETS)
    if config.propagated_mount:
        container.mounts.add(source=str(paths.propagated), target=config.propagated_mount, propagation="rshared")
    return container
