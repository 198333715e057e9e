"""The endpoints of containers in the API of a whole swarm: the tasks of all nodes, as if they ran on one host."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncGenerator
from contextlib import suppress

from swarm.clock import seconds_of, timestamp
from swarm.errors import FailedPrecondition, NoSuchContainer, NotFound
from swarm.filters import has_name
from swarm.http.messages import Document, HttpError
from swarm.v1 import control_pb2 as control
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types

from orchestrator.docker import tasks
from orchestrator.docker.parts import Json
from orchestrator.docker.tasks import Container
from orchestrator.docker.times import when
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.exec import exec_routes
from orchestrator.docker_api.remote import Managers
from orchestrator.docker_api.router import Routes, streamed
from orchestrator.docker_api.swarm import lookup
from orchestrator.docker_api.swarm.logs import logs_of

routes, elsewhere = Routes(), Routes()

PERIOD = 1.0  # seconds between two measurements
# Endpoints for a single host. The swarm has its own commands for these.
_OF_ONE_HOST = {
    "containers": "services create, stop and replace its containers (`docker service`); `swarmctl cp` copies files",
    "images": "`swarmctl image` builds and moves images",
    "build": "`swarmctl image build` builds images",
    "volumes": "`swarmctl volume` manages volumes",
    "system": "`swarmctl system df` shows the use of disks",
}


@routes.add("GET", "/containers/json")
async def containers(call: Call) -> list[Json]:
    filters = call.filters(tasks.FILTERS)
    has_name(filters)  # refuses a bad pattern even if there are no containers
    every = call.says("all") or call.says("limit") or filters.keys() & {"status", "exited"}
    managers = call.managers
    nodes = {
        node.id: _name_of(node) async for page in lookup.pages(managers.control.ListNodes, {}) for node in page.nodes
    }
    found = [
        Container(task, spec, nodes.get(task.node_id, ""))
        async for task, spec in lookup.tasks_with_specs(managers, {})
        if task.status.container.container_id
    ]
    networks = lookup.by_id(await lookup.networks(managers))
    found = [each for each in found if (every or each.is_running) and tasks.is_wanted(each, filters, networks)]
    found.sort(key=lambda each: seconds_of(each.task.meta.created_at), reverse=True)
    now = time.time()
    return [tasks.listed(each, networks, now) for each in found[: max(0, call.number("limit")) or None]]


@routes.add("GET", "/containers/{name}/json")
async def container(call: Call) -> Json:
    found = await found_container(call.managers, call.name)
    return tasks.inspected(found, lookup.by_id(await lookup.networks(call.managers)))


@routes.add("GET", "/images/{image}/json")
@routes.add("GET", "/volumes/{name}")
async def not_here(call: Call) -> Json:
    """`docker inspect` asks for these too, and goes on to services and networks only if there are none."""
    raise NotFound(
        f"No such image or volume: {call.name}; `swarmctl image` and `swarmctl volume` show those of the swarm"
    )


@routes.add("GET", "/containers/{name}/top")
async def top(call: Call) -> Json:
    found = await running_container(call.managers, call.name)
    return tasks.processes(await _look(call.managers, found, processes=True))


@routes.add("GET", "/containers/{name}/logs")
async def logs(call: Call) -> Document:
    return await logs_of(call, (await found_container(call.managers, call.name)).task.id)


@routes.add("GET", "/containers/{name}/stats")
async def stats(call: Call) -> Document:
    return await streamed(_stats(call))


async def _stats(call: Call) -> AsyncGenerator[bytes, None]:
    """Once a second, until the container ends. With `stream=0`, once."""
    found = await running_container(call.managers, call.name)
    before = None if call.says("one-shot") else await _look(call.managers, found)
    yield b""
    while True:
        if before is not None:
            await asyncio.sleep(PERIOD)
        try:
            now = await _look(call.managers, found)
        except FailedPrecondition:
            return
        used = tasks.usage(now, before, found.name, when(timestamp(time.time())))
        yield json.dumps(used).encode() + b"\n"
        if not call.says("stream", default=True):
            return
        before = now


async def _look(managers: Managers, found: Container, *, processes: bool = False) -> inside.TaskUsage:
    """Raises FailedPrecondition if the container has ended."""
    answer = await managers.inside.Look(inside.LookRequest(references=[found.task.id], processes=processes))
    if not answer.tasks:
        raise FailedPrecondition(" ".join(answer.notices) or f"container {found.name} is not running")
    return answer.tasks[0]


async def running_container(managers: Managers, reference: str) -> Container:
    """Raises NotFound, and FailedPrecondition if the container has ended."""
    found = await found_container(managers, reference)
    if not found.is_running:
        raise FailedPrecondition(f"container {found.name} is not running")
    return found


async def found_container(managers: Managers, reference: str) -> Container:
    """By its id, the beginning of its id, or its name: `web.1.ID` or `web.1`. Raises NotFound."""
    for name in (reference, reference.rpartition(".")[2]):
        with suppress(NotFound):
            answer = await managers.control.GetTask(control.GetRequest(reference=name))
            found = Container(answer.task, answer.revision.spec, "")
            # The end of `web.3` could also begin the id of a task of another service.
            if name == reference or found.name.startswith(reference):
                node = await lookup.node(managers, found.task.node_id) if found.task.node_id else types.Node()
                return found._replace(node=_name_of(node))
    raise NoSuchContainer(f"No such container: {reference}")


def _name_of(node: types.Node) -> str:
    return node.spec.name or node.description.hostname


async def _prepare(call: Call, opening: inside.Opening) -> None:
    opening.reference = (await running_container(call.managers, opening.reference)).task.id
    await call.managers.check(opening)


commands = exec_routes(_prepare, lambda call: call.managers.inside.Connect)


def _add(method: str) -> None:
    @elsewhere.add(method, f"/({'|'.join(_OF_ONE_HOST)})(/.*)?")
    async def refuse(call: Call) -> None:
        sentence = next(words for kind, words in _OF_ONE_HOST.items() if f"/{kind}" in call.request.path)
        raise HttpError("501 Not Implemented", f"this is the API of a swarm, not of one host: {sentence}")


for _method in ("GET", "HEAD", "POST", "PUT", "DELETE"):
    _add(_method)
