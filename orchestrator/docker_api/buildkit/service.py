"""BuildKit's gRPC services, as clients call them on one connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from typing import Any, TypeVar

import grpc
from swarm.buildkit import control_pb2 as control
from swarm.buildkit import gateway_pb2 as gateway
from swarm.buildkit.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.buildkit.gateway_pb2_grpc import LLBBridgeServicer, add_LLBBridgeServicer_to_server
from swarm.errors import FailedPrecondition, InvalidArgument, SwarmError

from orchestrator.docker.buildkit import frontend
from orchestrator.docker.buildkit.frontend import definition_of, source_identifier
from orchestrator.docker.buildkit.progress import BuildProgress
from orchestrator.docker_api.buildkit import ID_HEADER, solving
from orchestrator.docker_api.buildkit.sessions import Sessions
from orchestrator.docker_api.remote import Node

BUILD_KEY = "buildkit-controlapi-buildid"  # in the metadata of calls that belong to a build
SOLVE_START_TIMEOUT = 10.0  # seconds until `Control.Solve` has begun a build to which other calls belong
CODE = grpc.StatusCode.UNKNOWN  # clients exit with 1; other codes of gRPC have exit codes of their own
CAPABILITIES = (
    "solve.base",
    "solve.inlinereturn",
    "return",
    "returnmap",
    "proto.refarray",
    "frontend.caps",
    "reference.output",
    "frontend.inputs",
    "gateway.evaluate",
)
# With these, clients ask for what we refuse, and show our error message.
SOURCES = (
    *("source.local", "source.git", "source.git.fullurl", "source.http"),
    *("constraints", "platform", "file.base", "meta.description"),
)
VERSION = control.BuildkitVersion(package="swarmctl", version="v0.13.2")  # as in the engine of `ENGINE_VERSION`
_NO_REMOTE_CONTEXTS = "this host fetches no build contexts; download the files and build their directory"

Context = grpc.aio.ServicerContext[Any, Any]
T = TypeVar("T")


class Build:
    """The state that the calls of one build share."""

    def __init__(self, ref: str) -> None:
        self.begun: asyncio.Future[control.SolveRequest] = asyncio.Future()
        self.returned: asyncio.Future[gateway.ReturnRequest] = asyncio.Future()
        self.updates: asyncio.Queue[control.StatusResponse | None] = asyncio.Queue()
        self.progress = BuildProgress(ref, self.updates.put_nowait)


class Connection:
    """The services for one client. Its builds end with its connection."""

    def __init__(self, node: Node, sessions: Sessions) -> None:
        self._node, self.sessions = node, sessions
        self._builds: dict[str, Build] = {}

    def add_to(self, server: grpc.aio.Server) -> None:
        add_ControlServicer_to_server(_Control(self), server)
        add_LLBBridgeServicer_to_server(_Bridge(self), server)

    def build(self, ref: str) -> Build:
        return self._builds.setdefault(ref, Build(ref))

    async def solve(self, build: Build, attributes: dict[str, str], kind: str) -> str:
        """Returns the id of the image. Raises SwarmError."""
        if kind != frontend.FRONTEND:
            raise FailedPrecondition(
                "this host reads Dockerfiles itself; build without the argument BUILDKIT_SYNTAX"
                if kind
                else _NO_REMOTE_CONTEXTS
            )
        try:
            async with asyncio.timeout(SOLVE_START_TIMEOUT):
                request = await asyncio.shield(build.begun)
        except TimeoutError:
            raise FailedPrecondition("the client has not begun the build that it asks about") from None
        return await solving.build(self._node, self.sessions, request, attributes, build.progress)


async def _with_status(context: Context, work: Awaitable[T]) -> T:
    """Turns a SwarmError into the status that clients expect."""
    try:
        return await work
    except SwarmError as error:
        await context.abort(CODE, str(error))


class _Control(ControlServicer):
    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    async def ListWorkers(self, request: control.ListWorkersRequest, context: Any) -> control.ListWorkersResponse:
        system, _, architecture = frontend.host_platform().partition("/")
        platform = control.Platform(OS=system, Architecture=architecture)
        worker = control.WorkerRecord(ID="swarmctl", platforms=[platform], buildkitVersion=VERSION)
        return control.ListWorkersResponse(record=[worker])

    async def Info(self, request: control.InfoRequest, context: Any) -> control.InfoResponse:
        return control.InfoResponse(buildkitVersion=VERSION)

    async def Solve(self, request: control.SolveRequest, context: Any) -> control.SolveResponse:
        build = self._connection.build(request.Ref)
        try:
            return await _with_status(context, self._solved(build, request))
        finally:
            build.updates.put_nowait(None)

    async def _solved(self, build: Build, request: control.SolveRequest) -> control.SolveResponse:
        if build.begun.done():
            raise InvalidArgument(f"the build {request.Ref} has begun already")
        build.begun.set_result(request)
        if request.Frontend:
            image = await self._connection.solve(build, dict(request.FrontendAttrs), request.Frontend)
        else:
            returned = await build.returned
            if returned.error.code:
                raise FailedPrecondition(returned.error.message)
            image = returned.result.ref.id
        if not image:
            return control.SolveResponse()
        names = frontend.names_of(request)
        return control.SolveResponse(
            ExporterResponse={
                "containerimage.digest": image,
                "containerimage.config.digest": image,
                **({"image.name": names} if names else {}),
            }
        )

    async def Status(
        self, request: control.StatusRequest, context: Any
    ) -> AsyncGenerator[control.StatusResponse, None]:
        updates = self._connection.build(request.Ref).updates
        while (update := await updates.get()) is not None:
            yield update

    async def Session(self, requests: AsyncIterator[control.BytesMessage], context: Any) -> None:  # type: ignore[override]
        headers = dict(context.invocation_metadata() or ())
        await self._connection.sessions.hold(str(headers.get(ID_HEADER, "")), _Messages(context))

    async def ListenBuildHistory(
        self, request: control.BuildHistoryRequest, context: Any
    ) -> AsyncGenerator[control.BuildHistoryEvent, None]:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "this host keeps no history of builds")
        yield control.BuildHistoryEvent()

    async def DiskUsage(self, request: control.DiskUsageRequest, context: Any) -> control.DiskUsageResponse:
        """The cache consists of images, which `docker system df` shows."""
        return control.DiskUsageResponse()

    async def Prune(self, request: control.PruneRequest, context: Any) -> AsyncGenerator[control.UsageRecord, None]:
        """`docker image prune` removes the steps of builds."""
        return
        yield


class _Messages:
    """A connection inside a gRPC call."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def read(self) -> bytes:
        message = await self._context.read()
        return b"" if message is grpc.aio.EOF else message.data

    async def write(self, data: bytes) -> None:
        await self._context.write(control.BytesMessage(data=data))


class _Bridge(LLBBridgeServicer):
    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def _build(self, context: Context) -> Build:
        return self._connection.build(str(dict(context.invocation_metadata() or ()).get(BUILD_KEY, "")))

    async def Ping(self, request: gateway.PingRequest, context: Any) -> gateway.PongResponse:
        capabilities = [gateway.APICap(ID=ability, Enabled=True) for ability in CAPABILITIES]
        sources = [gateway.APICap(ID=source, Enabled=True) for source in SOURCES]
        return gateway.PongResponse(FrontendAPICaps=capabilities, LLBCaps=sources)

    async def Solve(self, request: gateway.SolveRequest, context: Any) -> gateway.SolveResponse:
        inputs = {f"input:{name}": source_identifier(definition) for name, definition in request.FrontendInputs.items()}
        attributes = {key: inputs.get(value, value) for key, value in request.FrontendOpt.items()}
        image = await _with_status(context, self._connection.solve(self._build(context), attributes, request.Frontend))
        return gateway.SolveResponse(result=gateway.Result(ref=gateway.Ref(id=image, **{"def": definition_of(image)})))

    async def Evaluate(self, request: gateway.EvaluateRequest, context: Any) -> gateway.EvaluateResponse:
        """`Solve` has built the image already."""
        return gateway.EvaluateResponse()

    async def Return(self, request: gateway.ReturnRequest, context: Any) -> gateway.ReturnResponse:
        returned = self._build(context).returned
        if not returned.done():
            returned.set_result(request)
        return gateway.ReturnResponse()
