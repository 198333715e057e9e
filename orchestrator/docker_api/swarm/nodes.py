"""The endpoints of the swarm's nodes."""

from swarm.v1 import control_pb2 as control

from orchestrator.docker import swarm_specs
from orchestrator.docker.parts import Json
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import in_sequence, index

routes = HttpRoutes()


@routes.add("GET", "/nodes")
async def nodes(call: Call) -> list[Json]:
    return await lookup.nodes(call.managers, call.filters())


@routes.add("GET", "/nodes/{name}")
async def node(call: Call) -> Json:
    return await lookup.shown_node(call.managers, call.name)


@routes.add("POST", "/nodes/{name}/update")
async def update(call: Call) -> None:
    found, body = await lookup.node(call.managers, call.name), await call.json()
    spec = swarm_specs.read_node(body, found.spec.name)
    request = control.UpdateNodeRequest(reference=found.id, spec=spec, version=index(call))
    await in_sequence(call.managers.control.UpdateNode(request))


@routes.add("DELETE", "/nodes/{name}")
async def remove(call: Call) -> None:
    request = control.RemoveNodeRequest(reference=call.name, force=call.flag("force"))
    await call.managers.control.RemoveNode(request)
