"""The endpoints of containers in the API of a whole swarm: the tasks of all nodes, as if they ran on one host."""

import asyncio
import json
import time
from collections.abc import AsyncGenerator
from contextlib import suppress

from swarm.basics.errors import FailedPrecondition, NoSuchContainer, NotFound
from swarm.http.messages import Document, HttpError
from swarm.rules.task_containers import as_container
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer

from orchestrator.docker import usage
from orchestrator.docker.containers import FILTERS, NODE_NAME, chosen, inspected, is_up, listed
from orchestrator.docker.parts import Json
from orchestrator.docker.swarm_objects import Networks
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.exec import exec_routes
from orchestrator.docker_api.router import HttpRoutes, streamed
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.logs import logs_of

routes, elsewhere = HttpRoutes(), HttpRoutes()

# Endpoints for a single host. The swarm has its own commands for these.
_NODE_ONLY = {
    "containers": "services create, stop and replace its containers (`docker service`); `swarmctl cp` copies files",
    "images": "`swarmctl image` builds and moves images",
    "build": "`swarmctl image build` builds images",
    "volumes": "`swarmctl volume` manages volumes",
    "system": "`swarmctl system df` shows disk usage",
}


@routes.add("GET", "/containers/json")
async def list_containers(call: Call) -> list[Json]:
    managers, filters, now = call.managers, call.filters((*FILTERS, "node")), time.time()
    nodes = {node.id: node async for page in lookup.pages(managers.control.ListNodes, {}) for node in page.nodes}
    found = [
        _container(task, spec, nodes.get(task.node_id, types.Node()), networks)
        async for task, spec, networks in lookup.tasks(managers, {})
        if task.status.container.container_id
    ]
    wanted = chosen(found, filters, all_=call.flag("all"), limit=call.number("limit"), now=now)
    return [listed(each, now) for each in wanted]


@routes.add("GET", "/containers/{name}/json")
async def inspect(call: Call) -> Json:
    return inspected(await _find(call))


@routes.add("GET", "/images/{image}/json")
@routes.add("GET", "/volumes/{name}")
async def not_here(call: Call) -> Json:
    """Responds with 404 for any image or volume.

    `docker inspect` asks for these too, and tries services and networks only if there are none."""
    raise NotFound(
        f"No such image or volume: {call.name}; `swarmctl image` and `swarmctl volume` show those of the swarm"
    )


@routes.add("GET", "/containers/{name}/top")
async def top(call: Call) -> Json:
    return usage.processes(await _sample(call, await _find_running(call), processes=True))


@routes.add("GET", "/containers/{name}/logs")
async def logs(call: Call) -> Document:
    return await logs_of(call, (await _find(call)).id)


@routes.add("GET", "/containers/{name}/stats")
async def stats(call: Call) -> Document:
    return await streamed(_stats(call))


async def _stats(call: Call) -> AsyncGenerator[bytes]:
    """One sample a second, until the container exits. With `stream=0`, only one."""
    found = await _find_running(call)
    previous = None if call.flag("one-shot") else await _sample(call, found)
    yield b""
    while True:
        if previous is not None:
            await asyncio.sleep(usage.PERIOD)
        try:
            sample = await _sample(call, found)
        except FailedPrecondition:
            return
        yield json.dumps(usage.stats(found, sample, previous, time.time())).encode() + b"\n"
        if not call.flag("stream", default=True):
            return
        previous = sample


async def _sample(call: Call, container: LocalContainer, *, processes: bool = False) -> inside.LookResponse:
    """Measures the usage of a task's container. Raises FailedPrecondition if the container has exited."""
    sample = await call.managers.inside.Look(inside.LookRequest(references=[container.id], processes=processes))
    if not sample.tasks:
        raise FailedPrecondition(" ".join(sample.notices) or f"container {container.name} is not running")
    return sample


async def _find_running(call: Call) -> LocalContainer:
    """Finds the container that the call names. Raises NotFound, and FailedPrecondition if the container does not run."""
    found = await _find(call)
    if not is_up(found):
        raise FailedPrecondition(f"container {found.name} is not running")
    return found


async def _find(call: Call) -> LocalContainer:
    """Finds a container by its id, a prefix of its id, or its name: `web.1.ID` or `web.1`. Raises NotFound."""
    managers = call.managers
    for reference in (call.name, call.name.rpartition(".")[2]):
        with suppress(NotFound):
            task, spec, networks = await lookup.task(managers, reference)
            node = await lookup.node(managers, task.node_id) if task.node_id else types.Node()
            found = _container(task, spec, node, networks)
            # The end of `web.3` could also be a prefix of the id of another service's task.
            if reference == call.name or found.name.startswith(call.name):
                return found
    raise NoSuchContainer(f"No such container: {call.name}")


def _container(task: types.Task, spec: types.ServiceSpec, node: types.Node, networks: Networks) -> LocalContainer:
    container = as_container(task, spec, networks, task.status.container.image_digest)
    container.task_id = ""  # this API shows the task's own id, not one of 64 digits
    container.spec.task.container.tty = False  # so that clients expect logs in frames
    container.spec.task.container.labels[NODE_NAME] = node.spec.name or node.description.hostname
    return container


async def _prepare(call: Call, opening: inside.Opening) -> LocalContainer:
    found = await _find_running(call)
    await call.managers.check(opening)
    return found


commands = exec_routes(_prepare, lambda call: call.managers.inside.Connect, {})


async def refuse(call: Call) -> None:
    sentence = next(words for kind, words in _NODE_ONLY.items() if f"/{kind}" in call.request.path)
    raise HttpError("501 Not Implemented", f"this is the API of a swarm, not of one host: {sentence}")


for _method in ("GET", "HEAD", "POST", "PUT", "DELETE"):
    elsewhere.add(_method, f"/({'|'.join(_NODE_ONLY)})(/.*)?")(refuse)
