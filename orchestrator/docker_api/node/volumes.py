"""The volumes of a node. Standalone containers and tasks share them."""

import secrets
from contextlib import suppress

from swarm.basics.errors import FailedPrecondition, InUse, NotFound
from swarm.basics.names import is_superseded_volume
from swarm.rules.filters import is_true
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.volumes import is_directory
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node

from orchestrator.docker.parts import Json
from orchestrator.docker.volumes import ANONYMOUS, FILTERS, is_dangling, is_wanted, read_volume, shown_volume
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import HttpRoutes

routes = HttpRoutes()
CHANGE_TIMEOUT = 300.0  # seconds


async def _list(call: Call, *, services: bool = False) -> node.ListNodeVolumesResponse:
    """The node's volumes, sorted by name. If the request names one, the others may be missing.

    With `services`, the node asks the managers which services use the volumes. If no manager responds, the volumes that
    tasks have used are `unconfirmed`: they may still be in use."""
    request = node.ListNodeVolumesRequest(services=services, without_copies=True, name=call.name)
    found = await call.node.volumes.List(request)
    found.volumes.sort(key=lambda each: each.spec.name)
    return found


@routes.add("GET", "/volumes")
async def list_volumes(call: Call) -> Json:
    filters = call.filters(FILTERS)
    found = await _list(call, services="dangling" in filters)
    wanted = [each for each in found.volumes if is_wanted(each, filters, found.unconfirmed)]
    return {"Volumes": list(map(shown_volume, wanted)), "Warnings": []}


@routes.add("GET", "/volumes/{name}")
async def inspect(call: Call) -> Json:
    for each in (await _list(call)).volumes:
        if each.spec.name == call.name:
            return shown_volume(each)
    raise NotFound(f"get {call.name}: no such volume")


@routes.add("POST", "/volumes/create", status=201)
async def create(call: Call) -> Json:
    """A volume that exists already stays as it is."""
    spec = read_volume(await call.json())
    if not spec.name:
        spec.name = secrets.token_hex(32)
        spec.labels[ANONYMOUS] = ""
    made = await call.node.containers.CreateVolume(spec, timeout=CHANGE_TIMEOUT)
    return shown_volume(
        control.VolumeOnNode(spec=made.spec, mountpoint=made.mountpoint, created_at=made.created_at, tasks=made.users)
    )


@routes.add("DELETE", "/volumes/{name}", status=204)
async def remove(call: Call) -> None:
    """Removes a volume, or refuses at once if it is in use.

    The node would wait for tasks that are stopping, but Docker's clients expect an immediate response."""
    found = await _list(call, services=True)
    for each in found.volumes:
        if each.spec.name == call.name and not is_dangling(each, found.unconfirmed):
            users = ", ".join(each.tasks or (f"service {name}" for name in each.services))
            unknown = "perhaps a stopped service: no manager responds; retry later, or use swarmctl volume rm"
            raise InUse(f"remove {call.name}: volume is in use - [{users or unknown}]")
        if each.spec.name == call.name and each.newest:
            raise InUse(
                f"remove {call.name}: other nodes would keep older contents; use swarmctl volume rm {call.name}"
            )
    try:
        await call.node.volumes.Remove(
            node.RemoveNodeVolumeRequest(name=call.name, keep_copy=True, force=call.flag("force"), without_size=True),
            timeout=CHANGE_TIMEOUT,
        )
    except NotFound as error:
        if not call.flag("force"):
            raise NotFound(f"get {call.name}: no such volume") from error


@routes.add("POST", "/volumes/prune")
async def prune(call: Call) -> Json:
    """Removes unused volumes.

    Without the filter `all`, only anonymous volumes. Volumes with options or a plugin always stay."""
    filters = call.filters(("label", "label!", "all"))
    every = call.api < (1, 42) or True in [is_true(word) for word in filters.pop("all", ())]
    removed, space = [], 0
    found = await _list(call, services=True)
    for each in found.volumes:
        if not is_dangling(each, found.unconfirmed) or not is_wanted(each, filters):
            continue
        is_of_task = owner_of_anonymous(each.spec.name) is not None
        if (
            not (every or is_of_task or ANONYMOUS in each.spec.labels)
            or (is_superseded_volume(each.spec.name) and not is_of_task)
            or not is_directory(each.spec)
            or each.newest
        ):
            continue
        with suppress(NotFound, InUse, FailedPrecondition):
            request = node.RemoveNodeVolumeRequest(name=each.spec.name, keep_copy=True)
            space += (await call.node.volumes.Remove(request, timeout=CHANGE_TIMEOUT)).reclaimed_bytes
            removed.append(each.spec.name)
    await call.report("volume", "prune", reclaimed=str(space))
    return {"VolumesDeleted": removed or None, "SpaceReclaimed": space}
