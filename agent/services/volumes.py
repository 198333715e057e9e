"""The gRPC service `NodeVolumes`: lists, removes, backs up and restores this node's volumes."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from swarm.basics.clock import Clock
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError, kind_named
from swarm.basics.names import is_superseded_volume, is_volume_name
from swarm.host import durable
from swarm.host.paths import exists, is_dir
from swarm.host.restic import Restic
from swarm.rpc.streams import first_of
from swarm.rules import volume_versions
from swarm.v1 import control_pb2 as control
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import node_pb2 as node
from swarm.v1.node_pb2_grpc import NodeVolumesServicer
from swarm.v1.types_pb2 import BackupSet

from agent.host.disk import disk_error, within_room
from agent.host.trash import TRASH
from agent.volumes import archive
from agent.volumes.inventory import is_empty, is_named_volume
from agent.volumes.replication.backups import VolumeBackups
from agent.volumes.replication.earlier_copies import open_copy_at_or_before
from agent.volumes.replication.freezing import Freezer, Frozen
from agent.volumes.replication.generations import put_chosen_files_into_use, unused_name_for_replaced_files
from agent.volumes.replication.snapshots import CONTENT, snapshot
from agent.volumes.replication.together import capture_with_other_nodes
from agent.volumes.reports import list_volumes
from agent.volumes.store import VolumeStore

PROCEED_TIMEOUT = 3600.0  # seconds in which the caller of a restore stops the tasks


@dataclass(eq=False)
class NodeVolumesService(NodeVolumesServicer):
    """Serves the calls about this node's volumes.

    `users` asks the managers which services use the named volumes. It raises SwarmError."""

    volumes: VolumeStore
    freezer: Freezer
    clock: Clock
    users: Callable[[Sequence[str]], Awaitable[dispatcher.VolumeUsers]]

    async def List(self, request: node.ListNodeVolumesRequest, context: Any) -> node.ListNodeVolumesResponse:
        if request.without_copies:
            found = await self.volumes.listed(sizes=request.sizes, only=request.name)
            response = node.ListNodeVolumesResponse(volumes=found)
        else:
            response = await list_volumes(self.volumes, sizes=request.sizes)
        if request.services:
            await self._add_services(response)
        return response

    async def _add_services(self, response: node.ListNodeVolumesResponse) -> None:
        named = {each.spec.name: each for each in response.volumes if is_named_volume(each.spec.name)}
        try:
            users = await self.users(list(named)) if named else dispatcher.VolumeUsers()
        except SwarmError:
            response.unconfirmed.extend(filter(self.volumes.was_used_by_task, named))
            return
        for use in users.uses:
            named[use.volume].services.append(use.service)
        for name in users.newest:
            named[name].newest = True

    async def Find(self, request: node.FindNodeVolumeRequest, context: Any) -> node.FindNodeVolumeResponse:
        found = await asyncio.to_thread(self.volumes.has_trace_of, _checked(request.name))
        is_empty = found and await asyncio.to_thread(self.volumes.is_local_and_empty, request.name, request.subpath)
        return node.FindNodeVolumeResponse(found=found, is_empty=is_empty)

    async def Remove(self, request: node.RemoveNodeVolumeRequest, context: Any) -> node.RemoveNodeVolumeResponse:
        size = await self.volumes.remove(
            _checked(request.name), keep_copy=request.keep_copy, force=request.force, counts=not request.without_size
        )
        if not request.without_size:  # the caller says that these bytes are free
            await TRASH.until_empty()
        return node.RemoveNodeVolumeResponse(reclaimed_bytes=size)

    async def RemoveCopy(self, request: node.RemoveNodeVolumeRequest, context: Any) -> node.RemoveNodeVolumeResponse:
        size = await self.volumes.copies.remove(_checked(request.name))
        self.volumes.swarm.changed()
        return node.RemoveNodeVolumeResponse(reclaimed_bytes=size)

    async def Transfer(
        self, requests: AsyncIterator[control.VolumeTransfer], context: Any
    ) -> AsyncIterator[control.VolumeTransfer]:
        start = (await first_of(requests, "start")).start
        restore = self._restore_staged if start.staged else self._restore
        transfer = restore(start, requests) if start.restore else self._backup(start)
        async with aclosing(transfer) as responses:
            async for response in responses:
                yield response

    async def BackUp(self, request: control.BackupRepository, context: Any) -> control.Backup:
        backups = VolumeBackups(self.volumes, self.freezer, self.clock)
        (result,) = await backups.make([_named(request)], self.freezer.frozen, BackupSet())
        if result.error:
            raise kind_named(result.error_kind)(result.error)
        return result.backup

    async def BackUpTogether(
        self, requests: AsyncIterator[node.BackUpTogetherRequest], context: Any
    ) -> AsyncIterator[node.BackUpTogetherResponse]:
        repositories = list(map(_named, (await anext(requests, node.BackUpTogetherRequest())).repositories))
        backups, label = VolumeBackups(self.volumes, self.freezer, self.clock), BackupSet()

        async def signals() -> AsyncIterator[None]:
            async for request in requests:
                label.CopyFrom(request.set)
                yield

        async def back_up(frozen: Frozen) -> AsyncGenerator[node.BackUpTogetherResponse]:
            yield node.BackUpTogetherResponse(results=await backups.make(repositories, frozen, label))

        waits = node.BackUpTogetherResponse(waits=True)
        async with aclosing(capture_with_other_nodes(back_up, self.freezer.frozen, signals(), waits)) as responses:
            async for response in responses:
                yield response

    async def Clone(self, request: node.CloneVolumesRequest, context: Any) -> AsyncIterator[node.CloneVolumesResponse]:
        async with aclosing(self._clone(request, self.freezer.frozen)) as responses:
            async for response in responses:
                yield response

    async def CloneTogether(
        self, requests: AsyncIterator[node.CloneVolumesRequest], context: Any
    ) -> AsyncIterator[node.CloneVolumesResponse]:
        clone = partial(self._clone, await anext(requests, node.CloneVolumesRequest()))
        waits = node.CloneVolumesResponse(waits=True)
        async with aclosing(capture_with_other_nodes(clone, self.freezer.frozen, requests, waits)) as responses:
            async for response in responses:
                yield response

    def _clone(self, request: node.CloneVolumesRequest, frozen: Frozen) -> AsyncGenerator[node.CloneVolumesResponse]:
        from agent.volumes.replication.cloning import clone
        from agent.volumes.upgrades import store_directory_as_release_snapshot

        if request.are_snapshots:
            for each in request.volumes:
                if not is_superseded_volume(_checked(each.name)) or each.name.rpartition(".")[0] != _checked(
                    each.source
                ):
                    raise InvalidArgument(f"{each.name} is not the name of a snapshot of {each.source}")
            return clone(
                self.volumes, request, frozen, self.clock, partial(store_directory_as_release_snapshot, self.volumes)
            )
        for each in request.volumes:
            if not _checked(each.name).startswith(f"{request.stack}_") or _checked(each.source) == each.name:
                raise InvalidArgument(f"{each.name} is not a new volume of the stack {request.stack[:80]}")
        return clone(self.volumes, request, frozen, self.clock)

    async def ListBackups(self, request: control.BackupRepository, context: Any) -> control.ListBackupsResponse:
        return control.ListBackupsResponse(backups=await Restic(request).backups())

    async def CheckBackups(self, request: node.CheckBackupsRequest, context: Any) -> node.CheckBackupsResponse:
        restic = Restic(_named(request.repository))
        async with self.volumes.scratch() as cache:
            damage = await within_room(cache, restic.read_back(request.part, request.parts, cache))
        return node.CheckBackupsResponse(damage=damage)

    async def _backup(self, start: control.VolumeTransfer.Start) -> AsyncGenerator[control.VolumeTransfer]:
        size, name = 0, _checked(start.name)
        if start.HasField("copy_at"):
            files = open_copy_at_or_before(self.volumes, name, start.copy_at)
        else:
            files = snapshot(self.volumes, name, self.freezer, self.clock)
        async with files as path, aclosing(archive.pack(path)) as pieces:
            async for piece in pieces:
                size += len(piece)
                yield control.VolumeTransfer(data=piece)
        yield control.VolumeTransfer(end=size)

    async def _restore(
        self, start: control.VolumeTransfer.Start, requests: AsyncIterator[control.VolumeTransfer]
    ) -> AsyncGenerator[control.VolumeTransfer]:
        """Unpacks the whole archive first and then replaces the volume, so an incomplete archive changes nothing."""
        volumes = self.volumes
        async with volumes.lock_unused_local(_checked(start.name)), volumes.scratch() as directory:
            size = await _fetch(start, requests, directory)
            kept = await volumes.change_on_disk(self._replace, start.name, directory / CONTENT, ())
        yield control.VolumeTransfer(end=size, aside=kept)

    async def _restore_staged(
        self, start: control.VolumeTransfer.Start, requests: AsyncIterator[control.VolumeTransfer]
    ) -> AsyncGenerator[control.VolumeTransfer]:
        """Fetches the contents while tasks may run, waits until the caller has stopped them, and keeps the old contents."""
        volumes, name = self.volumes, _checked(start.name)
        async with volumes.scratch() as directory:
            size, content = await _fetch(start, requests, directory), directory / CONTENT
            listed = await Restic(start.repository).backups() if start.backup_id and not start.apart else []
            restored = [each for each in listed if each.id == start.backup_id] + listed[-1:]
            await asyncio.to_thread(volumes.check_replaceable, name)
            yield control.VolumeTransfer(ready=True)
            try:
                async with asyncio.timeout(PROCEED_TIMEOUT):
                    volume = (await first_of(requests, "proceed")).proceed
            except TimeoutError as error:
                raise DeadlineExceeded("the tasks did not stop; the volume was left as it was") from error
            # Otherwise the first task on a new primary node would supersede the restored contents.
            if volume.spec.name == name:
                await put_chosen_files_into_use(volumes, volume, volume.home.node_id, self.clock)
            async with volumes.lock_unused_local(name):
                kept = await volumes.change_on_disk(self._replace, name, content, restored)
        yield control.VolumeTransfer(end=size, aside=kept)

    def _replace(self, name: str, content: Path, backups: Sequence[control.Backup]) -> str:
        """Makes `content` the volume. Returns the name of the volume that keeps the old files, if there were any.

        `backups`: the restored one and the latest, if the volume continues their history."""
        volumes, kept = self.volumes, ""
        try:
            volumes.record_if_restored_empty(name, content)
            if exists(volumes.path(name)) and not is_empty(volumes.path(name)):
                kept = unused_name_for_replaced_files(volumes, name, self.clock.wall())
                volumes.replace_keeping_old(name, content, kept)
            else:
                volumes.replace(name, content)
            volumes.history.record_restore(
                name, volume_versions.of_latest(backups[:1]), volume_versions.of_latest(backups)
            )
        except OSError as error:
            raise disk_error(error, volumes.path(name)) from error
        return kept


async def _fetch(
    start: control.VolumeTransfer.Start, requests: AsyncIterator[control.VolumeTransfer], directory: Path
) -> int:
    """Puts the files of a backup or of the caller's archive into `directory / CONTENT`. Returns the archive's size."""
    content, size = directory / CONTENT, 0
    if start.backup_id:
        await Restic(start.repository).restore(start.backup_id, directory)
        if content.is_symlink() or not is_dir(content):
            raise FailedPrecondition(f"{start.backup_id} is not a backup of a volume; choose another one")
    else:
        content.mkdir(mode=0o755)
        size = await archive.unpack(_until_end(requests), content)
    try:
        await durable.sync_trees(content)
    except OSError as error:
        raise disk_error(error, directory) from error
    return size


async def _until_end(requests: AsyncIterator[control.VolumeTransfer]) -> AsyncIterator[bytes]:
    """Yields the pieces of an archive. Raises InvalidArgument if the stream ends early."""
    size = 0
    async for request in requests:
        if request.WhichOneof("part") == "end":
            if request.end != size:
                break
            return
        size += len(request.data)
        yield request.data
    raise InvalidArgument(f"only {size} bytes of the archive have arrived; the volume was left as it was")


def _checked(name: str) -> str:
    """Returns the name if it is valid. This matters because it becomes a directory name. Raises InvalidArgument."""
    if not is_volume_name(name):
        raise InvalidArgument(f"{name[:80]!r} is not the name of a volume")
    return name


def _named(repository: control.BackupRepository) -> control.BackupRepository:
    _checked(repository.volume)
    return repository
