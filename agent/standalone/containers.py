"""The containers that people run by hand on this node.

`Engine` creates and finds them; `Life` is one of them. `start` goes on with what an earlier agent process left, also after
it was killed in the middle of a step: whatever has no record is removed, and a removal that began goes on.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.clock import timestamp
from swarm.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.names import is_volume_name
from swarm.specs.platforms import check_image_platform
from swarm.specs.volumes import check_volume_spec
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from agent.containers import settings
from agent.engine.mounted import mount_points
from agent.engine.parts import Parts
from agent.engine.processors import check_processors
from agent.host.layout import LOCAL_ID_LENGTH
from agent.images.interface import HOST_NETWORK, ImageConfig
from agent.network.bridge.networks import LocalNetworks
from agent.standalone import launch, links, names, restarts
from agent.standalone.controller import CREATED, Life
from agent.standalone.validation import check_size, check_startable

log = logging.getLogger(__name__)

BOOTED = "booted"  # a file in memory: it is missing after the host was restarted


class Engine:
    def __init__(self, parts: Parts) -> None:
        self.parts = parts
        self.lives: dict[str, Life] = {}
        self._taken: set[str] = set()  # names of containers that are being created
        # Of the containers from an earlier process that removed themselves. Their clients may not have connected again yet.
        self.last_exit_codes: dict[str, int] = {}
        self._beginning = asyncio.Lock()
        self._has_networks = False

    # ------------------------------------------------------------------------------------------------------- process

    async def start(self) -> None:
        """Takes up the containers of an earlier process. Until then they seem to be missing, and their names free."""
        parts = self.parts
        marker = parts.directories.engine_run / BOOTED
        booted = not marker.exists()
        records = await asyncio.to_thread(parts.records.load)
        unknown = await asyncio.to_thread(parts.records.unknown)
        if records or unknown:
            await self.networks()
        found = {state.id: state for state in await parts.runtime.containers()}
        for record in records:
            life = self.lives[record.id] = Life(record, parts, self._forget_earlier)
            life.resume(found.get(record.id), booted=booted)
        for container_id in unknown:
            await self._clear(container_id)
        marker.parent.mkdir(parents=True, exist_ok=True)
        marker.touch()

    async def networks(self) -> LocalNetworks:
        """The networks of this node. They begin with their first use, so other hosts need nothing for them."""
        async with self._beginning:
            if not self._has_networks:
                await self.parts.networks.start()
                self._has_networks = True
        return self.parts.networks

    @asynccontextmanager
    async def build_network(self, mode: str) -> AsyncIterator[Path]:
        """Yields what a container with this network mode would get, for `BuildInputs.network`. Raises SwarmError."""
        networks = await self.networks()
        if mode.startswith(launch.SHARED):
            yield await networks.shared(self.find(mode.removeprefix(launch.SHARED)).id) or HOST_NETWORK
            return
        id_, endpoint = self._new_id(), containers.LocalEndpointSpec(network=mode)
        self.parts.records.reserve(id_)  # if this process is killed, the next one clears an unfinished container
        try:
            attached = await networks.attach(id_, name=f"build-{id_[:12]}", hostname="", endpoints=[endpoint])
            yield attached.network.namespace or HOST_NETWORK
        finally:
            await asyncio.shield(self._clear(id_))

    def _new_id(self) -> str:
        return f"{self.parts.rng.getrandbits(4 * LOCAL_ID_LENGTH):0{LOCAL_ID_LENGTH}x}"

    async def _clear(self, container_id: str) -> None:
        """Removes what is left of a container that was never finished, or removed in part."""
        log.info("removing what is left of container %s", container_id)
        try:
            await launch.remove(LocalContainer(id=container_id), self.parts, volumes=False)
        except (SwarmError, OSError) as error:
            log.warning("some of container %s stays: %s", container_id, error)

    async def close(self) -> None:
        await asyncio.gather(*(life.close() for life in self.lives.values()))

    def _forget(self, life: Life) -> None:
        self.lives.pop(life.id, None)

    def _forget_earlier(self, life: Life) -> None:
        self._forget(life)
        if life.record.spec.auto_remove:
            self.last_exit_codes[life.id] = life.record.exit_code

    # ------------------------------------------------------------------------------------------------------- finding

    async def with_sizes(self, records: Sequence[LocalContainer]) -> list[LocalContainer]:
        """The records with what the containers wrote, and with the sizes of their images."""
        found = []
        for record in records:
            size = await self.parts.images.root_size(record.id)
            sized = LocalContainer()
            sized.CopyFrom(record)
            sized.rewritten_bytes, sized.root_bytes = size.written, size.whole
            found.append(sized)
        return found

    @property
    def records(self) -> dict[str, LocalContainer]:
        return {life.id: life.record for life in self.lives.values()}

    def find(self, reference: str) -> Life:
        """Raises NotFound, and InvalidArgument if several ids begin with `reference`."""
        return self.lives[names.find(reference, self.records)]

    async def rename(self, reference: str, name: str) -> LocalContainer:
        """Raises NotFound, InvalidArgument, AlreadyExists."""
        life = self.find(reference)
        name = name.removeprefix("/")
        names.check_name(name)
        if name == life.record.name:
            raise InvalidArgument("Renaming a container with the same name as its current name")
        names.check_free(name, self.records)
        before = life.record.name
        life.note(name=name)
        await self.parts.networks.rename(life.id, name)
        life.tell("rename", {"oldName": f"/{before}"})
        return life.record

    def unlink(self, reference: str) -> LocalContainer:
        """Removes the link CONTAINER/ALIAS, from the container's next start on. Raises NotFound, InvalidArgument."""
        name, _, alias = reference.removeprefix("/").partition("/")
        if not alias:
            raise InvalidArgument(f"{reference} is not a link; write CONTAINER/ALIAS")
        life = self.find(name)
        changed = links.without(life.record, alias)
        life.note(spec=changed.spec, environment=list(changed.environment))
        return life.record

    # ------------------------------------------------------------------------------------------------------- creating

    async def create(self, request: containers.CreateContainerRequest) -> containers.CreateContainerResponse:
        """Creates a container with its root file system and its volumes. Raises SwarmError, and leaves nothing then."""
        parts = self.parts
        if request.name:
            names.check_name(request.name)
        name = request.name or names.new_name(parts.rng, {one.name for one in self.records.values()} | self._taken)
        names.check_free(name, self.records)
        if name in self._taken:
            raise FailedPrecondition(f'Conflict. The container name "/{name}" is being created')
        self._taken.add(name)
        try:
            await self.networks()
            async with parts.images.holding():
                record = await self._described(name, request)
                try:
                    await self._make(record)
                except BaseException:
                    await asyncio.shield(self._clear(record.id))
                    raise
        finally:
            self._taken.discard(name)
        life = self.lives[record.id] = Life(record, parts, self._forget)
        life.tell("create")
        return containers.CreateContainerResponse(id=record.id)

    async def create_volume(self, spec: types.VolumeSpec) -> containers.LocalVolume:
        """Raises InvalidArgument, or NotFound for an unknown driver."""
        wanted = types.VolumeSpec()
        wanted.CopyFrom(spec)
        wanted.name = spec.name or f"{self.parts.rng.getrandbits(256):064x}"
        if not spec.name:
            wanted.labels[launch.ANONYMOUS] = ""
        if not is_volume_name(wanted.name):
            raise InvalidArgument(
                f"{wanted.name[:80]!r} is not a volume name: write two or more letters, digits, '_', '.' or '-', "
                "and begin with a letter or digit"
            )
        if wanted.driver not in ("", "local"):
            raise NotFound(f"the volume driver {wanted.driver[:80]!r} was not found; there is local")
        check_volume_spec(wanted)
        made = await self.parts.volumes.create(wanted)
        self.parts.feed.tell("volume", "create", wanted.name, {"driver": wanted.driver or "local"})
        return made

    async def _described(self, name: str, request: containers.CreateContainerRequest) -> LocalContainer:
        """The record of a new container. Raises NotFound if its image is not here."""
        parts, spec = self.parts, containers.LocalContainerSpec()
        spec.CopyFrom(request.spec)
        restarts.check_rule(spec.restart)
        check_processors(spec.host)
        if spec.auto_remove and spec.restart.name not in ("", restarts.NO):
            raise InvalidArgument("can't create 'AutoRemove' container with restart policy")
        box = spec.task.container
        image = await parts.images.inspect(box.image)
        check_image_platform(request.platform, box.image, image.system, image.architecture)
        record = LocalContainer(
            id=self._new_id(),
            name=name,
            created_at=timestamp(parts.clock.wall()),
            image_id=image.image.id,
            image=box.image,
            image_config=json.dumps(image.config).encode(),
            state=CREATED,
        )
        self._resolve_modes(spec)
        box.env[:] = [*links.variables(name, spec, lambda reference: self.find(reference).record), *box.env]
        config = launch.image_config(record)
        self._complete_mounts(spec, config)
        record.spec.CopyFrom(spec)
        places = settings.Places(Path("/"), Path("/"), Path("/"), Path("/"), None, Path("/"))
        made = await launch.container_settings(record, places)
        check_startable(spec, made)
        record.mounts.extend(mount_points(spec.task.container, parts.directories.volumes))
        record.command.extend(made.arguments)
        record.environment.extend(made.environment)
        record.directory, record.user, record.hostname = made.directory, made.user, made.hostname
        check_size(record)
        record.log_path = str(parts.directories.log(record.id))
        etc = parts.directories.etc(record.id)
        record.hosts_path, record.hostname_path, record.resolv_conf_path = (
            str(etc / name) for name in ("hosts", "hostname", "resolv.conf")
        )
        return record

    def _resolve_modes(self, spec: containers.LocalContainerSpec) -> None:
        """Replaces the names of containers whose namespaces are shared by their ids."""
        for owner, field in ((spec, "network_mode"), (spec.host, "pid_mode"), (spec.host, "ipc_mode")):
            mode = getattr(owner, field)
            if mode.startswith(launch.SHARED):
                setattr(owner, field, f"{launch.SHARED}{self.find(mode.removeprefix(launch.SHARED)).id}")

    def _complete_mounts(self, spec: containers.LocalContainerSpec, image: ImageConfig) -> None:
        """Names the anonymous volumes, and adds those of the image and of other containers."""
        box = spec.task.container
        covered = {mount.target.rstrip("/") for mount in box.mounts}
        for reference in spec.host.volumes_from:
            other, _, mode = reference.partition(":")
            for mount in self.find(other).record.spec.task.container.mounts:
                if mount.type != types.MOUNT_TYPE_TMPFS and mount.target.rstrip("/") not in covered:
                    added = box.mounts.add()
                    added.CopyFrom(mount)
                    added.read_only = mount.read_only or mode == "ro"
                    covered.add(mount.target.rstrip("/"))
        for target in image.volumes:
            if target.rstrip("/") not in covered:
                box.mounts.add(type=types.MOUNT_TYPE_VOLUME, target=target)
        for mount in box.mounts:
            if mount.type == types.MOUNT_TYPE_VOLUME and not mount.source:
                mount.source = f"{self.parts.rng.getrandbits(256):064x}"
                mount.volume.spec.labels[launch.ANONYMOUS] = ""

    async def _make(self, record: LocalContainer) -> None:
        parts = self.parts
        parts.records.reserve(record.id)  # first, so that another process finds what this one leaves if it is killed
        rootfs = await launch.mount(record, parts)
        record.rootfs = str(rootfs)
        await launch.provide_mounts(record.id, record.spec.task.container, rootfs, parts)
        await asyncio.to_thread(parts.records.write, record, safely=True)
