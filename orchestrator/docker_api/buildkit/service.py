"""BuildKit's gRPC services, as clients call them on one connection."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable
from typing import Any

import grpc
from swarm.basics.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarm.buildkit import control_pb2 as control
from swarm.buildkit import gateway_pb2 as gateway
from swarm.buildkit.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.buildkit.gateway_pb2_grpc import LLBBridgeServicer, add_LLBBridgeServicer_to_server

from orchestrator.docker.buildkit import frontend
from orchestrator.docker.buildkit.frontend import definition_of, source_identifier
from orchestrator.docker_api.buildkit import ID_HEADER, KEY_HEADER, cache, solving
from orchestrator.docker_api.buildkit.sessions import BuildSessions
from orchestrator.docker_api.buildkit.updates import Updates
from orchestrator.docker_api.remote import LocalDaemon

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
# Without these, clients do not even ask. With them, they show our message for what we refuse.
LLB_CAPABILITIES = (
    *("source.local", "source.git", "source.git.fullurl", "source.http"),
    *("constraints", "platform", "file.base", "meta.description", "exporter.multiple"),
)
VERSION = control.BuildkitVersion(package="swarmctl", version="v0.13.2")  # as in the engine of `ENGINE_VERSION`
# buildx looks for a policy file in each remote context in this way, and goes on if it reads "not found".
_NO_LLB = "file not found: this host cannot pass remote files to the client; download the Dockerfile or bake file first"
_AFRESH = ("no-cache", "image-resolve-mode")

Context = grpc.aio.ServicerContext[Any, Any]


class Build:
    """The state that the calls of one build share."""

    def __init__(self) -> None:
        self.begun: asyncio.Future[control.SolveRequest] = asyncio.Future()
        self.returned: asyncio.Future[gateway.ReturnRequest] = asyncio.Future()
        self.updates = Updates()
        self.attributes: dict[str, str] = {}
        self.image = ""  # its id, if the result is an image
        self.storing = asyncio.Lock()


class BuildKitConnection:
    """The services for one client. Its builds end with its connection."""

    def __init__(self, node: LocalDaemon, sessions: BuildSessions) -> None:
        self.node, self.sessions = node, sessions
        self._builds: dict[str, Build] = {}

    def add_to(self, server: grpc.aio.Server) -> None:
        add_ControlServicer_to_server(_Control(self), server)
        add_LLBBridgeServicer_to_server(_Bridge(self), server)

    def build(self, ref: str) -> Build:
        return self._builds.setdefault(ref, Build())

    async def solve(self, build: Build, attributes: dict[str, str], kind: str) -> None:
        """Runs a build. Raises SwarmError."""
        if kind != frontend.FRONTEND:
            raise FailedPrecondition(
                "this host reads Dockerfiles itself; build without the argument BUILDKIT_SYNTAX" if kind else _NO_LLB
            )
        try:
            async with asyncio.timeout(SOLVE_START_TIMEOUT):
                request = await asyncio.shield(build.begun)
        except TimeoutError:
            raise FailedPrecondition("the client has not begun the build that it asks about") from None
        build.attributes = {key: await self._resolved(key, value) for key, value in attributes.items()}
        build.image = await solving.build(self.node, self.sessions, request, build.attributes, build.updates.put)

    async def _resolved(self, key: str, value: str) -> str:
        """Replaces a context that names the result of another build by its image."""
        if not key.startswith("context:") or not value.startswith(frontend.RESULT):
            return value
        other = self._builds.get(value.removeprefix(frontend.RESULT))
        if other is None or not other.attributes:
            raise FailedPrecondition(f"the {key} is the result of a build that this host does not know")
        async with other.storing:
            if not other.image:  # only now is it clear that one is needed. All steps are in the cache
                first = other.begun.result()
                again = control.SolveRequest(Session=first.Session, Exporters=[control.Exporter(Type=frontend.STORE)])
                cached = {key: value for key, value in other.attributes.items() if key not in _AFRESH}
                other.image = await solving.build(self.node, self.sessions, again, cached, _hide)
        return frontend.IMAGE + other.image


async def _hide(update: control.StatusResponse) -> None:
    """Drops an update, because the client has seen these steps."""


async def _with_status[T](context: Context, work: Awaitable[T]) -> T:
    """Turns a SwarmError into the status that clients expect."""
    try:
        return await work
    except SwarmError as error:
        await context.abort(CODE, str(error))


class _Control(ControlServicer):
    def __init__(self, connection: BuildKitConnection) -> None:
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
            build.updates.close()

    async def _solved(self, build: Build, request: control.SolveRequest) -> control.SolveResponse:
        if build.begun.done():
            raise InvalidArgument(f"the build {request.Ref} has begun already")
        build.begun.set_result(request)
        if request.Frontend:
            await self._connection.solve(build, dict(request.FrontendAttrs), request.Frontend)
        else:
            returned = await build.returned
            if returned.error.code:
                raise FailedPrecondition(returned.error.message)
        export = frontend.export_of(request)
        if export.kind != frontend.STORE:
            return control.SolveResponse()
        image, names = build.image, ",".join(export.names)
        return control.SolveResponse(
            ExporterResponse={
                "containerimage.digest": image,
                "containerimage.config.digest": image,
                **({"image.name": names} if names else {}),
            }
        )

    async def Status(self, request: control.StatusRequest, context: Any) -> AsyncGenerator[control.StatusResponse]:
        async for update in self._connection.build(request.Ref).updates.read():
            yield update

    async def Session(self, requests: AsyncIterator[control.BytesMessage], context: Any) -> None:  # type: ignore[override]
        headers = dict(context.invocation_metadata() or ())
        id_, key = (str(headers.get(name, "")) for name in (ID_HEADER, KEY_HEADER))
        await self._connection.sessions.hold(id_, key, _Messages(context))

    async def ListenBuildHistory(
        self, request: control.BuildHistoryRequest, context: Any
    ) -> AsyncGenerator[control.BuildHistoryEvent]:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, "this host keeps no history of builds")
        yield control.BuildHistoryEvent()

    async def DiskUsage(self, request: control.DiskUsageRequest, context: Any) -> control.DiskUsageResponse:
        return control.DiskUsageResponse(
            record=await _with_status(context, cache.usage(self._connection.node, request))
        )

    async def Prune(self, request: control.PruneRequest, context: Any) -> AsyncGenerator[control.UsageRecord]:
        for record in await _with_status(context, cache.prune(self._connection.node, request)):
            yield record


class _Messages:
    """A connection inside a gRPC call."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def read(self) -> bytes:
        message = await self._context.read()
        return b"" if message is grpc.aio.EOF else message.data

    async def write(self, data: bytes) -> None:
        await self._context.write(control.BytesMessage(data=data))


def _ref_of(context: Context) -> str:
    """The build to which a call belongs."""
    return str(dict(context.invocation_metadata() or ()).get(BUILD_KEY, ""))


class _Bridge(LLBBridgeServicer):
    def __init__(self, connection: BuildKitConnection) -> None:
        self._connection = connection

    async def Ping(self, request: gateway.PingRequest, context: Any) -> gateway.PongResponse:
        capabilities = [gateway.APICap(ID=ability, Enabled=True) for ability in CAPABILITIES]
        others = [gateway.APICap(ID=ability, Enabled=True) for ability in LLB_CAPABILITIES]
        return gateway.PongResponse(FrontendAPICaps=capabilities, LLBCaps=others)

    async def Solve(self, request: gateway.SolveRequest, context: Any) -> gateway.SolveResponse:
        inputs = {f"input:{name}": source_identifier(definition) for name, definition in request.FrontendInputs.items()}
        attributes = {
            key: inputs.get(value, value) if key.startswith("context:") else value
            for key, value in request.FrontendOpt.items()
        }
        ref = _ref_of(context)
        await _with_status(context, self._connection.solve(self._connection.build(ref), attributes, request.Frontend))
        result = gateway.Ref(id=ref, **{"def": definition_of(frontend.RESULT + ref)})
        return gateway.SolveResponse(result=gateway.Result(ref=result))

    async def Evaluate(self, request: gateway.EvaluateRequest, context: Any) -> gateway.EvaluateResponse:
        """Does nothing, because `Solve` has built the image already."""
        return gateway.EvaluateResponse()

    async def Return(self, request: gateway.ReturnRequest, context: Any) -> gateway.ReturnResponse:
        returned = self._connection.build(_ref_of(context)).returned
        if not returned.done():
            returned.set_result(request)
        return gateway.ReturnResponse()
