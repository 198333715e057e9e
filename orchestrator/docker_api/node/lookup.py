"""Finds the containers of a node. Docker's clients expect those of tasks among them."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from swarm.basics.errors import FailedPrecondition, NoSuchContainer
from swarm.v1.containers_pb2 import ContainerRequest, ListContainersRequest, LocalContainer

from orchestrator.docker.containers import is_up
from orchestrator.docker_api.call import Call


async def all_containers(call: Call, *, sizes: bool = False) -> Sequence[LocalContainer]:
    return (await call.node.containers.List(ListContainersRequest(sizes=sizes, tasks=True))).containers


async def brief_containers(call: Call) -> Sequence[LocalContainer]:
    """All containers, with only their ids, names, states and networks."""
    return (await call.node.containers.List(ListContainersRequest(tasks=True, brief=True))).containers


async def container(call: Call, *, sizes: bool = False) -> LocalContainer:
    """The container that the request's path names. Raises NotFound."""
    return await call.node.containers.Get(ContainerRequest(reference=call.name, sizes=sizes, tasks=True))


async def running_container(call: Call) -> LocalContainer:
    """The request's container. Raises NotFound, and FailedPrecondition if the container does not run."""
    found = await container(call)
    if not is_up(found):
        raise FailedPrecondition(f"container {found.id} is not running")
    return found


async def on_container[T](call: Call, method: Callable[..., Awaitable[T]], request: Any, **options: Any) -> T:
    """Calls `method` for the request's container. Only a task needs a look-up, because these calls know it only by its id."""
    request.reference = call.name
    try:
        return await method(request, **options)
    except NoSuchContainer:
        request.reference = await reference(call)
        if request.reference == call.name:  # another container is missing, such as one whose network it shares
            raise
    return await method(request, **options)


async def reference(call: Call) -> str:
    """That container's reference for calls other than `Get`, which know a task only by its id. Raises NotFound."""
    return (await container(call)).task_id or call.name
