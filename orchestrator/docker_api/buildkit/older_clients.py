"""Builds for Docker's command line up to 20.10 with `DOCKER_BUILDKIT=1`.

It opens a session like newer clients. But it asks for the build with `POST /build`, and reads the steps in the response."""

import asyncio
import base64
import json
from collections.abc import AsyncGenerator, Mapping

from swarm.basics.errors import FailedPrecondition, SwarmError
from swarm.buildkit.control_pb2 import Exporter, SolveRequest
from swarm.concurrency.cancellation import cancel_and_wait

from orchestrator.docker.buildkit.frontend import STORE
from orchestrator.docker.images import failure, line_of
from orchestrator.docker_api.buildkit import solving
from orchestrator.docker_api.buildkit.sessions import BuildSessions
from orchestrator.docker_api.buildkit.updates import Updates
from orchestrator.docker_api.call import Call

FROM_SESSION, FROM_REQUEST = "client-session", "upload-request"


async def build(call: Call, sessions: BuildSessions, attributes: Mapping[str, str]) -> AsyncGenerator[bytes]:
    """The parts of the response. `attributes` are the options of the query."""
    session, remote = call.query.get("session", ""), call.query.get("remote", "")
    if session:
        await sessions.get(session)  # a client that gets its response before this would hang
    if remote in ("", FROM_REQUEST):
        raise FailedPrecondition("with DOCKER_BUILDKIT=1, this client cannot send an archive here; leave it out")
    if remote != FROM_SESSION:
        attributes = {**attributes, "context": remote}
    outputs = [Exporter(Type=output["Type"]) for output in json.loads(call.query.get("outputs") or "[]") or ()]
    image = Exporter(Type=STORE, Attrs={"name": ",".join(call.query.every("t"))})
    request = SolveRequest(Ref=session, Session=session, Exporters=outputs or [image])
    updates = Updates()
    building = asyncio.create_task(solving.build(call.node, sessions, request, attributes, updates.put))
    building.add_done_callback(lambda _: updates.close())
    try:
        async for update in updates.read():
            yield line_of(
                {"id": "moby.buildkit.trace", "aux": base64.b64encode(update.SerializeToString()).decode("ascii")}
            )
        if id_ := await building:
            yield line_of({"stream": f"{id_}\n"} if call.flag("q") else {"id": "moby.image.id", "aux": {"ID": id_}})
    except SwarmError as error:
        yield failure(str(error))
    finally:
        await cancel_and_wait(building)
