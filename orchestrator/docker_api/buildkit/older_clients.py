"""Builds for Docker's command line up to 20.10 with `DOCKER_BUILDKIT=1`.

It opens a session like newer clients. But it asks for the build with `POST /build`, and reads the steps in the response."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import AsyncGenerator

from swarm.buildkit.control_pb2 import Exporter, SolveRequest, StatusResponse
from swarm.errors import FailedPrecondition, SwarmError
from swarm.rpc.cancellation import cancelled

from orchestrator.docker.buildkit.progress import BuildProgress
from orchestrator.docker.images import failure, line_of
from orchestrator.docker_api.buildkit import solving
from orchestrator.docker_api.buildkit.sessions import Sessions
from orchestrator.docker_api.call import Call

FROM_SESSION = "client-session"


async def build(call: Call, sessions: Sessions) -> AsyncGenerator[bytes, None]:
    """The parts of the response."""
    if call.query.get("session"):
        await sessions.get(call.query["session"])  # a client that gets its response before this would hang
    if call.query.get("remote") != FROM_SESSION:
        raise FailedPrecondition("with DOCKER_BUILDKIT=1, this host builds directories only; leave it out")
    outputs = json.loads(call.query.get("outputs") or "[]")
    image = Exporter(Type="moby", Attrs={"name": ",".join(call.query.every("t"))})
    request = SolveRequest(
        Session=call.query["session"], Exporters=[Exporter(Type=output["Type"]) for output in outputs] or [image]
    )
    updates: asyncio.Queue[StatusResponse | None] = asyncio.Queue()
    progress = BuildProgress(request.Session, updates.put_nowait)
    building = asyncio.create_task(solving.build(call.node, sessions, request, _attributes(call), progress))
    building.add_done_callback(lambda _: updates.put_nowait(None))
    try:
        while (update := await updates.get()) is not None:
            yield line_of(
                {"id": "moby.buildkit.trace", "aux": base64.b64encode(update.SerializeToString()).decode("ascii")}
            )
        id_ = await building
        yield line_of({"stream": f"{id_}\n"} if call.flag("q") else {"id": "moby.image.id", "aux": {"ID": id_}})
    except SwarmError as error:
        yield failure(str(error))
    finally:
        await cancelled(building)


def _attributes(call: Call) -> dict[str, str]:
    """The request as newer clients write it."""
    query = call.query
    found = {"filename": query.get("dockerfile") or "Dockerfile"}
    found |= {key: query[key] for key in ("target", "platform") if query.get(key)}
    found |= {"no-cache": ""} if call.flag("nocache") else {}
    found |= {"image-resolve-mode": "pull"} if call.flag("pull") else {}
    if (network := query.get("networkmode", "default")) != "default":
        found["force-network-mode"] = network
    found["add-hosts"] = ",".join(host.replace(":", "=", 1) for host in query.every("extrahosts"))
    for key, prefix in (("buildargs", "build-arg"), ("labels", "label")):
        values = json.loads(query.get(key) or "{}") or {}
        found |= {f"{prefix}:{name}": value for name, value in values.items() if value is not None}
    return found
