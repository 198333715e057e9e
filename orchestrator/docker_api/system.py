"""The system endpoints: ping, version, info and registry login."""

import asyncio
import os
import time

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.http.messages import Document
from swarm.specs.images.registries import PUBLIC_REGISTRY
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ListImagesRequest
from swarm.version import VERSION

from orchestrator.docker import swarm_objects
from orchestrator.docker.containers import counted
from orchestrator.docker.credentials import read_credentials
from orchestrator.docker.info import engine, of_host
from orchestrator.docker.parts import Json
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node import dropped_warnings, host_info
from orchestrator.docker_api.node.lookup import brief_containers
from orchestrator.docker_api.remote import state_of
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import RESOLVE_TIMEOUT

routes = HttpRoutes()


@routes.add("GET", "/_ping")
@routes.add("HEAD", "/_ping")
async def ping(call: Call) -> Document:
    membership = "active/manager"
    if call.host is not None:
        state = await call.host.summary()
        role = "manager" if state.control_socket else "worker"
        membership = f"active/{role}" if state.state == "active" else state.state
    headers = {"Swarm": membership, "Builder-Version": "1", "Cache-Control": "no-cache, no-store, must-revalidate"}
    return Document(b"OK", "text/plain; charset=utf-8", headers=headers)


@routes.add("GET", "/version")
async def version(call: Call) -> Json:
    if call.host is None:
        described = (await lookup.node(call.managers, "self")).description
        return engine(described.architecture, described.kernel, VERSION)
    here = os.uname()
    return engine(here.machine, here.release, VERSION)


@routes.add("GET", "/info")
async def info(call: Call) -> Json:
    if call.host is None:
        return await _from_managers(call)
    state, counts, of_manager = await asyncio.gather(state_of(call.node), _counts(call), _of_own_manager(call))
    return of_host(state.hostname, state, {**host_info.described(time.time()), **counts}, of_manager)


async def _of_own_manager(call: Call) -> Json | SwarmError | None:
    """The part of this host's manager, or its error. None if the host is no manager."""
    try:
        return await _from_managers(call) if (await call.node.summary()).control_socket else None
    except SwarmError as error:
        return error


async def _counts(call: Call) -> Json:
    """The numbers of images and containers for `docker info`.

    If images or containers cannot be listed, `docker info` still shows the rest."""
    try:
        listed, containers = await asyncio.gather(
            call.node.images.List(ListImagesRequest(nameless=True)), brief_containers(call)
        )
    except SwarmError as error:
        return {**counted(()), "Images": 0, "Warnings": [str(error)]}
    return {**counted(containers), "Images": len(listed.images), "Warnings": dropped_warnings.of_endpoints(containers)}


async def _from_managers(call: Call) -> Json:
    managers = call.managers.control

    async def manager_nodes() -> list[types.Node]:
        return [node async for page in lookup.pages(managers.ListNodes, {"role": ["manager"]}) for node in page.nodes]

    found = await asyncio.gather(
        managers.GetInfo(control.GetInfoRequest()), lookup.cluster(call.managers), manager_nodes()
    )
    return swarm_objects.described(*found)


@routes.add("POST", "/auth")
async def check_login(call: Call) -> Json:
    """Checks the credentials of `docker login`, which then stores them on the client's machine."""
    login = read_credentials(await call.json(), PUBLIC_REGISTRY)
    if login is None:
        raise InvalidArgument("a user name and a password are needed")
    asked = call.managers.control if call.host is None else call.host.images
    await asked.CheckLogin(login, timeout=RESOLVE_TIMEOUT)
    return {"Status": "Login Succeeded", "IdentityToken": ""}
