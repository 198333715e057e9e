"""The classic build: a client sends a directory, and gets what each step prints."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress

from swarm.errors import InvalidArgument, NotFound, SwarmError
from swarm.http.messages import Document
from swarm.v1 import node_pb2 as node

from orchestrator.docker.credentials import credentials_for_build
from orchestrator.docker.images import as_typed, build_failure, build_step, line_of
from orchestrator.docker.loose import parse
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.buildkit import endpoints as buildkit
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node.images import refuse_other_platform
from orchestrator.docker_api.router import Routes, streamed

routes = Routes()
SHORT_ID = 12  # digits


@routes.add("POST", "/build")
async def build(call: Call) -> Document:
    if call.query.get("session") or call.query.get("buildid", "").startswith("upload-request:"):
        return await buildkit.build_with_session(call)
    if call.query.get("remote"):
        raise InvalidArgument("this host fetches no build contexts; send the directory with the request")
    refuse_other_platform(call)
    network = call.query.get("networkmode", "")
    tags = [as_typed(tag) for tag in call.query.every("t") if tag]
    with parsing("the build"):
        options = node.BuildRequest.Options(
            tags=tags,
            file=call.query.get("dockerfile") or "Dockerfile",
            build_args={key: value for key, value in _object(call, "buildargs").items() if value is not None},
            target=call.query.get("target", ""),
            no_cache=call.flag("nocache"),
            labels=_object(call, "labels"),
            nameless=True,
            network="" if network in ("default", "bridge") else network,
            pull=call.flag("pull"),
            filtered=True,  # by the client
            logins=credentials_for_build(call.request.headers.get("x-registry-config", "")),
            hosts=[host for text in call.query.every("extrahosts") for host in text.split(",") if host],
        )
        sources = [as_typed(name) for name in parse((call.query.get("cachefrom") or "[]").encode()) or ()]
    if sources and not await _has_any(call, sources):  # buildah uses all of its cache or nothing
        options.no_cache = True
    return await streamed(_built(call, options))


async def _has_any(call: Call, images: list[str]) -> bool:
    for image in images:
        with suppress(NotFound, InvalidArgument):
            await call.node.images.Inspect(node.InspectImageRequest(reference=image))
            return True
    return False


def _object(call: Call, key: str) -> Json:
    found: Json = parse((call.query.get(key) or "{}").encode()) or {}
    return found


async def _built(call: Call, options: node.BuildRequest.Options) -> AsyncGenerator[bytes, None]:
    async def requests() -> AsyncIterator[node.BuildRequest]:
        yield node.BuildRequest(options=options)
        async for part in call.request.body:
            yield node.BuildRequest(context=part)

    quiet, begun, last = call.flag("q"), False, node.ImageProgress()
    try:
        async for last in call.node.images.Build(requests()):
            text = build_step(last.line, stderr=last.stderr)
            if text and not quiet:
                begun = True
                yield line_of({"stream": text})
    except SwarmError as error:
        if not begun:
            raise
        yield build_failure(str(error))
        return
    if quiet:
        yield line_of({"stream": f"{last.image_id}\n"})
        return
    yield line_of({"aux": {"ID": last.image_id}})
    yield line_of({"stream": f"Successfully built {last.image_id.removeprefix('sha256:')[:SHORT_ID]}\n"})
    for tag in options.tags:
        yield line_of({"stream": f"Successfully tagged {tag if ':' in tag.rpartition('/')[2] else f'{tag}:latest'}\n"})


@routes.add("POST", "/build/prune")
async def prune(call: Call) -> Json:
    """`docker image prune` removes the steps of builds too."""
    return {"CachesDeleted": None, "SpaceReclaimed": 0}


@routes.add("POST", "/build/cancel")
async def cancel(call: Call) -> None:
    """A build is cancelled when its client disconnects."""
