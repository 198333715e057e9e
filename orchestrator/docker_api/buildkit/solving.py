"""One build of a client with a session: serves the node's requests from the session, and passes on what the node reports."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing

from swarm.basics.errors import FailedPrecondition, NotFound, SwarmError
from swarm.buildkit.control_pb2 import SolveRequest, StatusResponse
from swarm.builds.patterns import read_ignore_file
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.builds_pb2 import BuildOptions, StepProgress

from orchestrator.docker.buildkit import frontend
from orchestrator.docker.buildkit.files import followed
from orchestrator.docker.buildkit.frontend import OfferedDirectory
from orchestrator.docker.buildkit.progress import BuildProgress
from orchestrator.docker_api.buildkit.conversation import Channel, converse
from orchestrator.docker_api.buildkit.sessions import BuildSessions
from orchestrator.docker_api.remote import LocalDaemon

MAX_FILE_BYTES = 1 << 20  # of a Dockerfile or an ignore file
IGNORE_FILE = ".dockerignore"
_DOCKERFILE_STEP = 0  # the node counts from 1

type Emit = Callable[[StatusResponse], Awaitable[None]]


async def build(
    node: LocalDaemon, sessions: BuildSessions, request: SolveRequest, attributes: Mapping[str, str], emit: Emit
) -> str:
    """Returns the image's id, if the result is an image. `attributes` are the options of the frontend. Raises SwarmError."""
    export = frontend.export_of(request)
    options = frontend.options_of(attributes, export)
    client = _Client(sessions, request.Session, frontend.sources_of(attributes, request.Session))
    progress = BuildProgress(request.Ref)
    image = ""

    async def archive() -> AsyncGenerator[bytes]:
        """Runs the build. Yields nothing unless the result consists of files."""
        nonlocal image
        async with aclosing(converse(node, options, client.serve)) as outputs:
            async for output in outputs:
                match output.WhichOneof("part"):
                    case "step":
                        await emit(progress.step(output.step))
                    case "warning":
                        await emit(progress.warning(output.warning))
                    case "files":
                        yield output.files
                    case "result":
                        image = output.result.image_id

    try:
        title = f"[internal] load build definition from {options.file}"
        await emit(progress.step(StepProgress(number=_DOCKERFILE_STEP, title=title)))
        await client.complete(options)
        for warning in frontend.warnings_of(request):
            await emit(progress.warning(warning))
        await emit(progress.step(StepProgress(number=_DOCKERFILE_STEP, state=StepProgress.STATE_DONE)))
        async with aclosing(archive()) as parts:
            if (first := await anext(parts, None)) is not None:  # a failed build must not replace an earlier result
                await (await sessions.get(request.Session)).export(export.kind, _chained(first, parts))
    except SwarmError as error:
        await emit(progress.abandon(str(error)))
        raise
    return image


async def _chained(first: bytes, rest: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    yield first
    async for part in rest:
        yield part


class _Client:
    """The client of one build."""

    def __init__(self, sessions: BuildSessions, session: str, sources: frontend.ClientSources) -> None:
        self._sessions, self._session, self._sources = sessions, session, sources
        self._ignored: dict[str, list[str]] = {}  # patterns, by context

    async def complete(self, options: BuildOptions) -> None:
        """Adds the Dockerfile and the client's directories, and reads their ignore files. Raises SwarmError."""
        directories, options.lists_all_files = self._sources.directories, True
        reading = {name: asyncio.create_task(self._read(each, [IGNORE_FILE])) for name, each in directories.items()}
        try:
            own = await self._read_dockerfile(options)
            for name, directory in directories.items():
                (content,) = [own] if own is not None and not name else await reading[name]
                self._ignored[name] = read_ignore_file(content or b"")
                session = await self._sessions.get(directory.session)
                options.contexts[name] = frontend.kept_as(directory, session.key, options)
        finally:
            await cancel_and_wait(*reading.values())

    async def _read_dockerfile(self, options: BuildOptions) -> bytes | None:
        """Returns the Dockerfile's own ignore file, which replaces that of the main context."""
        if self._sources.dockerfile is None:
            return None
        names = [options.file, "dockerfile"] if options.file == "Dockerfile" else [options.file]
        content, ignored = await self._read(self._sources.dockerfile, names, [options.file + IGNORE_FILE])
        if not content:
            raise NotFound(f"failed to read dockerfile: {options.file} does not exist, or is empty")
        options.dockerfile = content
        return ignored

    async def _read(self, directory: OfferedDirectory, *names: list[str]) -> list[bytes | None]:
        session = await self._sessions.get(directory.session)
        with session.listing(directory.name, only=[name for group in names for name in group]) as listing:
            return await listing.first_of(names, MAX_FILE_BYTES)

    async def serve(self, channel: Channel) -> None:  # noqa: C901
        """Responds to a request of the node. Raises SwarmError."""
        request, session = channel.request, await self._sessions.get(self._session)
        match channel.kind:
            case "list_files":
                await self._serve_files(channel)
            case "read_archive":
                async with aclosing(session.uploaded(self._sources.upload)) as parts:
                    async for part in parts:
                        await channel.send(data=part)
            case "get_secret":
                if (secret := await session.secret(request.get_secret)) is not None:
                    await channel.send(data=secret)
            case "get_login":
                if (login := await session.login(request.get_login)) is not None:
                    await channel.send(login=login)
            case "connect_ssh":
                if await session.has_agent(request.connect_ssh):
                    await channel.send(data=b"")
                    async with aclosing(session.agent(request.connect_ssh, _data(channel))) as parts:
                        async for part in parts:
                            await channel.send(data=part)
            case _:
                raise FailedPrecondition("Docker's API does not know this request of the node")
        await channel.send(end=True)

    async def _serve_files(self, channel: Channel) -> None:
        """Runs until the node closes the channel."""
        wanted = channel.request.list_files
        directory = self._sources.directories[wanted.context]
        session = await self._sessions.get(directory.session)
        only, without = followed(wanted.patterns), self._ignored[wanted.context]
        with session.listing(directory.name, only=only, without=without) as listing:
            async for files in listing.entries():
                await channel.send(files=files)
            while True:
                await channel.send(end=True)
                positions = (await channel.received.get()).read_files.files
                async with aclosing(listing.contents(positions)) as batches:
                    async for contents in batches:
                        await channel.send(contents=contents)


async def _data(channel: Channel) -> AsyncGenerator[bytes]:
    while True:
        yield (await channel.received.get()).data
