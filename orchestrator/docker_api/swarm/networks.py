"""The swarm's networks."""

from __future__ import annotations

from swarm.errors import InvalidArgument
from swarm.specs.networks import set_options
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects
from orchestrator.docker.parts import Json, understood
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import Routes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import once_stopped

routes = Routes()


def _spec(body: Json) -> types.NetworkSpec:
    driver, ranges = body.get("Driver") or "overlay", (body.get("IPAM") or {}).get("Config") or [{}]
    if driver != "overlay" or len(ranges) > 1:
        raise InvalidArgument(
            f"driver {driver}: the swarm has overlay networks only; say --driver overlay"
            if driver != "overlay"
            else "a network has one subnet"
        )
    if body.get("EnableIPv6"):
        raise InvalidArgument("overlay networks have addresses of IPv4 only")
    spec = types.NetworkSpec(
        name=body.get("Name", ""),
        labels=body.get("Labels") or {},
        driver=driver,
        subnet=ranges[0].get("Subnet", ""),
        gateway=ranges[0].get("Gateway", ""),
        internal=body.get("Internal", False),
        attachable=body.get("Attachable", False),
        ingress=body.get("Ingress", False),
    )
    set_options(spec, body.get("Options") or {})
    return spec


@routes.add("GET", "/networks")
async def networks(call: Call) -> list[Json]:
    return [swarm_objects.network(each) for each in await lookup.networks(call.managers, call.filters())]


@routes.add("GET", "/networks/{name}")
async def network(call: Call) -> Json:
    return swarm_objects.network(await lookup.network(call.managers, call.name))


@routes.add("POST", "/networks/create", status=201)
async def create(call: Call) -> Json:
    with understood("the network"):
        spec = _spec(await call.json())
    made = (await call.managers.control.CreateNetwork(control.CreateNetworkRequest(spec=spec))).network
    return {"Id": made.id, "Warning": ""}


@routes.add("DELETE", "/networks/{name}", status=204)
async def remove(call: Call) -> None:
    found = await lookup.network(call.managers, call.name)

    async def is_leaving() -> bool:
        return not await lookup.has_services(call.managers, found.id)

    request = control.RemoveRequest(reference=found.id, force=True)  # Docker's command line asks before ingress goes
    await once_stopped(lambda: call.managers.control.RemoveNetwork(request), is_leaving)
