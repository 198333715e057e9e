"""Prepares a task's container: image, network, root filesystem, mounts, container.

Independent steps run concurrently. After a failure, the pieces stay until the task's normal cleanup removes them, just
as after a crash.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from swarm.errors import InUse, first_error
from swarm.names import HOST_GATEWAY, STACK_LABEL
from swarm.specs.networks import partner_of
from swarm.specs.ports import port_key
from swarm.specs.templates import expand_container, has_placeholders, values_of
from swarm.specs.volumes import binds
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.containers.host_files import check_source, reserve_etc, within, write_etc
from agent.host.disk import remove_tree
from agent.images.interface import Image
from agent.network.dns.host_files import on_host
from agent.network.interface import ContainerNetwork
from agent.runtime.devices import find_devices
from agent.tasks import files, sidecars
from agent.tasks.host import TaskHost
from agent.tasks.settings import container_settings
from agent.volumes.replication.generations import take_up
from agent.volumes.subpaths import pinned_subpaths

NETWORK_TIMEOUT = 20.0  # seconds to wait for the node's networks
OBJECT_TIMEOUT = 20.0  # seconds to wait for an object from the managers


@dataclass(frozen=True)
class PreparedContainer:
    image: Image
    stop_signal: int
    health: settings.HealthCheck | None
    notices: tuple[str, ...] = ()  # what the host cannot give


async def prepare(
    task: types.Task, spec: types.ServiceSpec, host: TaskHost, progress: Callable[[str, str], None]
) -> PreparedContainer:
    """Creates the task's container. `progress` gets the current step and what delays it ("" for nothing). Raises
    SwarmError with the sentence that `service ps` shows.

    The container is created in an empty network namespace while its network interfaces are still being set up. This
    saves time, because creating the container is the slowest step. Its first process waits for the start.
    """
    spec = _filled_in(task, spec, host)
    container = spec.task.container
    if await host.runtime.state(task.id) is not None:
        await host.runtime.delete(task.id)  # an earlier agent process did not finish it
    if settings.uses_host_network(spec.task):
        namespace, connecting = None, _host_network(task, container, host)
    elif name := partner_of(spec.task):
        await _rootfs(task, container, host, progress)  # first, because the partner may end during a long pull
        partner = await sidecars.join(task, name, host, progress)
        namespace, connecting = partner.namespace, sidecars.network_of(partner, host.directories)
    else:
        namespace, connecting = await host.data_plane.reserve(task.id), _attach(task, container, host)
    try:
        async with asyncio.TaskGroup() as group:
            network_job = group.create_task(connecting)
            container_job = group.create_task(_create(task, spec, host, namespace, progress))
    except BaseExceptionGroup as errors:
        raise first_error(errors) from errors
    hostname = settings.hostname_of(task.id, container)
    await asyncio.to_thread(write_etc, host.directories.etc(task.id), hostname, network_job.result())
    return container_job.result()


async def _create(
    task: types.Task,
    spec: types.ServiceSpec,
    host: TaskHost,
    namespace: Path | None,
    progress: Callable[[str, str], None],
) -> PreparedContainer:
    container = spec.task.container
    image, rootfs = await _rootfs(task, container, host, progress)
    prepared = PreparedContainer(
        image, settings.stop_signal(container, image.config), settings.health_check(container, image.config)
    )
    places = settings.Places(
        host.directories.volumes,
        host.directories.etc(task.id),
        host.directories.log(task.id),
        rootfs,
        namespace,
        host.directories.files / task.id,
    )
    nodes = await asyncio.to_thread(find_devices, container.devices, "constrain the service to nodes that have it")
    wanted = container_settings(task, spec, image.config, places, nodes)
    await _provide_mounts(task, container, image, places, host)  # may take minutes, so it holds no start slot
    await files.provide(places.files, container, values_of(task, spec, host.node()), host.objects)
    async with host.starts:
        await asyncio.to_thread(reserve_etc, places.etc)
        with pinned_subpaths(wanted.mounts, places.volumes, host.volumes.subpaths(task.id)) as mounts:
            notices = await host.runtime.create(replace(wanted, mounts=mounts))
    return replace(prepared, notices=notices)


def _filled_in(task: types.Task, spec: types.ServiceSpec, host: TaskHost) -> types.ServiceSpec:
    """The spec with its placeholders filled in for this task. With the host's network, it also gets the host's name."""
    needs_name = settings.uses_host_network(spec.task) and not spec.task.container.hostname
    if not has_placeholders(spec.task.container) and not needs_name:
        return spec
    filled = types.ServiceSpec()
    filled.CopyFrom(spec)
    filled.task.container.CopyFrom(expand_container(spec.task.container, values_of(task, spec, host.node())))
    if needs_name:
        filled.task.container.hostname = host.node().hostname
    return filled


async def _attach(task: types.Task, container: types.ContainerSpec, host: TaskHost) -> ContainerNetwork:
    await host.networks.holds(frozenset(each.network_id for each in task.attachments), NETWORK_TIMEOUT)
    if task.host_ports:
        await _check_ports(task, host)
    return await host.data_plane.attach(
        task.id,
        tuple(task.attachments),
        hostname=settings.hostname_of(task.id, container),
        stack=container.labels.get(STACK_LABEL, ""),
        extra_hosts=_extra_hosts(container, host),
        dns=container.dns if container.HasField("dns") else None,
        sysctls=dict(container.sysctls) or None,
    )


async def _check_ports(task: types.Task, host: TaskHost) -> None:
    """Raises InUse if a program of the host uses a port that the task publishes."""
    conflicts = await host.data_plane.port_conflicts({port_key(port) for port in task.host_ports})
    for (protocol, number), program in conflicts.items():
        raise InUse(f"port {number}/{protocol} of this node is used by {program}; publish another port")


async def _host_network(task: types.Task, container: types.ContainerSpec, host: TaskHost) -> ContainerNetwork:
    """The container uses the host's interfaces and name servers."""
    return await asyncio.to_thread(
        on_host, settings.hostname_of(task.id, container), _extra_hosts(container, host), container.dns
    )


def _extra_hosts(container: types.ContainerSpec, host: TaskHost) -> tuple[str, ...]:
    """The service's lines for /etc/hosts."""
    return tuple(re.sub(rf"^{HOST_GATEWAY}\b", host.node().address, line) for line in container.hosts)


async def _rootfs(
    task: types.Task, container: types.ContainerSpec, host: TaskHost, progress: Callable[[str, str], None]
) -> tuple[Image, Path]:
    async def logins() -> Iterable[types.LoginSpec]:
        found = await host.objects.find(types.ServiceLogins, task.service_id, OBJECT_TIMEOUT)
        return found.logins if found is not None else ()

    message = f"preparing image {container.image}"
    progress(message, "")
    async with host.images.holding():
        image = await host.images.ensure(
            container.image, container.image_digest, logins, on_stall=lambda problem: progress(message, problem)
        )
        async with host.starts:
            return image, await host.images.mount(task.id, image)


async def _provide_mounts(
    task: types.Task, container: types.ContainerSpec, image: Image, places: settings.Places, host: TaskHost
) -> None:
    """Prepares the volumes, and refuses mounts whose source does not exist or does not answer."""
    advice = "create it there or constrain the placement"
    for mount in container.mounts:
        if mount.type in (types.MOUNT_TYPE_BIND, types.MOUNT_TYPE_UNSPECIFIED):
            await check_source(f"the bind mount {mount.source}", Path(mount.source), advice)
    for volume in settings.volumes_of(task.id, container, image.config):
        spec = types.VolumeSpec()
        spec.CopyFrom(volume.options.spec)
        if volume.declared:
            spec.CopyFrom((await host.objects.get(types.Volume, volume.declared, OBJECT_TIMEOUT)).spec)
        known = host.objects.volume_named(volume.name)  # it may have been declared after the service
        if known is not None:
            await take_up(host.volumes, known, task.node_id, host.clock)
        spec.name = volume.name
        if not binds(volume.options.spec):  # the mount may say that a declared volume is a cache
            host.volumes.expected.discard(volume.name)
        content = None if volume.options.no_copy else within(places.rootfs, volume.target)
        await host.volumes.provide(task.id, spec, content, writes=not volume.read_only)
        if terms := [each.version.term for each in task.supersedes if each.name == volume.name]:
            await asyncio.to_thread(host.volumes.history.supersede, volume.name, terms)
            host.volumes.changed()
        await check_source(f"the volume {volume.name}", places.volumes / volume.name, advice)


async def release_files(task_id: str, host: TaskHost) -> None:
    """Removes the files that `prepare` wrote, and releases the volumes. Raises SwarmError, OSError."""
    await remove_tree(host.directories.files / task_id)
    await remove_tree(host.directories.etc(task_id))
    await host.volumes.release(task_id)
