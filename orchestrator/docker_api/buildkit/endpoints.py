"""The two connections of BuildKit's clients. Both begin as HTTP requests, and then carry gRPC."""

from collections.abc import Awaitable, Callable, Mapping
from functools import cache
from typing import TYPE_CHECKING

from swarm.basics.errors import InvalidArgument
from swarm.http.messages import Document, RawStream

from orchestrator.docker_api.buildkit import ID_HEADER, KEY_HEADER
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes, streamed

if TYPE_CHECKING:
    from orchestrator.docker_api.buildkit.sessions import BuildSessions

routes = HttpRoutes()

# Most clients never build, so the modules with the stubs are imported late.


@cache
def _sessions() -> BuildSessions:
    from orchestrator.docker_api.buildkit.sessions import BuildSessions

    return BuildSessions()


@routes.add("POST", "/grpc")
async def grpc_connection(call: Call) -> Document:
    from orchestrator.docker_api.buildkit.service import BuildKitConnection
    from orchestrator.docker_api.buildkit.tunnels import serve

    return _upgraded(lambda stream: serve(stream, BuildKitConnection(call.node, _sessions()).add_to))


@routes.add("POST", "/session")
async def session_connection(call: Call) -> Document:
    id_ = call.request.headers.get(ID_HEADER, "")
    if not id_:
        raise InvalidArgument(f"the session has no id ({ID_HEADER})")
    return _upgraded(lambda stream: _sessions().hold(id_, call.request.headers.get(KEY_HEADER, ""), stream))


async def build_with_session(call: Call, attributes: Mapping[str, str]) -> Document:
    from orchestrator.docker_api.buildkit import older_clients

    return await streamed(older_clients.build(call, _sessions(), attributes))


def _upgraded(carry: Callable[[RawStream], Awaitable[None]]) -> Document:
    headers = {"Connection": "Upgrade", "Upgrade": "h2c"}
    return Document(b"", "", "101 Switching Protocols", headers, takeover=carry)
