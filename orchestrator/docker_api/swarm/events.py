"""Events of the swarm."""

import json
from collections.abc import AsyncGenerator

from swarm.http.messages import Document
from swarm.v1 import overview_pb2 as overview

from orchestrator.client.aio import resumed
from orchestrator.docker import swarm_objects
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes, streamed
from orchestrator.docker_api.swarm import lookup

routes = HttpRoutes()


@routes.add("GET", "/events")
async def events(call: Call) -> Document:
    return await streamed(swarm_events(call))


async def swarm_events(call: Call) -> AsyncGenerator[bytes]:
    """Past events from `since` on, then new ones until `until`. Without both, only new ones. The first part is empty."""
    request = overview.ListEventsRequest(
        filters=lookup.messages({key: values for key, values in call.filters().items() if key != "scope"}),
        since=call.time("since"),
        until=call.time("until"),
        follow=True,
        only_new=not call.query.get("since") and not call.query.get("until"),
    )
    yield b""
    async for response in resumed(call.managers.overview.ListEvents, request):
        request.after = response.index  # after a lost connection, continue from here
        yield b"".join(json.dumps(swarm_objects.event(event)).encode() + b"\n" for event in response.events)
