"""The gRPC service `NodeContainers`: containers and networks that people make by hand on this node.

The calls that end a container or copy its files also take the id of a running task.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

from swarm.clock import seconds_of
from swarm.errors import FailedPrecondition
from swarm.escaping import as_text
from swarm.rpc.servers import first_request
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import ContainerRequest, LocalContainer, LocalNetwork
from swarm.v1.containers_pb2_grpc import NodeContainersServicer

from agent.engine import copies
from agent.exec import files
from agent.standalone import changes
from agent.standalone.containers import Engine
from agent.tasks import by_hand
from agent.tasks.worker import TaskWorker


class NodeContainersService(NodeContainersServicer):
    def __init__(self, engine: Engine, worker: Callable[[str], TaskWorker | None]) -> None:
        self._engine = engine
        self._worker = worker

    def _task(self, task_id: str) -> TaskWorker | None:
        found = self._worker(task_id)
        return found if found is not None and found.status.container.pid and not found.ended.is_set() else None

    # ---------------------------------------------------------------------------------------------------- containers

    async def Create(
        self, request: containers.CreateContainerRequest, context: Any
    ) -> containers.CreateContainerResponse:
        return await self._engine.create(request)

    async def Get(self, request: ContainerRequest, context: Any) -> LocalContainer:
        life = self._engine.find(request.reference)
        return (await self._engine.with_sizes([life.record]))[0] if request.sizes else life.record

    async def List(self, request: containers.ListContainersRequest, context: Any) -> containers.ListContainersResponse:
        found = list(self._engine.records.values())
        return containers.ListContainersResponse(
            containers=await self._engine.with_sizes(found) if request.sizes else found
        )

    async def Start(self, request: ContainerRequest, context: Any) -> LocalContainer:
        life = self._engine.find(request.reference)
        await life.start()
        return life.record

    async def Stop(self, request: containers.StopContainerRequest, context: Any) -> LocalContainer:
        if task := self._task(request.reference):
            await by_hand.stop(task, _timeout(request), request.signal)
            return LocalContainer(id=task.task_id, finished_at=task.status.at)
        life = self._engine.find(request.reference)
        await life.stop(_timeout(request), request.signal)
        return life.record

    async def Restart(self, request: containers.StopContainerRequest, context: Any) -> LocalContainer:
        if self._task(request.reference):
            return await self.Stop(request, context)  # the managers start the next one
        life = self._engine.find(request.reference)
        await life.restart(_timeout(request), request.signal)
        return life.record

    async def Signal(self, request: containers.SignalContainerRequest, context: Any) -> LocalContainer:
        if task := self._task(request.reference):
            await by_hand.kill(task, request.signal)
            return LocalContainer(id=task.task_id, finished_at=task.status.at)
        life = self._engine.find(request.reference)
        await life.signal(request.signal)
        return life.record

    async def Pause(self, request: ContainerRequest, context: Any) -> LocalContainer:
        life = self._engine.find(request.reference)
        await life.pause()
        return life.record

    async def Unpause(self, request: ContainerRequest, context: Any) -> LocalContainer:
        life = self._engine.find(request.reference)
        await life.unpause()
        return life.record

    async def Rename(self, request: containers.RenameContainerRequest, context: Any) -> LocalContainer:
        return await self._engine.rename(request.reference, request.name)

    async def Update(
        self, request: containers.UpdateContainerRequest, context: Any
    ) -> containers.UpdateContainerResponse:
        return containers.UpdateContainerResponse(
            warnings=await changes.update(self._engine.find(request.reference), request.spec, self._engine.parts)
        )

    async def Remove(self, request: containers.RemoveContainerRequest, context: Any) -> LocalContainer:
        if request.link:
            return self._engine.unlink(request.reference)
        if task := self._task(request.reference):
            if not request.force:
                raise FailedPrecondition(f"container {task.name} is running: scale its service down, or force remove")
            await by_hand.kill(task, "")
            return LocalContainer(id=task.task_id, finished_at=task.status.at)
        life = self._engine.find(request.reference)
        await life.remove(force=request.force, volumes=request.volumes)
        return life.record

    async def Wait(
        self, request: containers.WaitContainerRequest, context: Any
    ) -> AsyncIterator[containers.WaitContainerResponse]:
        engine = self._engine
        if request.reference in engine.last_exit_codes:
            yield containers.WaitContainerResponse(ended=True, exit_code=engine.last_exit_codes[request.reference])
            return
        life = engine.find(request.reference)
        ended = life.condition(request.condition)
        yield containers.WaitContainerResponse()
        await life.until(ended)
        record = life.record
        yield containers.WaitContainerResponse(ended=True, exit_code=record.exit_code, error=record.error)

    async def Attach(
        self, requests: AsyncIterator[containers.AttachRequest], context: Any
    ) -> AsyncIterator[containers.AttachResponse]:
        life = self._engine.find((await first_request(requests)).reference)
        async with life.guests.coming(is_running=life.is_running) as guest:
            spec = life.record.spec
            yield containers.AttachResponse(id=life.id, terminal=spec.task.container.tty, stdin=spec.stdin)
            streams = await guest.streams
            yield containers.AttachResponse(socket=str(streams.socket), control=str(streams.control))
            await anext(aiter(requests), None)

    async def Changes(self, request: ContainerRequest, context: Any) -> containers.ChangesResponse:
        found = await self._engine.parts.images.changes(self._engine.find(request.reference).id)
        return containers.ChangesResponse(
            changes=[containers.ChangesResponse.Change(path=as_text(one.path), kind=int(one.kind)) for one in found]
        )

    async def Commit(self, request: containers.CommitRequest, context: Any) -> containers.CommitResponse:
        life = self._engine.find(request.reference)
        return containers.CommitResponse(image_id=await changes.commit(life, request, self._engine.parts))

    async def Export(self, request: ContainerRequest, context: Any) -> AsyncIterator[containers.FileChunk]:
        async for piece in self._engine.parts.images.export(self._engine.find(request.reference).id):
            yield containers.FileChunk(data=piece)

    async def ReadFiles(self, request: containers.FilesRequest, context: Any) -> AsyncIterator[containers.FileChunk]:
        if task := self._task(request.reference):
            chunks = files.read(_files_of(task), request.path, only_status=request.only_status, pipe=request.pipe)
        else:
            chunks = copies.read(self._engine.find(request.reference).record, request, self._engine.parts)
        async with aclosing(chunks):
            async for chunk in chunks:
                yield chunk

    async def WriteFiles(
        self, requests: AsyncIterator[containers.WriteFilesRequest], context: Any
    ) -> containers.WriteFilesResponse:
        options = (await first_request(requests)).options
        pieces = (request.data async for request in requests)
        if task := self._task(options.reference):
            await files.write(_files_of(task), options.path, pieces, replace=not options.keep_kinds, pipe=options.pipe)
        else:
            await copies.write(self._engine.find(options.reference).record, options, pieces, self._engine.parts)
        return containers.WriteFilesResponse()

    async def Events(
        self, request: containers.LocalEventsRequest, context: Any
    ) -> AsyncIterator[containers.LocalEvent]:
        since = seconds_of(request.since) if request.HasField("since") else None
        until = seconds_of(request.until) if request.HasField("until") else None
        async for event in self._engine.parts.feed.watch(since, until):
            yield event

    # ------------------------------------------------------------------------------------------------------ networks

    async def CreateNetwork(self, request: containers.CreateLocalNetworkRequest, context: Any) -> LocalNetwork:
        return await (await self._engine.networks()).create(request.spec)

    async def RemoveNetwork(self, request: containers.LocalNetworkRequest, context: Any) -> LocalNetwork:
        return await (await self._engine.networks()).remove(request.reference)

    async def GetNetwork(self, request: containers.LocalNetworkRequest, context: Any) -> LocalNetwork:
        return (await self._engine.networks()).get(request.reference)

    async def ListNetworks(
        self, request: containers.ListLocalNetworksRequest, context: Any
    ) -> containers.ListLocalNetworksResponse:
        return containers.ListLocalNetworksResponse(networks=(await self._engine.networks()).networks())

    async def Connect(self, request: containers.ConnectNetworkRequest, context: Any) -> LocalContainer:
        life = self._engine.find(request.reference)
        await changes.connect(life, request.endpoint, self._engine.parts)
        return life.record

    async def Disconnect(self, request: containers.DisconnectNetworkRequest, context: Any) -> LocalContainer:
        life = self._engine.find(request.reference)
        await changes.disconnect(life, request.network, self._engine.parts)
        return life.record

    # ------------------------------------------------------------------------------------------------------- volumes

    async def CreateVolume(self, request: types.VolumeSpec, context: Any) -> containers.LocalVolume:
        return await self._engine.create_volume(request)


def _files_of(task: TaskWorker) -> files.ProcessView:
    return files.ProcessView(task.status.container.pid, task.task_id)


def _timeout(request: containers.StopContainerRequest) -> float | None:
    return seconds_of(request.timeout) if request.HasField("timeout") else None
