"""The endpoints of services and their tasks."""

import secrets
from collections.abc import Iterable
from typing import Any

from swarm.basics.errors import FailedPrecondition, NotFound, Unavailable
from swarm.basics.ids import container_id
from swarm.basics.names import STACK_LABEL
from swarm.specs.https.closed import closing, newly_closed
from swarm.specs.https.guards import RouteTable, guards_of, prefix_of
from swarm.specs.services import name_of_image
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route

from orchestrator.docker import images, swarm_objects
from orchestrator.docker.credentials import credentials_for_image
from orchestrator.docker.images import as_typed
from orchestrator.docker.loose import Loose, taken
from orchestrator.docker.parts import CONTAINER_SPEC, Json, mount_warnings
from orchestrator.docker.service_spec import ignored_settings, read_spec, with_defaults, with_policies
from orchestrator.docker.service_updates import updated_spec
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.changes import RESOLVE_TIMEOUT, in_sequence, index, retry_while_removing
from orchestrator.docker_api.swarm.networks import repeated_warnings

routes = HttpRoutes()


@routes.add("GET", "/services")
async def services(call: Call) -> list[Json]:
    found = [swarm_objects.service(*each) for each in await lookup.services(call.managers, call.filters())]
    if not call.flag("status"):
        for each in found:
            del each["ServiceStatus"]
    return found


@routes.add("GET", "/services/{name}")
async def service(call: Call) -> Json:
    current, previous = await lookup.service_with_previous(call.managers, call.name)
    found = swarm_objects.service(*current)
    del found["ServiceStatus"]
    spec = (
        with_defaults(found["Spec"], current.summary) if call.flag("insertDefaults") else with_policies(found["Spec"])
    )
    return {**found, "Spec": spec, "PreviousSpec": previous}


@routes.add("POST", "/services/create", status=201)
async def create(call: Call) -> Json:
    body = await call.json()
    spec = read_spec(body)
    spec.hides_platforms = not spec.task.placement.platforms
    spec.docker_defaults = True
    if not spec.name:
        spec.name = f"{name_of_image(spec.task.container.image)}-{secrets.token_hex(3)}"
    request = control.CreateServiceRequest(
        spec=spec, no_resolve_image=bool(spec.task.container.image_digest), login=_credentials(call, spec)
    )
    response = await retry_while_removing(
        lambda: _allowing_local_image(call.managers.control.CreateService, request),
        lambda: lookup.is_removing(call.managers, spec.name),
    )
    return {"ID": response.service.id, "Warnings": [*response.warnings, *await _warnings(call, spec, body)]}


@routes.add("POST", "/services/{name}/update")
async def update(call: Call) -> Json:
    summary, networks = await lookup.service(call.managers, call.name)
    found = summary.service
    request = control.UpdateServiceRequest(reference=found.id, version=index(call), always_write=True)
    body, closed = Loose(), list[str]()
    if call.query.get("rollback") == "previous":
        request.rollback = True
    else:
        body = await call.json()
        request.spec.CopyFrom(updated_spec(body, summary, networks.values(), call.api))
        request.spec.routes.extend(await _closed_while_moving(call, found.spec, request.spec))
        closed += newly_closed([found.spec], [request.spec])
        request.no_resolve_image = bool(request.spec.task.container.image_digest)
        login = _credentials(call, request.spec)
        if login is not None:  # otherwise the service keeps its credentials, whatever `registryAuthFrom` says
            request.login.CopyFrom(login)
    response = await in_sequence(_allowing_local_image(call.managers.control.UpdateService, request))
    return {"Warnings": [*response.warnings, *closed, *await _warnings(call, request.spec, body, networks.values())]}


async def _closed_while_moving(call: Call, old: types.ServiceSpec, new: types.ServiceSpec) -> list[Route]:
    """The closed routes that protect the guarded ones which leave this service.

    `docker stack deploy` updates services one by one, so a guarded route that leaves one may be on its way to another."""
    leaving = {prefix_of(route) for route in old.routes if guards_of(route)} - set(map(prefix_of, new.routes))
    if not leaving or STACK_LABEL not in old.labels:
        return []
    specs = (each.summary.service.spec for each in await lookup.services(call.managers, {}))
    others = [route for spec in specs if spec.name != old.name for route in spec.routes]

    def must_close(before: Route, after: Route) -> bool:
        return prefix_of(before) in leaving and not guards_of(after)

    return closing(RouteTable([*others, *old.routes]), [*others, *new.routes], must_close)


async def _warnings(call: Call, spec: types.ServiceSpec, body: Loose, known: Iterable[types.Network] = ()) -> list[str]:
    return [
        *ignored_settings(spec),
        *mount_warnings(taken(body, f"{CONTAINER_SPEC}.Mounts")),
        *await repeated_warnings(call, (one.network for one in spec.task.networks), known),
    ]


async def _allowing_local_image(
    method: Any, request: control.CreateServiceRequest | control.UpdateServiceRequest
) -> Any:
    """Creates or updates a service, even if no registry has its image.

    As in Docker, an image that no registry has is only worth a warning: it may have been built on the nodes."""
    try:
        return await method(request, timeout=RESOLVE_TIMEOUT)
    except NotFound as error:  # if something else is missing, the second call fails too
        request.no_resolve_image, advice = True, str(error).partition("; ")[2]
    response = await method(request, timeout=RESOLVE_TIMEOUT)
    image = request.spec.task.container.image
    response.warnings.append(
        f"image {image} is not in its registry; only nodes that have it can run its tasks; {advice}"
    )
    return response


def _credentials(call: Call, spec: types.ServiceSpec) -> types.LoginSpec | None:
    """The client's credentials for the image of the service."""
    return credentials_for_image(call.request.headers.get("x-registry-auth", ""), spec.task.container.image)


@routes.add("DELETE", "/services/{name}")
async def remove(call: Call) -> None:
    await call.managers.control.RemoveService(control.RemoveRequest(reference=call.name))


@routes.add("GET", "/tasks")
async def tasks(call: Call) -> list[Json]:
    return [_task(call, each) async for each in lookup.tasks(call.managers, call.filters())]


@routes.add("GET", "/tasks/{name}")
async def task(call: Call) -> Json:
    return _task(call, await lookup.task(call.managers, call.name))


def _task(call: Call, each: lookup.Task) -> Json:
    """Docker's document for a task, with the id that its container has in this API's list of containers."""
    found = swarm_objects.task(*each)
    container = found["Status"].get("ContainerStatus", {})
    if call.host is not None and container.get("ContainerID"):
        container["ContainerID"] = container_id(each.task.id)
    return found


@routes.add("GET", "/distribution/{image}/json")
async def distribution(call: Call) -> Json:
    """Answers Docker's question about an image's digest and platforms.

    Clients write the digest and the platforms into the spec. If a registry does not respond, both are empty here, so that
    the managers ask again and warn."""
    request = control.CheckImagesRequest(images=[call.name])
    try:
        response = await call.managers.control.CheckImages(request, timeout=RESOLVE_TIMEOUT)
    except Unavailable:
        if call.host is None or (await call.host.summary()).control_socket:
            raise  # the host alone does not know the swarm's own images
        return images.distribution(await call.host.images.Resolve(node.ImageRequest(reference=as_typed(call.name))))
    if response.missing:
        raise FailedPrecondition(response.missing[0])
    return images.distribution(response.found[0] if response.found else control.CheckImagesResponse.Image())
