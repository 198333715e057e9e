"""The swarm's networks."""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress

from swarm.basics.errors import SwarmError
from swarm.specs.networking.options import overlay_warnings
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import swarm_objects, swarm_specs
from orchestrator.docker.parts import Json, ignored, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import retry_while_removing

routes = HttpRoutes()
WARNINGS_TIMEOUT = 10.0  # seconds
DETACH_TIMEOUT = 3.0  # seconds until the managers know that a container has just exited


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
    return {"Id": made.id, "Warning": "\n".join(_warnings(spec))}


def _warnings(spec: types.NetworkSpec) -> list[str]:
    return [*ignored(spec.without_effect), *overlay_warnings(spec.options)]


async def repeated_warnings(call: Call, references: Iterable[str], known: Iterable[types.Network] = ()) -> list[str]:
    """The warnings about these networks, for containers and services, because `docker network create` drops them.

    The `known` networks need no call. Empty if no manager responds: the request itself has succeeded."""
    found = []
    named = {reference: each for each in known for reference in (each.id, each.spec.name)}
    with suppress(SwarmError, TimeoutError):
        async with asyncio.timeout(WARNINGS_TIMEOUT):
            for reference in references:
                spec = (named.get(reference) or await lookup.network(call.managers, reference)).spec
                found += [f"network {spec.name}: {warning}" for warning in _warnings(spec)]
    return found


@routes.add("DELETE", "/networks/{name}", status=204)
async def remove(call: Call) -> None:
    await remove_by_id(call, (await lookup.network(call.managers, call.name)).id)


async def remove_by_id(call: Call, network_id: str) -> None:
    detached_by = time.monotonic() + DETACH_TIMEOUT

    async def is_being_removed() -> bool:
        if time.monotonic() >= detached_by and await lookup.has_containers(call.managers, network_id):
            return False
        return not await lookup.has_services(call.managers, network_id)

    request = control.RemoveRequest(reference=network_id, force=True)  # Docker's command line asks before ingress goes
    await retry_while_removing(lambda: call.managers.control.RemoveNetwork(request), is_being_removed)
