"""Finds the containers of a node. Docker's clients expect those of tasks among them."""

from collections.abc import Sequence

from swarm.basics.errors import FailedPrecondition
from swarm.v1.containers_pb2 import ContainerRequest, ListContainersRequest, LocalContainer

from orchestrator.docker.containers import is_up
from orchestrator.docker_api.call import Call


async def all_containers(call: Call, *, sizes: bool = False) -> Sequence[LocalContainer]:
    return (await call.node.containers.List(ListContainersRequest(sizes=sizes, tasks=True))).containers


async def container(call: Call, *, sizes: bool = False) -> LocalContainer:
    """The container that the request's path names. Raises NotFound."""
    return await call.node.containers.Get(ContainerRequest(reference=call.name, sizes=sizes, tasks=True))


async def running_container(call: Call) -> LocalContainer:
    """The request's container. Raises NotFound, and FailedPrecondition if the container does not run."""
    found = await container(call)
    if not is_up(found):
        raise FailedPrecondition(f"container {found.id} is not running")
    return found


async def reference(call: Call) -> str:
    """That container's reference for calls other than `Get`, which know a task only by its id. Raises NotFound."""
    return (await container(call)).task_id or call.name
