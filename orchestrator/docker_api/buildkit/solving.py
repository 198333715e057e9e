"""One build: gets what it needs from the client, and has `swarmd` build the image."""

from __future__ import annotations

import asyncio
import io
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Mapping

from swarm.buildkit.control_pb2 import SolveRequest
from swarm.errors import NotFound, SwarmError, Unavailable
from swarm.rpc.cancellation import raise_if_cancelled
from swarm.v1.node_pb2 import BuildRequest, ImageProgress

from orchestrator.docker.buildkit import frontend
from orchestrator.docker.buildkit.progress import BuildProgress
from orchestrator.docker_api.buildkit.sessions import Session, Sessions
from orchestrator.docker_api.remote import Node

MAX_DOCKERFILE_BYTES = 1 << 20  # bytes


async def build(
    node: Node, sessions: Sessions, request: SolveRequest, attributes: Mapping[str, str], progress: BuildProgress
) -> str:
    """Returns the image's id. `attributes` are the options of the frontend. Raises SwarmError."""
    try:
        image = await _build(node, sessions, request, attributes, progress)
    except SwarmError as error:
        progress.end(str(error))
        raise
    progress.end()
    return image


async def _build(
    node: Node, sessions: Sessions, request: SolveRequest, attributes: Mapping[str, str], progress: BuildProgress
) -> str:
    frontend.refuse_outputs(request)
    options = frontend.options_of(attributes, frontend.names_of(request))
    source = frontend.source_of(attributes, request.Session)
    client = await sessions.get(source.context_session)
    if source.context.startswith(frontend.UPLOAD):
        options.file = source.file
        context = client.uploaded(source.context)
    else:
        progress.begin(f"[internal] load build definition from {source.file}")
        dockerfile_client = await sessions.get(source.instructions_session)
        ignoring = f"{source.file}.dockerignore"
        found = await _read(dockerfile_client, source.instructions, source.file, source.file.lower(), ignoring)
        options.instructions = found.get(source.file) or found.get(source.file.lower()) or b""
        if not options.instructions.strip():
            raise NotFound(f"failed to read dockerfile: {source.file} does not exist, or is empty")
        await _add_secrets_and_credentials(options, client)
        if ignoring not in found:
            ignoring = ".dockerignore"
            found = await _read(client, source.context, ignoring)
        without = frontend.ignored(found.get(ignoring, b"").decode(errors="replace"))
        context = client.archive(source.context, without=without)
    progress.begin("[internal] load build context")
    return await _built(node, options, context, progress)


async def _read(client: Session, directory: str, *names: str) -> dict[str, bytes]:
    """The files with these names, as far as they exist."""
    archive = bytearray()
    async for part in client.archive(directory, only=names):
        archive += part
        if len(archive) > MAX_DOCKERFILE_BYTES:
            raise NotFound(f"{names[0]} is longer than {MAX_DOCKERFILE_BYTES} bytes")
    found = {}
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        for name in names:
            try:
                content = tar.extractfile(name)
            except KeyError:
                continue
            if content is not None:
                found[name] = content.read()
    return found


async def _add_secrets_and_credentials(options: BuildRequest.Options, client: Session) -> None:
    """Adds the secrets and registry credentials that the Dockerfile needs."""
    instructions = options.instructions.decode(errors="replace")
    for name in sorted(frontend.secrets(instructions)):
        secret = await client.secret(name)
        if secret is not None:
            options.secrets[name] = secret
    for registry in sorted(frontend.registries(instructions, options.build_args, options.images.values())):
        login = await client.login(registry)
        if login is not None:
            options.logins.append(login)


async def _built(
    node: Node, options: BuildRequest.Options, context: AsyncGenerator[bytes, None], progress: BuildProgress
) -> str:
    problem: list[SwarmError] = []

    async def requests() -> AsyncIterator[BuildRequest]:
        yield BuildRequest(options=options)
        sent = 0
        try:
            async for part in context:
                yield BuildRequest(context=part)
                sent += len(part)
                progress.transferred("context", sent)
            progress.transferred("context", sent, complete=True)
        except SwarmError as error:
            problem.append(error)
            raise  # cancels the call, so that nothing is built from half of the files

    last = ImageProgress()
    try:
        async for last in node.images.Build(requests()):
            progress.line(last.line)
    except (SwarmError, asyncio.CancelledError) as error:
        raise_if_cancelled()
        if problem:
            raise problem[0] from error
        if isinstance(error, asyncio.CancelledError):
            raise Unavailable("the build was cut off; build again") from error
        raise
    return last.image_id
