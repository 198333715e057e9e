"""The start sequence: the ordered steps that create a container, up to a first process that waits for the start.

`STEPS` is the whole sequence. Tasks and standalone containers differ only in where their image, network, volume specs
and secrets come from; each owner answers that in a subclass of `Launch`.

The network is connected in the background, and the container is created in a namespace that is still empty. This saves
time, because creating the container is the slowest step. After a failure the pieces stay until `Container.clean_up`
removes them, just as after a crash.
"""

import asyncio
import shutil
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

from swarm.basics.errors import FailedPrecondition, SwarmError, first_error
from swarm.specs.storage.writers import holds_data
from swarm.specs.syntax.fields import PRIVATE
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import DeviceRequest

from agent.containers import host_files, settings
from agent.containers.backends import Backends
from agent.containers.host_copies import copy_host_path
from agent.containers.host_paths import ExpectedPaths, Loss
from agent.containers.settings import VolumeMount
from agent.exec.files import FileView
from agent.host.disk import remove_tree
from agent.host.layout import ContainerOwner
from agent.images.interface import Image
from agent.network.interface import ContainerNetwork
from agent.runtime import cdi, device_requests
from agent.runtime.devices import find_devices
from agent.runtime.interface import BindMount, ContainerSettings
from agent.runtime.spec.users import identity
from agent.volumes.subpaths import create_subpath, pinned_subpaths


class Launch(ABC):
    """One attempt to create a container. The steps store their results here."""

    owner: ClassVar[ContainerOwner]
    missing_source: ClassVar[str] = "create it there"  # advice for a mount whose source does not exist
    missing_device: ClassVar[str] = "check its path"  # the same for a device

    image: Image
    settings: ContainerSettings
    background: asyncio.TaskGroup
    connecting: asyncio.Task[ContainerNetwork | None]

    def __init__(self, container_id: str, spec: types.TaskSpec, backends: Backends) -> None:
        self.id, self.spec, self.backends = container_id, spec, backends
        directories = backends.directories
        self.paths = settings.HostPaths(
            volumes=directories.volumes,
            etc=directories.etc(container_id, self.owner),
            log=directories.log(container_id, self.owner),
            files=directories.files / container_id,
            lab_socket=backends.lab_socket,
        )
        self.slot: AbstractAsyncContextManager[Any] = nullcontext()  # limits how many CPU-heavy steps run at once
        self.is_brief = False  # see `ImageStore.mount`
        self.is_new = True  # false if the container was created earlier
        self.will_start = False
        self.notices: tuple[str, ...] = ()  # what the host cannot give the container

    async def run(self) -> None:
        """Runs all steps that create the container. Raises SwarmError with a message for the user."""
        self.will_start = True
        try:
            async with asyncio.TaskGroup() as self.background:
                for step in STEPS:
                    await step(self)
        except BaseExceptionGroup as errors:
            raise first_error(errors) from errors

    async def provide_files(self) -> FileView:
        """Runs only the steps that provide the container's files, and returns where they are. Raises SwarmError."""
        for step in FILE_STEPS:
            await step(self)
        return FileView(self.paths.rootfs, self.settings.mounts, self.paths.volumes, self.settings.read_only)

    async def settings_for(self, image: Image) -> ContainerSettings:
        """The container's settings with this image.

        Changes nothing on the host. Raises InvalidArgument if the spec and the image are not valid together."""
        wanted = self.spec.container.devices
        devices = await asyncio.to_thread(find_devices, wanted, self.missing_device) if wanted else ()
        return self.completed(settings.container_settings(self.id, self.spec, image.config, self.paths, devices))

    # ------------------------------------------------------------------------------------------ what the owner provides

    @abstractmethod
    def hold_image(self) -> AbstractAsyncContextManager[Image]:
        """Provides the container's image, which is not pruned during the block."""

    @abstractmethod
    async def namespace(self) -> Path | None:
        """The network namespace, which may still be empty. None for the host's."""

    @abstractmethod
    async def connect(self) -> ContainerNetwork | None:
        """Connects the namespace to its networks. None if the container uses the /etc files of another one."""

    @abstractmethod
    def completed(self, common: ContainerSettings) -> ContainerSettings:
        """Adds the settings that only this owner's containers have."""

    def device_requests(self) -> list[DeviceRequest]:
        """The container's requests for GPUs and other CDI devices."""
        return []

    async def choose_volumes(self) -> None:  # noqa: B027 – only tasks inherit any
        """Sets `paths.lasting`."""

    async def provide_volume(self, volume: VolumeMount, spec: types.VolumeSpec, content: Path | None) -> None:
        """Provides a volume for the container. `content` fills the volume if it is new."""
        if path := self.backends.volumes.bound_path(spec):
            await self.provide_host_path(f"the device {path} of the volume {spec.name}", Path(path), volume.target)
        writes = self.will_start and not volume.read_only
        await self.backends.volumes.provide(
            self.id, spec, content, writes=writes, mode=volume.options.mode, is_new=self.is_new
        )

    async def provide_host_path(self, subject: str, path: Path, target: str, *, create: bool = False) -> None:
        """Checks a host path that the container mounts. Marks it as used if it holds data, and the container starts by itself.

        Raises SwarmError if the path is missing, or has lost the data that containers had there."""
        expected, timeout = ExpectedPaths.of(self.backends.directories), self.backends.mount_timeout
        mount = types.Mount(type=types.MOUNT_TYPE_BIND, source=str(path), target=target)
        is_data = holds_data(mount, is_database=self.runs_database())
        while is_data and (loss := await host_files.examined(subject, partial(expected.loss, path), timeout)):
            if not loss.disk and self.recreates_removed_paths():
                self.notices += (f"{loss.problem('this node')}, so it starts empty",)
                break
            await self.wait_for_path(loss)
        await host_files.check_source(subject, path, self.missing_source, timeout, create=create)
        if is_data and self.starts_by_itself():
            await host_files.examined(subject, partial(expected.add, path), timeout)

    def runs_database(self) -> bool:
        return False

    def starts_by_itself(self) -> bool:
        """Whether the container or a successor may start later without a user. Only then does it mark its host paths."""
        return False

    def recreates_removed_paths(self) -> bool:
        """Whether a directory that is gone counts as removed on purpose, as long as its disk is mounted."""
        return False

    async def wait_for_path(self, loss: Loss) -> None:
        """Waits until a lost path is worth another check. By default it does not wait, and raises FailedPrecondition."""
        raise FailedPrecondition(f"{loss.problem('this node')}; {loss.advice}")

    async def write_secrets(self) -> None:  # noqa: B027 – only tasks have any
        """Writes secrets and configs to `paths.files`."""


# ----------------------------------------------------------------------------------------------------------- the steps


async def delete_previous_run(launch: Launch) -> None:
    """Deletes the container from the runtime, if an earlier agent process has left it there."""
    if await launch.backends.runtime.state(launch.id) is not None:
        await launch.backends.runtime.delete(launch.id)


async def begin_network(launch: Launch) -> None:
    namespace = await launch.namespace()
    launch.paths = replace(launch.paths, network_namespace=namespace)
    launch.connecting = launch.background.create_task(launch.connect())


async def mount_rootfs(launch: Launch) -> None:
    async with launch.hold_image() as launch.image, launch.slot:
        rootfs = await launch.backends.images.mount(launch.id, launch.image, owner=launch.owner, brief=launch.is_brief)
    launch.paths = replace(launch.paths, rootfs=rootfs)


async def choose_volumes(launch: Launch) -> None:
    await launch.choose_volumes()


async def resolve_settings(launch: Launch) -> None:
    launch.settings = await launch.settings_for(launch.image)


async def check_user(launch: Launch) -> None:
    container = launch.spec.container
    if container.non_root and (await asyncio.to_thread(identity, launch.paths.rootfs, launch.settings.user)).uid == 0:
        raise FailedPrecondition(
            f"{container.image} would run as root, which runAsNonRoot or --non-root forbids; name another user"
        )


def _source_of(launch: Launch, bind: types.Mount) -> Path:
    in_lab = launch.paths.lab_socket
    return in_lab.source_for(Path(bind.source)) if in_lab else Path(bind.source)


async def provide_mounts(launch: Launch) -> None:
    """Refuses mounts whose source is missing or does not respond. This may take minutes, so it holds no slot."""
    container, advice, timeout = launch.spec.container, launch.missing_source, launch.backends.mount_timeout
    for mount in container.mounts:
        if mount.type in (types.MOUNT_TYPE_BIND, types.MOUNT_TYPE_UNSPECIFIED):
            subject = f"the bind mount {mount.source}"
            await launch.provide_host_path(subject, _source_of(launch, mount), mount.target, create=mount.create_source)
    for own in settings.volumes_of(launch.id, container, launch.image.config):
        volume = replace(own, name=launch.paths.lasting.get(own.name, own.name))
        spec = types.VolumeSpec()
        spec.CopyFrom(volume.options.spec)
        spec.name = volume.name
        content = None if volume.options.no_copy else host_files.within(launch.paths.rootfs, volume.target)
        await launch.provide_volume(volume, spec, content)
        source = launch.paths.volumes / volume.name
        await host_files.check_source(f"the volume {volume.name}", source, advice, timeout)
        if volume.options.create_subpath:
            await asyncio.to_thread(create_subpath, source, volume.options.subpath)
        if launch.is_new and content is not None:
            subpath = volume.options.subpath
            try:
                await launch.backends.volumes.fill_if_empty(launch.id, spec, subpath, content)
            except (SwarmError, OSError) as error:  # the container may not need these files
                place = f"{subpath} in the volume {volume.name}" if subpath else f"the volume {volume.name}"
                launch.notices += (f"{place} did not get the image's files: {error}",)


async def copy_host_paths(launch: Launch) -> None:
    if (copies := launch.paths.host_copies) is None:
        return
    await remove_tree(copies)  # those of an earlier step or attempt
    for position, mount in enumerate(launch.spec.container.mounts):
        if mount.type in (types.MOUNT_TYPE_BIND, types.MOUNT_TYPE_UNSPECIFIED):
            try:
                notice = await asyncio.to_thread(copy_host_path, _source_of(launch, mount), copies / str(position))
            except OSError as error:
                raise FailedPrecondition(f"{mount.source} cannot be copied on this node: {error.strerror}") from error
            launch.notices += (notice,) if notice else ()


async def check_propagation(launch: Launch) -> None:
    """Reports the bind mounts whose propagation would have no effect on this host."""
    for mount in launch.settings.mounts:
        if not isinstance(mount, BindMount) or mount.propagation in PRIVATE:
            continue
        examine = partial(host_files.propagation_problem, mount.source, mount.propagation)
        if problem := await host_files.examined(
            f"the bind mount {mount.source}", examine, launch.backends.mount_timeout
        ):
            launch.notices += (problem,)


async def provide_etc_and_secrets(launch: Launch) -> None:
    await launch.write_secrets()
    await asyncio.to_thread(host_files.reserve_etc, launch.paths.etc)


async def provide_devices(launch: Launch) -> None:
    if requests := launch.device_requests():
        launch.settings = await asyncio.to_thread(_with_devices, launch.settings, requests, launch.backends.cdi)


def _with_devices(wanted: ContainerSettings, requests: list[DeviceRequest], files: cdi.CdiFiles) -> ContainerSettings:
    hook = shutil.which(device_requests.NVIDIA_HOOK)
    try:
        choice = device_requests.choose(requests, files.offers(), Path(hook) if hook else None)
        edits = (*files.edits(choice.names), *choice.hook_edits)
    except FailedPrecondition as error:  # a bad file may be the one with the device
        raise FailedPrecondition("; ".join((str(error), *files.skipped()))) from None
    cdi.check_mounts(edits)
    who = identity(wanted.rootfs, wanted.user)
    return replace(wanted, devices=(*wanted.devices, *cdi.device_nodes(edits, who.uid, who.gid)), cdi_edits=edits)


async def create_process(launch: Launch) -> None:
    wanted, backends = launch.settings, launch.backends
    async with launch.slot:
        with pinned_subpaths(wanted.mounts, launch.paths.volumes, backends.volumes.subpaths(launch.id)) as mounts:
            launch.notices += await backends.runtime.create(replace(wanted, mounts=mounts))
    if loss := backends.volumes.plugins.describe_lost_mount(launch.id):  # it may have got the empty mount point
        raise FailedPrecondition(loss)


async def finish_network(launch: Launch) -> None:
    if (network := await launch.connecting) is not None:
        await asyncio.to_thread(host_files.write_etc, launch.paths.etc, launch.settings.hostname, network)


type Step = Callable[[Launch], Awaitable[None]]
FILE_STEPS: tuple[Step, ...] = (
    mount_rootfs,
    choose_volumes,
    resolve_settings,
    check_user,
    provide_mounts,
    copy_host_paths,
    check_propagation,
    provide_etc_and_secrets,
)
STEPS: tuple[Step, ...] = (
    delete_previous_run,
    begin_network,
    *FILE_STEPS,
    provide_devices,
    create_process,
    finish_network,
)
