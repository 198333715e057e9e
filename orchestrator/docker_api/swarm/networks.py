"""The swarm's networks."""

from __future__ import annotations

from swarm.specs.networks import option_warnings
from swarm.v1 import control_pb2 as control

from orchestrator.docker import swarm_objects, swarm_specs
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import Routes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import retry_while_removing

routes = Routes()


@routes.add("GET", "/networks")
async def networks(call: Call) -> list[Json]:
    return [swarm_objects.network(each) for each in await lookup.networks(call.managers, call.filters())]


@routes.add("GET", "/networks/{name}")
async def network(call: Call) -> Json:
    return swarm_objects.network(await lookup.network(call.managers, call.name))


@routes.add("POST", "/networks/create", status=201)
async def create(call: Call) -> Json:
    with parsing("the network"):
        spec = swarm_specs.read_overlay(await call.json())
    made = (await call.managers.control.CreateNetwork(control.CreateNetworkRequest(spec=spec))).network
    return {"Id": made.id, "Warning": "\n".join(option_warnings(spec.options))}


@routes.add("DELETE", "/networks/{name}", status=204)
async def remove(call: Call) -> None:
    found = await lookup.network(call.managers, call.name)

    async def is_being_removed() -> bool:
        return not await lookup.has_services(call.managers, found.id)

    request = control.RemoveRequest(reference=found.id, force=True)  # Docker's command line asks before ingress goes
    await retry_while_removing(lambda: call.managers.control.RemoveNetwork(request), is_being_removed)
