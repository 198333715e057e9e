"""Removes what a membership leaves on its host. Images and volumes belong to the user and stay."""

import asyncio
import contextlib
import logging
import shutil

from swarm.basics.errors import SwarmError
from swarm.host import durable
from swarm.host.paths import is_dir
from swarm.v1.trust_pb2 import TrustRules

from agent.exec import sessions
from agent.host.layout import ContainerOwner, Directories
from agent.node.parts import NodeParts
from agent.plugins.keeper import PluginKeeper
from agent.volumes import guard

log = logging.getLogger(__name__)

# Remove node.json first. If the daemon is killed halfway, the next one does not resume an incomplete membership.
_FILES = ("node.json", "manager", "certificates", "tasks", "containers", "assignments", "network", "addresses")


async def kill_containers(parts: NodeParts) -> None:
    """Kills all containers without draining. If one fails, the others are still removed."""
    with contextlib.suppress(SwarmError):
        for task_id in await parts.engine.found(ContainerOwner.TASK):
            try:
                await parts.engine.backends.runtime.delete(task_id)
            except SwarmError as error:
                log.warning("cannot remove a task's container: %s", error)


async def wipe(parts: NodeParts) -> None:  # noqa: C901
    """Removes plugins, the proxy, networks, root filesystems and files."""

    async def proxy() -> None:
        await parts.proxy.apply(None)
        await parts.proxy.fail_health_checks(False)

    async def root_filesystems() -> None:
        for task_id in await parts.images.mounted():
            await parts.images.discard(task_id)

    async def image_holds() -> None:
        await parts.images.keep(used=(), published=())

    async def local_route() -> None:
        await parts.follow_routes("")

    async def memory_limit() -> None:
        if parts.memory is not None:
            await asyncio.to_thread(parts.memory.end)

    networking = (proxy, parts.data_plane.clear, parts.firewall.clear, local_route)
    runtime, plugins = parts.engine.backends.runtime, PluginKeeper(parts.engine.backends)
    for remove in (plugins.remove_all, *networking, image_holds, root_filesystems, memory_limit, runtime.clear):
        try:
            await remove()
        except SwarmError as error:
            log.warning("not everything of the swarm could be removed: %s", error)
    if not guard.read_leases(parts.options.run):
        for name in (guard.FILE, guard.LOCK):
            (parts.options.run / name).unlink(missing_ok=True)
    await parts.images.verifier.use(TrustRules())
    parts.use_registry("")
    parts.images.logins.use(())
    directories = Directories(parts.options.state, parts.options.run)
    of_tasks = (*directories.files.glob("*"), directories.log_archive, parts.options.run / sessions.DIRECTORY)
    for path in (*(parts.options.state / name for name in _FILES), *of_tasks):
        if is_dir(path):
            await asyncio.to_thread(shutil.rmtree, path, True)
        else:
            await asyncio.to_thread(durable.remove, path)
