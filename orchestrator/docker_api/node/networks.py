"""The networks of a node: its own, and those of the swarm if a manager runs here."""

import asyncio
import time
from contextlib import suppress
from dataclasses import replace

from swarm.basics.errors import (
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from swarm.basics.names import DEFAULT_NETWORK, INGRESS_NETWORK
from swarm.http.messages import sent
from swarm.rules.filters import check_words
from swarm.specs.networking.networks import BUILTIN, check_bridge_name
from swarm.v1 import containers_pb2 as containers
from swarm.v1.control_pb2 import RemoveRequest

from orchestrator.docker.container_spec import read_endpoint
from orchestrator.docker.containers import is_up
from orchestrator.docker.loose import Loose, read_body
from orchestrator.docker.networks import FILTERS, is_wanted, members, network_warnings, read_network, shown_network
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node.lookup import brief_containers
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup, networks

routes = HttpRoutes()
CHANGE_TIMEOUT = 120.0  # seconds
_PRUNED = ("label", "label!", "until")


@routes.add("GET", "/networks/?")
async def list_networks(call: Call) -> list[Json]:
    filters = call.filters(FILTERS)
    check_words(filters, "type", ("builtin", "custom"))

    async def of_swarm() -> list[Json]:
        found: list[Json] = []
        if "swarm" in filters.get("scope", ["swarm"]) and "dangling" not in filters:
            with suppress(Unavailable):  # no manager runs here
                found = await networks.networks(call)
        return found

    local, swarm = await asyncio.gather(
        call.node.containers.ListNetworks(containers.ListLocalNetworksRequest()), of_swarm()
    )
    own = [shown_network(each) for each in local.networks if is_wanted(each, filters)]
    known = {each["Id"] for each in swarm}  # the node shows those that it uses, too
    return [
        *(each for each in own if each["Id"] not in known),
        *(each for each in swarm if each["Name"] not in BUILTIN),
    ]


@routes.add("GET", "/networks/{name}")
async def inspect(call: Call) -> Json:
    found = await _found(call)
    if call.query.get("scope", found["Scope"]) != found["Scope"]:
        raise NotFound(f"network {call.name} not found")
    return {**found, "Containers": members(found["Id"], await brief_containers(call))}


async def _found(call: Call) -> Json:
    """The network that the call names. Of two networks with the same name, the node's own wins."""
    if call.query.get("scope") != "swarm":
        try:
            found = await call.node.containers.GetNetwork(containers.LocalNetworkRequest(reference=call.name))
        except NotFound:
            pass
        else:
            shown = shown_network(found)
            if shown["Scope"] == "swarm":
                with suppress(NotFound):  # a manager has more details of the swarm's networks
                    return await _from_managers(call)
            return shown
    return await _from_managers(call)


async def _from_managers(call: Call) -> Json:
    try:
        found: Json = await networks.network(call)
    except (NotFound, Unavailable) as error:
        raise NotFound(f"network {call.name} not found") from error
    return found


@routes.add("POST", "/networks/create", status=201)
async def create(call: Call) -> Json:
    body = await call.content()
    document = read_body(body)
    if document.get("Driver") == "overlay" or document.get("Scope") == "swarm":
        response: Json = await networks.create(replace(call, request=replace(call.request, body=sent(body))))
        return response
    spec = read_network(document)
    check_bridge_name(spec.name, await _names_in_swarm(call))
    made = await call.node.containers.CreateNetwork(
        containers.CreateLocalNetworkRequest(spec=spec), timeout=CHANGE_TIMEOUT
    )
    return {"Id": made.id, "Warning": "\n".join(network_warnings(spec))}


async def _names_in_swarm(call: Call) -> list[str]:
    """The names of the swarm's networks.

    Empty if no manager responds: a host can create its own networks without the swarm."""
    try:
        return [each["Name"] for each in await networks.networks(call)]
    except SwarmError:
        return []


@routes.add("DELETE", "/networks/{name}", status=204)
async def remove(call: Call) -> None:
    if call.name in BUILTIN:
        raise PermissionDenied(f"{call.name} is a pre-defined network and cannot be removed")
    try:
        await call.node.containers.RemoveNetwork(
            containers.LocalNetworkRequest(reference=call.name), timeout=CHANGE_TIMEOUT
        )
    except NotFound:
        await networks.remove_by_id(call, (await _from_managers(call))["Id"])


@routes.add("POST", "/networks/{name}/connect")
async def connect(call: Call) -> None:
    body = await call.json()
    with parsing("the container"):
        endpoint = read_endpoint(call.name, body.get("EndpointConfig") or Loose())
        request = containers.ConnectNetworkRequest(reference=_container(body), endpoint=endpoint)
    await call.node.containers.Connect(request, timeout=CHANGE_TIMEOUT)


@routes.add("POST", "/networks/{name}/disconnect")
async def disconnect(call: Call) -> None:
    body = await call.json()
    with parsing("the container"):
        request = containers.DisconnectNetworkRequest(
            reference=_container(body), network=call.name, force=bool(body.get("Force"))
        )
    await call.node.containers.Disconnect(request, timeout=CHANGE_TIMEOUT)


def _container(body: Loose) -> str:
    if not body.get("Container"):
        raise InvalidArgument("name the container")
    return str(body["Container"])


@routes.add("POST", "/networks/prune")
async def prune(call: Call) -> Json:
    filters, now = call.filters(_PRUNED), time.time()
    found = (await call.node.containers.ListNetworks(containers.ListLocalNetworksRequest())).networks
    used = {
        name
        for each in await brief_containers(call)
        if is_up(each) or not each.task_id  # an exited task never starts again
        for name in (each.spec.network_mode, *(one.network for one in each.endpoints))
    }
    removed = []
    for each in found:
        if (
            each.spec.driver == "overlay"
            or each.spec.name in BUILTIN
            or each.spec.name in used
            or not is_wanted(each, filters, now)
        ):
            continue
        with suppress(NotFound, FailedPrecondition):
            await call.node.containers.RemoveNetwork(
                containers.LocalNetworkRequest(reference=each.id), timeout=CHANGE_TIMEOUT
            )
            removed.append(each.spec.name)
    with suppress(Unavailable):  # no manager runs here
        for overlay in await lookup.networks(call.managers, {"type": ["custom"]}):
            spec = containers.LocalNetworkSpec(name=overlay.spec.name, labels=overlay.spec.labels)
            kept = spec.name in (DEFAULT_NETWORK, INGRESS_NETWORK, *used)
            if not kept and is_wanted(
                containers.LocalNetwork(spec=spec, created_at=overlay.meta.created_at), filters, now
            ):
                with suppress(NotFound, FailedPrecondition, InUse):
                    await call.managers.control.RemoveNetwork(RemoveRequest(reference=overlay.id))
                    removed.append(spec.name)
    await call.report("network", "prune", reclaimed="0")
    return {"NetworksDeleted": removed or None}
