"""Processes, changed files and resource usage: `docker top`, `stats`, `diff`, and `docker system df`."""

import asyncio
import shlex
import time
from collections.abc import AsyncGenerator

from swarm.basics.errors import InvalidArgument
from swarm.host.process import run
from swarm.http.messages import Document
from swarm.identity.authorization import Action, allowed, authorize
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import node_pb2 as node
from swarm.v1.build_cache_pb2 import ListBuildCacheRequest

from orchestrator.docker import build_cache, images, usage, volumes
from orchestrator.docker.containers import chosen, listed
from orchestrator.docker.images import line_of
from orchestrator.docker.parts import Json
from orchestrator.docker_api.call import JSON, Call
from orchestrator.docker_api.node import lookup
from orchestrator.docker_api.node.images import default_registry
from orchestrator.docker_api.remote import acting
from orchestrator.docker_api.router import HttpRoutes

routes = HttpRoutes()
PS_TIMEOUT = 10.0
PS_OPTIONS = "-ef"


@routes.add("GET", "/containers/{name}/top")
async def top(call: Call) -> Json:
    """Runs `ps` with the client's arguments, and shows the rows of the container's processes.

    `ps` prints arguments and environments. So a client that may not see them gets the node's own list instead."""
    options = call.query.get("ps_args") or PS_OPTIONS
    if options != PS_OPTIONS:
        authorize(acting.get(), Action.SEE_SENSITIVE)
    found = await lookup.running_container(call)
    looked = await call.node.inside.Look(inside.LookRequest(references=[found.id], processes=True))
    await call.report("container", "top", found.id)
    if not allowed(acting.get(), Action.SEE_SENSITIVE):
        return usage.processes(looked)
    try:
        arguments = shlex.split(options)
    except ValueError as error:
        raise InvalidArgument(f"ps_args: {error}") from error
    done = await run(["ps", *arguments], timeout=PS_TIMEOUT, check=False)
    if done.exit_code:
        raise InvalidArgument(f"ps: {done.complaint.strip()}")
    return usage.processes_in_ps(done.text, looked)


@routes.add("GET", "/containers/{name}/changes")
async def changes(call: Call) -> list[Json]:
    found = await lookup.on_container(call, call.node.containers.Changes, containers.ContainerRequest())
    return [{"Path": each.path, "Kind": each.kind} for each in found.changes]


# ---------------------------------------------------------------------------------------------------------------- stats


@routes.add("GET", "/containers/{name}/stats")
async def stats(call: Call) -> Document | Json:
    found = await lookup.container(call)
    streams, one_shot = call.flag("stream", default=True), call.flag("one-shot")
    request = inside.LookRequest(references=[found.id], hosts=True)

    async def parts() -> AsyncGenerator[bytes]:
        before = None
        while True:
            now = await call.node.inside.Look(request)
            yield line_of(usage.stats(found, now, before, time.time()))
            before = now
            await asyncio.sleep(usage.PERIOD)

    if streams:
        return Document(parts(), JSON)
    before = None
    if not one_shot:
        before = await call.node.inside.Look(request)
        await asyncio.sleep(usage.PERIOD)
    return usage.stats(found, await call.node.inside.Look(request), before, time.time())


# ------------------------------------------------------------------------------------------------------- the whole host


@routes.add("GET", "/system/df")
async def disk_usage(call: Call) -> Json:
    """Asks for all kinds at once, because each may have files to count."""
    wanted = call.query.every("type") or _USAGES
    response: Json = {"LayersSize": 0, "Images": [], "Containers": [], "Volumes": [], "BuildCache": []}
    for part in await asyncio.gather(*(usage_of(call) for kind, usage_of in _USAGES.items() if kind in wanted)):
        response.update(part)
    return response


async def _container_usage(call: Call) -> Json:
    known, now = await lookup.all_containers(call, sizes=True), time.time()
    return {"Containers": [listed(each, now, sizes=True) for each in chosen(known, {}, all_=True)]}


async def _volume_usage(call: Call) -> Json:
    stored = (await call.node.volumes.List(node.ListNodeVolumesRequest(sizes=True, without_copies=True))).volumes
    return {"Volumes": [volumes.shown_volume(each) for each in stored]}


async def _image_usage(call: Call) -> Json:
    registry = await default_registry(call)
    found = await call.node.images.List(node.ListImagesRequest(nameless=True, sharing=True))
    shown = [
        images.listed(each, registry, call.api)
        | {"Containers": each.containers, "SharedSize": found.shared_bytes[each.id]}
        for each in found.images
    ]
    return {"Images": shown, "LayersSize": found.total_bytes}


async def _build_cache_usage(call: Call) -> Json:
    records = (await call.node.images.ListBuildCache(ListBuildCacheRequest())).records
    hidden = {} if allowed(acting.get(), Action.SEE_SENSITIVE) else {"Description": ""}  # it has build arguments
    return {"BuildCache": [build_cache.listed(record) | hidden for record in records]}


_USAGES = {
    "container": _container_usage,
    "volume": _volume_usage,
    "image": _image_usage,
    "build-cache": _build_cache_usage,
}
