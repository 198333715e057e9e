"""The classic build: a client sends an archive or names a URL, and gets what each step prints."""

import time
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress

from swarm.basics.errors import InvalidArgument, NotFound, SwarmError, Unavailable
from swarm.http.messages import Document, HttpError
from swarm.v1 import node_pb2 as node
from swarm.v1.build_cache_pb2 import PruneBuildCacheRequest
from swarm.v1.builds_pb2 import BuildOptions
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.docker import build_cache
from orchestrator.docker.classic_builds import ClassicOutput, attributes_of, build_failure, success
from orchestrator.docker.credentials import credentials_for_build
from orchestrator.docker.images import as_typed, line_of
from orchestrator.docker.loose import parse
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker.times import moment
from orchestrator.docker_api.buildkit import endpoints as buildkit
from orchestrator.docker_api.buildkit.conversation import Channel, converse
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node.images import CHANGE_TIMEOUT
from orchestrator.docker_api.router import HttpRoutes, streamed

routes = HttpRoutes()
QUIET_TEXTS = 100  # the last parts of the output, which a quiet build shows if it fails


@routes.add("POST", "/build")
async def build(call: Call) -> Document:
    from orchestrator.docker.buildkit import frontend  # most clients never build, and it loads BuildKit's stubs

    with parsing("the build"):
        attributes = attributes_of(
            call.query, no_cache=call.flag("nocache"), pull=call.flag("pull"), squash=call.flag("squash")
        )
        if call.query.get("session") or call.query.get("buildid", "").startswith("upload-request:"):
            return await buildkit.build_with_session(call, attributes)
        attributes["context"] = call.query.get("remote", "")
        export = frontend.Export(frontend.STORE, tuple(filter(None, call.query.every("t"))))
        options = frontend.options_of(attributes, export)
        options.contexts.setdefault("", frontend.ARCHIVE)
        sources = [as_typed(name) for name in parse((call.query.get("cachefrom") or "[]").encode()) or ()]
    if sources and not await _has_any(call, sources):  # the classic builder would take steps only from these images
        options.no_cache = True
    logins = credentials_for_build(call.request.headers.get("x-registry-config", ""))
    return await streamed(_built(call, options, logins))


async def _has_any(call: Call, images: list[str]) -> bool:
    for image in images:
        with suppress(NotFound, InvalidArgument):
            await call.node.images.Inspect(node.InspectImageRequest(reference=image))
            return True
    return False


async def _built(call: Call, options: BuildOptions, logins: Sequence[LoginSpec]) -> AsyncGenerator[bytes]:
    async def serve(channel: Channel) -> None:
        """Answers one request of the build for the context or a login. These clients have no secrets and no SSH agents."""
        if channel.kind == "read_archive":
            await _send_body(call, channel)
        elif login := next((each for each in logins if each.name == channel.request.get_login), None):
            await channel.send(login=login)
        await channel.send(end=True)

    quiet, shown, image = call.flag("q"), ClassicOutput(), ""
    last: deque[bytes] = deque(maxlen=QUIET_TEXTS)
    try:
        async with aclosing(converse(call.node, options, serve)) as outputs:
            async for output in outputs:
                image = output.result.image_id
                for text in [f"[Warning] {output.warning}\n"] if output.warning else shown.step(output.step):
                    last.append(line_of({"stream": text}))
                    if not quiet:
                        yield last[-1]
    except SwarmError as error:
        if not last:
            raise
        yield b"".join([*(last if quiet else ()), build_failure(str(error))])
        return
    for line in [line_of({"stream": f"{image}\n"})] if quiet else success(image, options.tags):
        yield line


async def _send_body(call: Call, channel: Channel) -> None:
    try:
        async for part in call.request.body:
            await channel.send(data=part)
    except (OSError, HttpError) as error:
        raise Unavailable("the client stopped sending the build context") from error


@routes.add("POST", "/build/prune")
async def prune(call: Call) -> Json:
    filters = call.filters((*build_cache.FILTERS, "until", "unused-for"))
    request = PruneBuildCacheRequest(
        all=call.flag("all"),
        keep_bytes=max(call.number("keep-storage"), call.number("reserved-space")),
        ids=filters.get("id", ()),
        types=filters.get("type", ()),
    )
    for text in (*filters.get("until", ()), *filters.get("unused-for", ())):
        request.until.CopyFrom(moment(text, time.time()))
    removed = (await call.node.images.PruneBuildCache(request, timeout=CHANGE_TIMEOUT)).records
    return {
        "CachesDeleted": [record.id for record in removed] or None,
        "SpaceReclaimed": sum(record.size_bytes for record in removed),
    }


@routes.add("POST", "/build/cancel")
async def cancel(call: Call) -> None:
    """Does nothing, because a build is cancelled when its client disconnects."""
