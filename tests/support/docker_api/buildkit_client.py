"""A client of BuildKit's protocol. It makes the calls of `docker buildx build`, in the same order."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import grpc
from swarm.buildkit import control_pb2 as control
from swarm.buildkit import gateway_pb2 as gateway
from swarm.buildkit import secrets_pb2 as secrets
from swarm.buildkit import session_pb2 as session
from swarm.buildkit.control_pb2_grpc import ControlStub
from swarm.buildkit.gateway_pb2_grpc import LLBBridgeStub
from swarm.buildkit.secrets_pb2_grpc import SecretsServicer, add_SecretsServicer_to_server
from swarm.buildkit.session_pb2_grpc import (
    AuthServicer,
    FileSyncServicer,
    add_AuthServicer_to_server,
    add_FileSyncServicer_to_server,
)
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import RawStream

from orchestrator.docker_api.buildkit import tunnels

DIRECTORY, LINK = 1 << 31, 1 << 27
PIECE = 32 << 10


@dataclass
class Files(FileSyncServicer):
    """Directories of the client: content by path. A path that ends with a slash is a directory, text is a link's target."""

    directories: dict[str, dict[str, bytes | str]]
    asked: list[dict[str, list[str]]] = field(default_factory=list)
    changed: dict[str, bytes] = field(default_factory=dict)  # what files have when they are read
    read: list[str] = field(default_factory=list)

    async def DiffCopy(self, requests: AsyncIterator[session.Packet], context: Any) -> AsyncIterator[session.Packet]:
        asked: dict[str, list[str]] = {}
        for key, value in context.invocation_metadata():
            asked.setdefault(key, []).append(value)
        self.asked.append(asked)
        only, without = asked.get("followpaths"), asked.get("exclude-patterns", [])
        files = {
            path: content
            for path, content in sorted(self.directories[asked["dir-name"][0]].items())
            if path not in without and (not only or path in only)
        }
        for path, content in files.items():
            yield session.Packet(stat=_stat(path, content))
        yield session.Packet()
        paths = list(files)
        wanted: asyncio.Queue[session.Packet] = asyncio.Queue()

        async def listen() -> None:
            async for request in requests:
                wanted.put_nowait(request)

        listening = asyncio.create_task(listen())
        context.add_done_callback(lambda _: listening.cancel())
        sending: dict[int, bytes] = {}
        while True:  # parts of all wanted files in turn
            if not sending or not wanted.empty():
                request = await wanted.get()
                self.read.append(paths[request.ID])
                content = self.changed.get(paths[request.ID], files[paths[request.ID]])
                assert isinstance(content, bytes)
                sending[request.ID] = content
            for number, content in list(sending.items()):
                yield session.Packet(type=session.Packet.DATA, ID=number, data=content[:PIECE])
                sending[number] = content[PIECE:]
                if not content:
                    del sending[number]


def _stat(path: str, content: bytes | str) -> session.Stat:
    if isinstance(content, str):
        return session.Stat(path=path.encode(), mode=0o777 | LINK, linkname=content.encode())
    if path.endswith("/"):
        return session.Stat(path=path.rstrip("/").encode(), mode=0o755 | DIRECTORY)
    return session.Stat(path=path.encode(), mode=0o640, size=len(content), modTime=7 * 10**9)


class Logins(AuthServicer):
    async def Credentials(self, request: session.CredentialsRequest, context: Any) -> session.CredentialsResponse:
        known = {"registry-1.docker.io": ("", "token"), "r.example": ("me", "mine")}
        username, secret = known.get(request.Host, ("", ""))
        return session.CredentialsResponse(Username=username, Secret=secret)


class Secrets(SecretsServicer):
    async def GetSecret(self, request: secrets.GetSecretRequest, context: Any) -> secrets.GetSecretResponse:
        if request.ID != "key":
            await context.abort(grpc.StatusCode.NOT_FOUND, f"secret {request.ID} not found")
        return secrets.GetSecretResponse(data=b"hidden")


@asynccontextmanager
async def upgraded(socket: Path, path: str, headers: str = "") -> AsyncIterator[RawStream]:
    reader, writer = await asyncio.open_unix_connection(socket)
    writer.write(f"POST {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n{headers}\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101 "), head
    try:
        yield RawStream(reader, writer)
    finally:
        writer.close()


class Messages:
    """A session inside a gRPC call, as for several builds with one context."""

    def __init__(self, channel: grpc.aio.Channel, id_: str) -> None:
        self._call: Any = ControlStub(channel).Session(metadata=(("x-docker-expose-session-uuid", id_),))

    async def read(self) -> bytes:
        message = await self._call.read()
        return b"" if message is grpc.aio.EOF else message.data

    async def write(self, data: bytes) -> None:
        await self._call.write(control.BytesMessage(data=data))


@dataclass
class Outcome:
    response: dict[str, str]
    updates: list[control.StatusResponse]

    @property
    def steps(self) -> list[str]:
        """The names of the steps that ended, in their order."""
        return [step.name for update in self.updates for step in update.vertexes if step.HasField("completed")]


class Client:
    """Raises AioRpcError if the build fails. The updates until then are in `updates`."""

    def __init__(self, socket: Path, files: Files) -> None:
        self._socket, self.files = socket, files
        self.updates: list[control.StatusResponse] = []
        self.results: dict[str, gateway.Definition] = {}  # of its builds, which later ones can use by their `ref`
        self._connection: tuple[grpc.aio.Channel, AsyncExitStack] | None = None

    def _add_services(self, server: grpc.aio.Server) -> None:
        add_FileSyncServicer_to_server(self.files, server)
        add_AuthServicer_to_server(Logins(), server)
        add_SecretsServicer_to_server(Secrets(), server)

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[tuple[grpc.aio.Channel, AsyncExitStack]]:
        """Builds in this block share one connection, and their sessions stay open, as with `buildx bake`."""
        if self._connection is not None:
            yield self._connection
            return
        async with AsyncExitStack() as opened:
            calls = await opened.enter_async_context(upgraded(self._socket, "/grpc"))
            channel, _ = await opened.enter_async_context(tunnels.calling(calls))
            self._connection = channel, opened
            try:
                yield self._connection
            finally:
                self._connection = None

    async def build(self, ref: str = "r1", exporter: str = "moby", names: str = "", **options: str) -> Outcome:
        """Underscores in the names of `options` stand for colons. The context comes through a session of its own."""
        attributes = {key.replace("_", ":", 1): value for key, value in options.items()}
        attributes["local-sessionid:context"] = f"context-{ref}"
        async with self.connected() as (channel, sessions):
            header = f"X-Docker-Expose-Session-Uuid: s-{ref}\r\n"
            back = await sessions.enter_async_context(upgraded(self._socket, "/session", header))
            for each in (back, Messages(channel, f"context-{ref}")):
                sessions.push_async_callback(
                    cancel_and_wait, asyncio.create_task(tunnels.serve(each, self._add_services))
                )
            return await self._solved(channel, ref, control.Exporter(Type=exporter, Attrs={"name": names}), attributes)

    async def build_as_before(self, **query: str) -> list[dict[str, Any]]:
        """As `docker` 20.10 does with `DOCKER_BUILDKIT=1`. Returns the documents of the answer."""
        asked = urlencode({"version": "2", "session": "old", "remote": "client-session", **query})
        async with upgraded(self._socket, "/session", "X-Docker-Expose-Session-Uuid: old\r\n") as back:
            answering = asyncio.create_task(tunnels.serve(back, self._add_services))
            reader, writer = await asyncio.open_unix_connection(self._socket)
            writer.write(f"POST /build?{asked} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
            answer = await reader.read()
            writer.close()
            await cancel_and_wait(answering)
        return [json.loads(line) for line in answer.splitlines() if line.startswith(b"{")]

    async def _solved(
        self, channel: grpc.aio.Channel, ref: str, exporter: control.Exporter, attributes: dict[str, str]
    ) -> Outcome:
        engine, bridge = ControlStub(channel), LLBBridgeStub(channel)
        belongs = (("buildkit-controlapi-buildid", ref),)

        async def watch() -> None:
            async for update in engine.Status(control.StatusRequest(Ref=ref)):
                self.updates.append(update)

        request = control.SolveRequest(Ref=ref, Session=f"s-{ref}", Exporters=[exporter])
        whole = asyncio.ensure_future(engine.Solve(request))
        watching = asyncio.create_task(watch())
        await bridge.Ping(gateway.PingRequest(), metadata=belongs)
        try:
            wanted = gateway.SolveRequest(Frontend="dockerfile.v0", FrontendOpt=attributes, FrontendInputs=self.results)
            result = (await bridge.Solve(wanted, metadata=belongs)).result
            self.results[ref] = getattr(result.ref, "def")
            returned = gateway.ReturnRequest(result=result)
        except grpc.aio.AioRpcError as error:
            returned = gateway.ReturnRequest(error=gateway.Status(code=2, message=error.details() or ""))
        await bridge.Return(returned, metadata=belongs)
        try:
            return Outcome(dict((await whole).ExporterResponse), self.updates)
        finally:
            await watching
