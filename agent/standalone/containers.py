"""Creates and finds the standalone containers of this node.

`start` adopts what an earlier agent process left, also if it was killed in the middle of a step: whatever has no record
is removed, and a removal that has begun continues.
"""

import asyncio
import json
import logging
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import deepcopy
from pathlib import Path

from swarm.audit.calls import note_name
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.basics.names import is_volume_name
from swarm.concurrency.cancellation import run_shielded
from swarm.host.paths import exists
from swarm.specs.containers.restart_rules import check_restart_rule
from swarm.specs.images.platforms import check_image_platform
from swarm.specs.storage.volumes import check_volume_spec, plugin_of
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import settings
from agent.containers.container import Container
from agent.containers.engine import Engine
from agent.containers.events import CREATED
from agent.host.layout import ContainerOwner
from agent.images.interface import HOST_NETWORK, ImageConfig
from agent.network.bridge.networks import StandaloneNetworks
from agent.runtime.spec.cpus import check_cpus
from agent.standalone import links, names
from agent.standalone.controller import ANONYMOUS, StandaloneController
from agent.standalone.launch import SHARED, StandaloneLaunch
from agent.standalone.records import Records
from agent.standalone.validation import check_size, check_startable, network_warnings

log = logging.getLogger(__name__)

BOOTED = "booted"  # a file in memory, so it is missing after the host has restarted


class StandaloneContainers:
    def __init__(self, engine: Engine, networks: StandaloneNetworks, records: Records, rng: random.Random) -> None:
        self._engine, self._backends = engine, engine.backends
        self._networks, self._records, self._rng = networks, records, rng
        self._creating: set[str] = set()  # names
        # Adopted containers that remove themselves. Their clients may reconnect after that, and need the exit code.
        self.adopted_auto_remove: dict[str, Container] = {}
        self._starting_networks = asyncio.Lock()
        self._has_networks = False

    # ------------------------------------------------------------------------------------------------------- process

    async def start(self) -> None:
        """Adopts the containers of an earlier process. Until then they seem to be missing, and their names free."""
        marker = self._backends.directories.run_of(ContainerOwner.STANDALONE) / BOOTED
        booted = not exists(marker)
        records = await asyncio.to_thread(self._records.load)
        unknown = await asyncio.to_thread(self._records.unknown)
        if records or unknown:
            await self.networks()
        found = await self._engine.found(ContainerOwner.STANDALONE)
        for record in records:
            if self._engine.get(record.id) is None:  # else this is a retry
                controller = self._add(record)
                controller.adopt(record, found.get(record.id), booted=booted)
                if record.spec.auto_remove:
                    self.adopted_auto_remove[record.id] = controller.container
        for container_id in sorted(set(unknown) - {record.id for record in records}):
            await self._remove_leftover(container_id)
        marker.parent.mkdir(parents=True, exist_ok=True)
        marker.touch()

    def _add(self, record: LocalContainer) -> StandaloneController:
        return StandaloneController(record, self._engine, self._networks, self._records)

    async def networks(self) -> StandaloneNetworks:
        """The networks of this node. They are set up at their first use, so other hosts need nothing for them."""
        async with self._starting_networks:
            if not self._has_networks:
                await self._networks.start()
                self._has_networks = True
        return self._networks

    @asynccontextmanager
    async def build_network(self, mode: str) -> AsyncIterator[Path]:
        """Yields what a container with this network mode would get, for the steps of a build. Raises SwarmError."""
        networks = await self.networks()
        if mode.startswith(SHARED):
            yield await networks.shared(self.find(mode.removeprefix(SHARED)).id) or HOST_NETWORK
            return
        id_, endpoint = self._new_id(), containers.LocalEndpointSpec(network=mode)
        self._records.reserve(id_)  # if this process is killed, the next one finds a leftover
        try:
            attached = await networks.attach(id_, name=f"build-{id_[:12]}", hostname="", endpoints=[endpoint])
            yield attached.network.namespace or HOST_NETWORK
        finally:
            await asyncio.shield(self._remove_leftover(id_))

    def _new_id(self) -> str:
        return f"{self._rng.getrandbits(256):064x}"

    async def _remove_leftover(self, container_id: str) -> None:
        """Removes what is left of a container that was created or removed only in part."""
        log.info("removing what is left of container %s", container_id)
        try:
            await self._engine.remove_leftover(container_id, ContainerOwner.STANDALONE)
        except (SwarmError, OSError) as error:
            log.warning("some of container %s stays: %s", container_id, error)

    async def stop_with_host(self) -> None:
        """Stops all containers because the host shuts down. If one fails, the others still stop."""

        async def stop(controller: StandaloneController) -> None:
            try:
                await controller.stop_with_host()
            except SwarmError as error:
                log.warning("%s cannot be stopped: %s", controller.container, error)

        self._engine.is_shutting_down = True
        await asyncio.gather(*map(stop, self.controllers()))

    async def close(self) -> None:
        await asyncio.gather(*(controller.close() for controller in self.controllers()))

    # ------------------------------------------------------------------------------------------------------- finding

    def controllers(self) -> list[StandaloneController]:
        return [self._controller(container) for container in self._engine.all(ContainerOwner.STANDALONE)]

    def find(self, reference: str) -> StandaloneController:
        """See `Engine.find`. Raises FailedPrecondition for a task's container."""
        return self._controller(self._engine.find(reference))

    def _controller(self, container: Container) -> StandaloneController:
        controller = self._engine.controller(container)
        if not isinstance(controller, StandaloneController):
            raise container.belongs_to_service()
        return controller

    def _names(self) -> dict[str, str]:
        """The ids by name."""
        return {container.view.name: container.id for container in self._engine.all(ContainerOwner.STANDALONE)}

    async def rename(self, reference: str, name: str) -> LocalContainer:
        """Gives a container another name. Raises NotFound, InvalidArgument, AlreadyExists."""
        controller = self.find(reference)
        before, name = controller.record.name, name.removeprefix("/")
        names.check_name(name)
        if name == before:
            raise InvalidArgument("Renaming a container with the same name as its current name")
        names.check_free(name, self._names())
        controller.save(name=name)
        await self._networks.rename(controller.id, name)
        controller.container.emit("rename", {"oldName": f"/{before}"})
        await controller.sync()
        return controller.record

    async def unlink(self, reference: str) -> LocalContainer:
        """Removes the link CONTAINER/ALIAS, from the container's next start on. Raises NotFound, InvalidArgument."""
        name, _, alias = reference.removeprefix("/").partition("/")
        if not alias:
            raise InvalidArgument(f"{reference} is not a link; write CONTAINER/ALIAS")
        controller = self.find(name)
        changed = links.without(controller.record, alias)
        controller.save(spec=changed.spec, environment=list(changed.environment))
        await controller.sync()
        return controller.record

    # ------------------------------------------------------------------------------------------------------- creating

    async def create(self, request: containers.CreateContainerRequest) -> containers.CreateContainerResponse:
        """Creates a container with its root filesystem and its volumes. Raises SwarmError, and leaves nothing then."""
        if request.name:
            names.check_name(request.name)
        name = request.name or names.new_name(self._rng, self._names().keys() | self._creating)
        note_name(request.name, name)
        names.check_free(name, self._names())
        if name in self._creating:
            raise FailedPrecondition(f'Conflict. The container name "/{name}" is being created')
        self._creating.add(name)
        try:
            await self.networks()
            async with self._backends.images.holding():
                record, notices = await self._new_record(name, request)
                self._records.reserve(record.id)  # first, so that the next process finds what a killed one leaves
                try:
                    launch = self._launch(record)
                    record.rootfs = str((await launch.provide_files()).rootfs)
                    self._records.write(record)
                    await run_shielded(asyncio.to_thread(self._records.sync, record))
                except BaseException:
                    await asyncio.shield(self._remove_leftover(record.id))
                    raise
        finally:
            self._creating.discard(name)
        self._add(record).container.publish(record)
        warnings = (*notices, *launch.notices, *network_warnings(record.spec, self._networks))
        return containers.CreateContainerResponse(id=record.id, warnings=warnings)

    def _launch(self, record: LocalContainer) -> StandaloneLaunch:
        return StandaloneLaunch(record, self._backends, self._networks)

    async def create_volume(self, spec: types.VolumeSpec) -> containers.LocalVolume:
        """Creates a volume, which is anonymous if it has no name.

        Raises InvalidArgument, or NotFound for an unknown driver."""
        wanted = deepcopy(spec)
        wanted.name = spec.name or self._new_id()
        if not spec.name:
            wanted.labels[ANONYMOUS] = ""
        if not is_volume_name(wanted.name):
            raise InvalidArgument(
                f"{wanted.name[:80]!r} is not a volume name: write two or more letters, digits, '_', '.' or '-', "
                "and begin with a letter or digit"
            )
        if (plugin := plugin_of(wanted)) and not self._backends.volumes.plugins.drivers.has_plugin(plugin):
            raise NotFound(
                f"the volume driver {wanted.driver[:80]!r} was not found; `docker info` lists those of this node"
            )
        check_volume_spec(wanted)
        return await self._backends.volumes.create(wanted)

    async def _new_record(
        self, name: str, request: containers.CreateContainerRequest
    ) -> tuple[LocalContainer, tuple[str, ...]]:
        """Makes the record of a new container, and warnings, for example about what this host cannot give it.

        Raises NotFound if the image is not here, PermissionDenied if it violates a trust rule, and InvalidArgument."""
        check_restart_rule(request.spec)
        check_cpus(request.spec.host)
        reference = request.spec.task.container.image
        image = await self._backends.images.inspect(reference)
        check_image_platform(request.platform, reference, image.system, image.architecture)
        untrusted = await self._backends.images.verifier.admit(
            reference, image.image.id, image.image.names, image.digests
        )
        record = LocalContainer(
            id=self._new_id(),
            name=name,
            spec=request.spec,
            created_at=timestamp(self._backends.clock.wall()),
            image_id=image.image.id,
            image=reference,
            image_config=json.dumps(image.config).encode(),
            state=CREATED,
        )
        spec, container = record.spec, record.spec.task.container
        self._resolve_modes(spec)
        container.env[:] = [*links.variables(name, spec, lambda other: self.find(other).record), *container.env]
        self._complete_mounts(spec, settings.image_config(record))
        launch = self._launch(record)
        made = await launch.settings_for(launch.image)
        notices = (*untrusted, *check_startable(spec, made, self._backends.runtime))
        record.mounts.extend(settings.mount_points(container, launch.paths.volumes))
        record.command.extend(made.arguments)
        record.environment.extend(made.environment)
        record.directory, record.user, record.hostname = made.directory, made.user, made.hostname
        check_size(record)
        record.log_path = str(launch.paths.log)
        etc = self._backends.directories.etc(record.id, ContainerOwner.STANDALONE)
        record.hostname_path, record.hosts_path, record.resolv_conf_path = (
            str(etc / file) for file in settings.ETC_FILES
        )
        return record, notices

    def _resolve_modes(self, spec: containers.LocalContainerSpec) -> None:
        """Replaces the names of containers whose namespaces are shared by their ids."""
        for message, field in ((spec, "network_mode"), (spec.host, "pid_mode"), (spec.host, "ipc_mode")):
            mode = getattr(message, field)
            if mode.startswith(SHARED):
                setattr(message, field, f"{SHARED}{self.find(mode.removeprefix(SHARED)).id}")

    def _complete_mounts(self, spec: containers.LocalContainerSpec, image: ImageConfig) -> None:
        """Names the anonymous volumes, and adds those of the image and of other containers."""
        mounts = spec.task.container.mounts
        covered = {mount.target.rstrip("/") for mount in mounts}
        for reference in spec.host.volumes_from:
            other, _, mode = reference.partition(":")
            if mode and not set(mode.split(",")) <= {"ro", "rw", "z", "Z"}:
                raise InvalidArgument(f"the volumes from {other[:80]} have no mode {mode[:80]!r}; write ro or rw")
            for mount in self.find(other).record.spec.task.container.mounts:
                if mount.type != types.MOUNT_TYPE_TMPFS and mount.target.rstrip("/") not in covered:
                    added = mounts.add()
                    added.CopyFrom(mount)
                    added.read_only = mount.read_only or "ro" in mode.split(",")
                    covered.add(mount.target.rstrip("/"))
        for target in image.volumes:
            if target.rstrip("/") not in covered:
                mounts.add(type=types.MOUNT_TYPE_VOLUME, target=target).volume.spec.driver = spec.volume_driver
        for mount in mounts:
            if mount.type == types.MOUNT_TYPE_VOLUME and not mount.source:
                mount.source = self._new_id()
                mount.volume.spec.labels[ANONYMOUS] = ""
