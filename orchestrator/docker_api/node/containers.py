"""The endpoints that list, inspect, create, change and remove a node's containers."""

import time
from collections.abc import AsyncGenerator, AsyncIterable

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NoSuchContainer, NotFound
from swarm.http.messages import Document
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside

from orchestrator.client.aio import resumed
from orchestrator.docker.container_spec import changed_container, discarded, discarded_changes, read_container
from orchestrator.docker.containers import FILTERS, chosen, is_up, listed, state_of
from orchestrator.docker.images import as_typed, line_of
from orchestrator.docker.loose import Loose
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.exec import ExecInstance, exec_routes
from orchestrator.docker_api.node import dropped_warnings, host_info, lookup
from orchestrator.docker_api.node.images import check_platform
from orchestrator.docker_api.node.lookup import on_container
from orchestrator.docker_api.router import HttpRoutes, error_response, streamed

routes = HttpRoutes()
CREATE_TIMEOUT = 300.0  # seconds; the root file system may be a copy of a large image
STOP_TIMEOUT = 3600.0  # seconds at most, whatever grace period the client sets
DAEMON_RESTART_TIMEOUT = 60.0  # seconds that `wait` gives swarmd to come back
_CONDITIONS = {
    "": containers.WAIT_CONDITION_NOT_RUNNING,
    "not-running": containers.WAIT_CONDITION_NOT_RUNNING,
    "next-exit": containers.WAIT_CONDITION_NEXT_EXIT,
    "removed": containers.WAIT_CONDITION_REMOVED,
}
_PRUNED = ("label", "label!", "until")
_commands: dict[str, ExecInstance] = {}


@routes.add("GET", "/containers/json")
async def list_containers(call: Call) -> list[Json]:
    sizes, now = call.flag("size"), time.time()
    found = await lookup.all_containers(call, sizes=sizes)
    filters = call.filters(FILTERS)
    wanted = chosen(found, filters, all_=call.flag("all"), limit=call.number("limit"), now=now)
    return [listed(each, now, sizes=sizes) for each in wanted]


@routes.add("POST", "/containers/create", status=201)
async def create(call: Call) -> Json:
    document = await call.json()
    if call.api < (1, 40):  # these clients expect that other containers can join
        with parsing("HostConfig"):
            host = document[document.key("HostConfig")] = document.get("HostConfig") or Loose()
            host[host.key("IpcMode")] = host.get("IpcMode") or "shareable"
    spec = read_container(document)
    spec.task.container.image = as_typed(spec.task.container.image)
    await check_platform(call, spec.task.container.image)
    request = containers.CreateContainerRequest(
        name=call.query.get("name", "").removeprefix("/"), spec=spec, platform=call.query.get("platform", "")
    )
    try:
        made = await call.node.containers.Create(request, timeout=CREATE_TIMEOUT)
    except NoSuchContainer as error:
        raise InvalidArgument(str(error)) from error  # after 404, clients would pull the image
    except NotFound as error:
        raise NotFound(f"No such image: {spec.task.container.image}") from error  # clients pull then
    repeated = await dropped_warnings.of_networks(call, spec)
    return {"Id": made.id, "Warnings": [*made.warnings, *discarded(document), *repeated]}


@routes.add("GET", "/containers/{name}/json")
async def inspect(call: Call) -> Json:
    sizes = call.flag("size")
    container = await lookup.container(call, sizes=sizes)
    found = host_info.inspected_here(container, sizes=sizes)
    found["ExecIDs"] = [
        one.id for one in _commands.values() if one.container_id == found["Id"] and not one.is_over
    ] or None
    return found


# ------------------------------------------------------------------------------------------------------------ changes


@routes.add("POST", "/containers/{name}/start", status=204)
async def start(call: Call) -> Document | None:
    began = time.time()
    found = await on_container(call, call.node.containers.Start, containers.ContainerRequest(), timeout=CREATE_TIMEOUT)
    if state_of(found) == "paused":
        raise FailedPrecondition("cannot start a paused container, try unpause instead")
    return error_response(304, "") if seconds_of(found.started_at) < began else None


@routes.add("POST", "/containers/{name}/stop", status=204)
async def stop(call: Call) -> Document | None:
    """A container that is being started is stopped when it runs."""
    began = time.time()
    found = await on_container(call, call.node.containers.Stop, _stop_request(call), timeout=STOP_TIMEOUT)
    return error_response(304, "") if seconds_of(found.finished_at) < began else None


@routes.add("POST", "/containers/{name}/restart", status=204)
async def restart(call: Call) -> None:
    await on_container(call, call.node.containers.Restart, _stop_request(call), timeout=STOP_TIMEOUT)


def _stop_request(call: Call) -> containers.StopContainerRequest:
    request = containers.StopContainerRequest(signal=call.query.get("signal", ""))
    if call.query.get("t"):
        request.timeout.seconds = call.number("t")
    return request


@routes.add("POST", "/containers/{name}/kill", status=204)
async def kill(call: Call) -> None:
    request = containers.SignalContainerRequest(signal=call.query.get("signal", ""))
    await on_container(call, call.node.containers.Signal, request)


@routes.add("POST", "/containers/{name}/pause", status=204)
async def pause(call: Call) -> None:
    await on_container(call, call.node.containers.Pause, containers.ContainerRequest())


@routes.add("POST", "/containers/{name}/unpause", status=204)
async def unpause(call: Call) -> None:
    await on_container(call, call.node.containers.Unpause, containers.ContainerRequest())


@routes.add("POST", "/containers/{name}/rename", status=204)
async def rename(call: Call) -> None:
    name = call.query.get("name", "")
    if not name.strip("/"):
        raise InvalidArgument("Neither old nor new names may be empty")
    await on_container(call, call.node.containers.Rename, containers.RenameContainerRequest(name=name))


@routes.add("POST", "/containers/{name}/update")
async def update(call: Call) -> Json:
    before = await lookup.container(call)
    changes = await call.json()
    with parsing("the changes"):
        request = containers.UpdateContainerRequest(reference=before.id, spec=changed_container(before.spec, changes))
    response = await call.node.containers.Update(request)
    return {"Warnings": [*response.warnings, *discarded_changes(changes)] or None}


@routes.add("DELETE", "/containers/{image}", status=204)  # names of links have slashes, too
async def remove(call: Call) -> None:
    request = containers.RemoveContainerRequest(
        force=call.flag("force"), volumes=call.flag("v"), link=call.flag("link")
    )
    await on_container(call, call.node.containers.Remove, request, timeout=CREATE_TIMEOUT)


@routes.add("POST", "/containers/prune")
async def prune(call: Call) -> Json:
    found = (await call.node.containers.List(containers.ListContainersRequest(sizes=True))).containers
    removed, space = [], 0
    for each in chosen(found, call.filters(_PRUNED), all_=True, now=time.time()):
        if not is_up(each) and await _is_removed(call, each):
            removed.append(each.id)
            space += each.rewritten_bytes
    await call.report("container", "prune", reclaimed=str(space))
    return {"ContainersDeleted": removed or None, "SpaceReclaimed": space}


async def _is_removed(call: Call, each: containers.LocalContainer) -> bool:
    try:
        request = containers.RemoveContainerRequest(reference=each.id, frees_space=True)
        await call.node.containers.Remove(request, timeout=CREATE_TIMEOUT)
    except NotFound, FailedPrecondition:  # it was started or removed meanwhile
        return False
    return True


@routes.add("POST", "/containers/{name}/wait")
async def wait(call: Call) -> Document:
    """The response header confirms that the node is watching. Only then does the client start the container."""
    condition = call.query.get("condition", "")
    if condition not in _CONDITIONS:
        raise InvalidArgument(f"invalid condition: {condition[:80]!r}")
    request = containers.WaitContainerRequest(condition=_CONDITIONS[condition])
    return await on_container(call, lambda named: streamed(_waited(call, named)), request)


async def _waited(call: Call, request: containers.WaitContainerRequest) -> AsyncGenerator[bytes]:
    """Continues if `swarmd` restarts, as the container and its terminal do."""
    watches = False

    def responses(_: object) -> AsyncIterable[containers.WaitContainerResponse]:
        if watches and request.condition == containers.WAIT_CONDITION_NEXT_EXIT:  # it may have exited meanwhile
            request.condition = containers.WAIT_CONDITION_NOT_RUNNING
        return call.node.containers.Wait(request)

    async for response in resumed(responses, request, DAEMON_RESTART_TIMEOUT):
        watches = True
        yield line_of({"StatusCode": response.exit_code}) if response.ended else b""


# --------------------------------------------------------------------------------------------------- commands in containers


async def _prepare(call: Call, opening: inside.Opening) -> containers.LocalContainer:
    found = await lookup.running_container(call)
    if state_of(found) == "paused":
        raise FailedPrecondition(f"Container {found.name} is paused, unpause the container before exec")
    return found


commands = exec_routes(_prepare, lambda call: call.node.inside.Connect, _commands)
