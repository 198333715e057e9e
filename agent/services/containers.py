"""The gRPC service `NodeContainers`: the containers of this node, and the networks of its standalone containers.

A call that every container supports goes to the engine. The others go to `StandaloneContainers`, which refuses the
containers of tasks.
"""

from collections.abc import AsyncIterator
from contextlib import aclosing, nullcontext
from typing import Any

from swarm.basics.clock import seconds_of
from swarm.rpc.servers import first_request
from swarm.text.escaping import as_text
from swarm.text.signals import parse_signal
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import ContainerRequest, LocalContainer, LocalNetwork
from swarm.v1.containers_pb2_grpc import NodeContainersServicer

from agent.containers.container import Container, Controller
from agent.containers.engine import Engine
from agent.containers.events import network_attributes
from agent.exec import files
from agent.host.trash import TRASH
from agent.services.archives import callers_pipe
from agent.standalone import changes
from agent.standalone.containers import StandaloneContainers


class NodeContainersService(NodeContainersServicer):
    def __init__(self, engine: Engine, standalone: StandaloneContainers) -> None:
        self._engine = engine
        self._standalone = standalone

    def _find(self, reference: str) -> tuple[Container, Controller]:
        container = self._engine.find(reference)
        return container, self._engine.controller(container)

    # ----------------------------------------------------------------------------------------------- every container

    async def Get(self, request: ContainerRequest, context: Any) -> LocalContainer:
        (found,) = await self._inspected([self._engine.search(request.reference, tasks=request.tasks)], request.sizes)
        return found

    async def List(self, request: containers.ListContainersRequest, context: Any) -> containers.ListContainersResponse:
        chosen = self._engine.listed(tasks=request.tasks)
        found = [_brief(one.view) for one in chosen] if request.brief else await self._inspected(chosen, request.sizes)
        return containers.ListContainersResponse(containers=found)

    async def _inspected(self, chosen: list[Container], with_sizes: bool) -> list[LocalContainer]:
        sizes = await self._engine.backends.images.root_sizes([one.id for one in chosen]) if with_sizes else {}
        found = [await one.inspect() for one in chosen]
        for one, view in zip(chosen, found, strict=True):
            if one.id in sizes:
                view.rewritten_bytes, view.root_bytes = sizes[one.id]
        return found

    async def Stop(self, request: containers.StopContainerRequest, context: Any) -> LocalContainer:
        container, controller = self._find(request.reference)
        await controller.stop(*_timeout_and_signal(request))
        return container.view

    async def Restart(self, request: containers.StopContainerRequest, context: Any) -> LocalContainer:
        container, controller = self._find(request.reference)
        await controller.restart(*_timeout_and_signal(request))
        return container.view

    async def Signal(self, request: containers.SignalContainerRequest, context: Any) -> LocalContainer:
        container, controller = self._find(request.reference)
        await controller.kill(parse_signal(request.signal or "SIGKILL"))
        return container.view

    async def Remove(self, request: containers.RemoveContainerRequest, context: Any) -> LocalContainer:
        if request.link:
            return await self._standalone.unlink(request.reference)
        container, controller = self._find(request.reference)
        await controller.remove(force=request.force, volumes=request.volumes)
        if request.frees_space:
            await TRASH.until_empty()
        return container.view

    async def Wait(
        self, request: containers.WaitContainerRequest, context: Any
    ) -> AsyncIterator[containers.WaitContainerResponse]:
        container = self._standalone.adopted_auto_remove.get(request.reference) or self._engine.find(request.reference)
        if not container.is_removed:
            is_met = container.condition(request.condition)
            yield containers.WaitContainerResponse()
            await container.until(is_met)
        yield containers.WaitContainerResponse(
            ended=True, exit_code=container.view.exit_code, error=container.view.error
        )

    async def ReadFiles(self, request: containers.FilesRequest, context: Any) -> AsyncIterator[containers.FileChunk]:
        container, controller = self._find(request.reference)
        chunks = files.read(await controller.files(), request.path, only_status=request.only_status, pipe=request.pipe)
        async with aclosing(chunks):
            async for chunk in chunks:
                if chunk.HasField("status") and not request.only_status:
                    container.emit("archive-path")
                yield chunk

    async def WriteFiles(
        self, requests: AsyncIterator[containers.WriteFilesRequest], context: Any
    ) -> containers.WriteFilesResponse:
        """Unpacks an archive in a container.

        `keep_owner` gives the files to the container's user, if it has one. That is Docker's rule."""
        options = (await first_request(requests)).options
        container, controller = self._find(options.reference)
        view, pieces = await controller.files(), (request.data async for request in requests)
        owner = await container.user() if options.keep_owner else None
        await files.write(view, options.path, pieces, replace=not options.keep_kinds, pipe=options.pipe, owner=owner)
        container.emit("extract-to-dir")
        return containers.WriteFilesResponse()

    async def Events(
        self, request: containers.LocalEventsRequest, context: Any
    ) -> AsyncIterator[containers.LocalEvent]:
        since = request.since.ToNanoseconds() if request.HasField("since") else None
        until = request.until.ToNanoseconds() if request.HasField("until") else None
        async for event in self._engine.backends.events.watch(since, until, batches=request.batches):
            yield event

    async def ReportEvent(self, request: containers.LocalEvent, context: Any) -> containers.ReportEventResponse:
        if request.action == "prune":  # even if it has removed nothing, the space of earlier removals must be free
            await TRASH.until_empty()
        if request.type == "container" and request.id:
            self._engine.find(request.id).emit(request.action, request.attributes)
        else:
            self._engine.backends.events.emit(request.type, request.action, request.id, request.attributes)
        return containers.ReportEventResponse()

    # ----------------------------------------------------------------------------------------- standalone containers

    async def Create(
        self, request: containers.CreateContainerRequest, context: Any
    ) -> containers.CreateContainerResponse:
        return await self._standalone.create(request)

    async def Start(self, request: ContainerRequest, context: Any) -> LocalContainer:
        controller = self._standalone.find(request.reference)
        await controller.start()
        return controller.record

    async def Pause(self, request: ContainerRequest, context: Any) -> LocalContainer:
        controller = self._standalone.find(request.reference)
        await controller.pause()
        return controller.record

    async def Unpause(self, request: ContainerRequest, context: Any) -> LocalContainer:
        controller = self._standalone.find(request.reference)
        await controller.unpause()
        return controller.record

    async def Rename(self, request: containers.RenameContainerRequest, context: Any) -> LocalContainer:
        return await self._standalone.rename(request.reference, request.name)

    async def Update(
        self, request: containers.UpdateContainerRequest, context: Any
    ) -> containers.UpdateContainerResponse:
        notices = await changes.update(self._standalone.find(request.reference), request.spec)
        return containers.UpdateContainerResponse(warnings=notices)

    async def Attach(
        self, requests: AsyncIterator[containers.AttachRequest], context: Any
    ) -> AsyncIterator[containers.AttachResponse]:
        controller = self._standalone.find((await first_request(requests)).reference)
        with controller.clients.attach() as client:
            spec = controller.record.spec
            yield containers.AttachResponse(id=controller.id, terminal=spec.task.container.tty, stdin=spec.stdin)
            if (streams := await client.streams) is None:
                return
            exited = controller.container.output_complete
            yield containers.AttachResponse(socket=str(streams.socket), control=str(streams.control))
            second = await anext(aiter(requests), None)
        if second is not None and second.until_exit:
            await exited.wait()

    async def Changes(self, request: ContainerRequest, context: Any) -> containers.ChangesResponse:
        found = await self._engine.backends.images.changes(self._standalone.find(request.reference).id)
        return containers.ChangesResponse(
            changes=[containers.ChangesResponse.Change(path=as_text(one.path), kind=int(one.kind)) for one in found]
        )

    async def Commit(self, request: containers.CommitRequest, context: Any) -> containers.CommitResponse:
        image_id = await changes.commit(self._standalone.find(request.reference), request)
        return containers.CommitResponse(image_id=image_id)

    async def Export(self, request: ContainerRequest, context: Any) -> AsyncIterator[containers.FileChunk]:
        container = self._standalone.find(request.reference).container
        with callers_pipe(request.pipe) if request.pipe else nullcontext() as output:
            async with aclosing(self._engine.backends.images.export(container.id, output)) as pieces:
                async for piece in pieces:
                    yield containers.FileChunk(data=piece)
        container.emit("export")

    # ------------------------------------------------------------------------------------ their networks and volumes

    async def CreateNetwork(self, request: containers.CreateLocalNetworkRequest, context: Any) -> LocalNetwork:
        return self._emit("create", await (await self._standalone.networks()).create(request.spec))

    async def RemoveNetwork(self, request: containers.LocalNetworkRequest, context: Any) -> LocalNetwork:
        return self._emit("destroy", await (await self._standalone.networks()).remove(request.reference))

    def _emit(self, action: str, network: LocalNetwork) -> LocalNetwork:
        self._engine.backends.events.emit(
            "network", action, network.id, network_attributes(network.id, network.spec.name)
        )
        return network

    async def GetNetwork(self, request: containers.LocalNetworkRequest, context: Any) -> LocalNetwork:
        return (await self._standalone.networks()).get(request.reference)

    async def ListNetworks(
        self, request: containers.ListLocalNetworksRequest, context: Any
    ) -> containers.ListLocalNetworksResponse:
        return containers.ListLocalNetworksResponse(networks=(await self._standalone.networks()).networks())

    async def Connect(self, request: containers.ConnectNetworkRequest, context: Any) -> LocalContainer:
        controller = self._standalone.find(request.reference)
        await changes.connect(controller, request.endpoint)
        return controller.record

    async def Disconnect(self, request: containers.DisconnectNetworkRequest, context: Any) -> LocalContainer:
        controller = self._standalone.find(request.reference)
        await changes.disconnect(controller, request.network)
        return controller.record

    async def CreateVolume(self, request: types.VolumeSpec, context: Any) -> containers.LocalVolume:
        return await self._standalone.create_volume(request)


def _brief(view: LocalContainer) -> LocalContainer:
    found = LocalContainer(id=view.id, task_id=view.task_id, name=view.name, state=view.state, endpoints=view.endpoints)
    found.spec.network_mode = view.spec.network_mode
    found.spec.endpoints.extend(view.spec.endpoints)
    return found


def _timeout_and_signal(request: containers.StopContainerRequest) -> tuple[float | None, int | None]:
    timeout = seconds_of(request.timeout) if request.HasField("timeout") else None
    return timeout, parse_signal(request.signal) if request.signal else None
