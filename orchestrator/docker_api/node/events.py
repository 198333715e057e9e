"""`docker events`: of the containers, images, networks and volumes of a node, and of the swarm if a manager runs here."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, aclosing

from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Document
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.events import FILTERS, is_wanted, shown_event
from orchestrator.docker.images import line_of
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes, streamed
from orchestrator.docker_api.swarm.events import swarm_events

routes = HttpRoutes()
LOCAL_TYPES = {"container", "image", "volume"}
# No event of the swarm matches these filters, and managers refuse them.
LOCAL_FILTERS = {*LOCAL_TYPES, "daemon", "label", "plugin"}
QUEUE = 1000  # events that wait for a slow client


@routes.add("GET", "/events")
async def events(call: Call) -> Document:
    filters = call.filters(FILTERS)
    scopes, types = set(filters.get("scope", ())), set(filters.get("type", ()))
    sources = []
    if not scopes or "local" in scopes:
        sources.append(_own(call, filters))
    wants_swarm = (not scopes or "swarm" in scopes) and not (types and types <= LOCAL_TYPES)
    if wants_swarm and not filters.keys() & LOCAL_FILTERS and (await call.node.summary()).control_socket:
        sources.append(swarm_events(call))
    return await streamed(merged(sources))


async def _own(call: Call, filters: dict[str, list[str]]) -> AsyncGenerator[bytes]:
    request = containers.LocalEventsRequest(since=call.time("since"), until=call.time("until"), batches=True)
    async for message in call.node.containers.Events(request):
        found = [message] if message.type else message.batch
        if (wanted := [event for event in found if is_wanted(event, filters)]) or not found:
            yield b"".join(line_of(shown_event(event)) for event in wanted)


async def merged(sources: list[AsyncGenerator[bytes]]) -> AsyncGenerator[bytes]:
    """The parts of all sources as they come, until all have ended.

    Each source yields an empty part once it has subscribed. The client may cause events as soon as it gets the first part, so
    this waits for all of them."""
    queue: asyncio.Queue[bytes | None] = asyncio.Queue(QUEUE)

    async def pump(source: AsyncGenerator[bytes]) -> None:
        try:
            async for part in source:
                await queue.put(part)
        finally:
            await queue.put(None)

    async with AsyncExitStack() as stack:
        for source in sources:
            await stack.enter_async_context(aclosing(source))
            await anext(source, b"")
        pumps = [asyncio.create_task(pump(source)) for source in sources]
        stack.push_async_callback(cancel_and_wait, *pumps)
        yield b""
        left = len(pumps)
        while left:
            part = await queue.get()
            if part is not None:
                yield part
                continue
            left -= 1
            for task in pumps:
                if task.done():
                    task.result()
