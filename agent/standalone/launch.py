"""Starts the command of a container that somebody runs by hand, and removes what the container left."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from pathlib import Path

from swarm.errors import FailedPrecondition, InvalidArgument, NotFound, first_error
from swarm.specs.ports import exposed_ports
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import settings
from agent.containers.host_files import check_source, reserve_etc, within, write_etc
from agent.containers.settings import Places
from agent.engine.parts import Parts
from agent.exec.files import FileView
from agent.host.layout import Directories
from agent.images.interface import Image, ImageConfig
from agent.images.storage.layers import parse_configuration
from agent.network.bridge.networks import LocalAttachment, wanted_endpoints
from agent.network.interface import ContainerNetwork
from agent.runtime.devices import find_devices
from agent.runtime.interface import ContainerSettings
from agent.volumes.subpaths import pinned_subpaths

ANONYMOUS = "com.docker.volume.anonymous"  # the label of volumes that nobody named
SHARED = "container:"  # the beginning of a mode that names another container


def image_config(record: LocalContainer) -> ImageConfig:
    return parse_configuration({"config": json.loads(record.image_config or b"{}")})


def stop_signal(record: LocalContainer) -> int:
    return settings.stop_signal(record.spec.task.container, image_config(record))


async def launch(record: LocalContainer, parts: Parts, welcome: Callable[[], Awaitable[None]]) -> LocalContainer:
    """Runs the container's command. Returns its record with what is true of this run.

    The container is created in an empty network namespace while its network is still being set up, as for tasks.
    `welcome` is called before the first process begins. Cleans up after a failure. Raises SwarmError.
    """
    if await parts.runtime.state(record.id) is not None:
        await parts.runtime.delete(record.id)  # the last run
    try:
        shared = _owner_of_network(record)
        mode = record.spec.network_mode
        if shared:
            namespace = await parts.networks.shared(shared)
        else:
            namespace = None if mode == "host" else await parts.networks.reserve(record.id)
        places = _places(record, parts.directories, namespace, shared)
        try:
            async with asyncio.TaskGroup() as group:
                connecting = group.create_task(_connect(record, parts))
                creating = group.create_task(_create(record, parts, places))
        except BaseExceptionGroup as errors:
            raise first_error(errors) from errors
        found, made = connecting.result(), creating.result()
        if not shared:
            await asyncio.to_thread(write_etc, places.etc, made.hostname, found.network)
        await welcome()
        state = await parts.runtime.start(record.id)
    except BaseException:
        await asyncio.shield(undo(record.id, parts))
        raise
    launched = LocalContainer()
    launched.CopyFrom(record)
    launched.pid = state.pid
    for name, values in (("endpoints", found.endpoints), ("ports", found.ports)):
        launched.ClearField(name)  # type: ignore[arg-type]
        getattr(launched, name).extend(values)
    return launched


async def undo(container_id: str, parts: Parts) -> None:
    await parts.runtime.delete(container_id)
    parts.volumes.stop_writing(container_id)
    await parts.networks.detach(container_id)


def _owner_of_network(record: LocalContainer) -> str:
    """The id of the container whose network this one uses."""
    mode = record.spec.network_mode
    return mode.removeprefix(SHARED) if mode.startswith(SHARED) else ""


def _places(record: LocalContainer, directories: Directories, namespace: Path | None, shared: str) -> Places:
    return Places(
        directories.volumes,
        directories.etc(shared or record.id),
        directories.log(record.id),
        Path(record.rootfs),
        namespace,
        directories.files / record.id,
    )


# ----------------------------------------------------------------------------------------------------------- container


async def _create(record: LocalContainer, parts: Parts, places: Places) -> ContainerSettings:
    wanted = await _provide_files(record, parts, places)
    with pinned_subpaths(wanted.mounts, places.volumes, parts.volumes.subpaths(record.id)) as mounts:
        await parts.runtime.create(replace(wanted, mounts=mounts))
    return wanted


async def _provide_files(record: LocalContainer, parts: Parts, places: Places) -> ContainerSettings:
    rootfs = await mount(record, parts)
    wanted = await container_settings(record, replace(places, rootfs=rootfs))
    await provide_mounts(record.id, record.spec.task.container, rootfs, parts, starts=True)
    await asyncio.to_thread(reserve_etc, places.etc)
    return wanted


async def file_view(record: LocalContainer, parts: Parts) -> FileView:
    """Where the container's files are, whether it runs or not. Provides what its first start would provide."""
    places = _places(record, parts.directories, None, _owner_of_network(record))
    wanted = await _provide_files(record, parts, places)
    return FileView(wanted.rootfs, wanted.mounts, places.volumes, wanted.read_only)


async def mount(record: LocalContainer, parts: Parts) -> Path:
    """Mounts the container's root file system. What it wrote earlier is there."""
    image = Image(record.image_id, "", record.image, image_config(record))
    return await parts.images.mount(record.id, image, brief=record.spec.auto_remove)


async def container_settings(record: LocalContainer, places: Places) -> ContainerSettings:
    """Raises InvalidArgument if the spec and the image are not valid together."""
    spec = record.spec
    devices = await asyncio.to_thread(find_devices, spec.task.container.devices)
    made = settings.container_settings(record.id, spec.task, image_config(record), places, devices)
    return replace(made, stdin=spec.stdin, stdin_once=spec.stdin_once, access=spec.host)


async def provide_mounts(
    container_id: str, box: types.ContainerSpec, rootfs: Path, parts: Parts, *, starts: bool = False
) -> None:
    """Prepares the volumes, and makes or refuses bind mounts whose source does not exist."""
    for mount in box.mounts:
        if mount.type == types.MOUNT_TYPE_BIND:
            source = Path(mount.source)
            if mount.create_source:
                try:
                    await asyncio.to_thread(source.mkdir, parents=True, exist_ok=True)
                except FileExistsError:
                    pass  # a file
                except OSError as error:
                    raise InvalidArgument(f"{source} cannot be made on this host: {error.strerror}") from error
            await check_source(f"the bind mount {source}", source)
        elif mount.type == types.MOUNT_TYPE_VOLUME:
            spec = types.VolumeSpec()
            spec.CopyFrom(mount.volume.spec)
            spec.name = mount.source
            content = None if mount.volume.no_copy else within(rootfs, mount.target)
            await parts.volumes.provide(container_id, spec, content, writes=starts and not mount.read_only)


# ------------------------------------------------------------------------------------------------------------- network


async def _connect(record: LocalContainer, parts: Parts) -> LocalAttachment:
    spec = record.spec
    box = spec.task.container
    if _owner_of_network(record):
        return LocalAttachment(ContainerNetwork(None, "", "", ()), ())
    return await parts.networks.attach(
        record.id,
        name=record.name,
        hostname=settings.hostname_of(record.id, box),
        endpoints=wanted_endpoints(spec),
        ports=list(published(record)),
        extra_hosts=tuple(box.hosts),
        dns=box.dns if box.HasField("dns") else None,
        sysctls=dict(box.sysctls),
        before=record.endpoints,
    )


def published(record: LocalContainer) -> Iterator[containers.LocalPort]:
    """The ports that the container opens on its host."""
    spec = record.spec
    yield from spec.ports
    if spec.publish_all:
        given = {(port.container_port, port.protocol or "tcp") for port in spec.ports}
        exposed = json.loads(record.image_config or b"{}").get("ExposedPorts") or {}
        for number, protocol in sorted(exposed_ports((*exposed, *spec.exposed)) - given):
            yield containers.LocalPort(protocol=protocol, container_port=number)


# ----------------------------------------------------------------------------------------------------------------- end


async def remove(record: LocalContainer, parts: Parts, *, volumes: bool) -> None:
    """Removes all that belongs to the container. Can be repeated after a failure."""
    await parts.runtime.delete(record.id)
    await parts.networks.detach(record.id)
    await parts.images.discard(record.id)
    await parts.volumes.release(record.id)
    if volumes:
        for mount in record.spec.task.container.mounts:
            if ANONYMOUS in mount.volume.spec.labels:
                try:
                    await parts.volumes.remove(mount.source)
                except (NotFound, FailedPrecondition):
                    continue  # another container uses it
    await asyncio.to_thread(parts.records.remove, record.id)
