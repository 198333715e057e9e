"""The tasks that run on a node, among its containers.

Docker's clients expect to see them in `docker ps`, and to read their output and look inside. They may also end one, and the
managers then replace it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from swarm.errors import FailedPrecondition, NotFound
from swarm.ids import container_id
from swarm.task_containers import as_container
from swarm.v1 import containers_pb2 as containers

if TYPE_CHECKING:
    from swarm.v1.containers_pb2_grpc import NodeContainersAsyncStub
    from swarm.v1.node_pb2_grpc import LocalNodeAsyncStub


class ContainersWithTasks:
    """The service `NodeContainers`, whose `List` and `Get` know tasks too."""

    def __init__(self, own: NodeContainersAsyncStub, membership: LocalNodeAsyncStub) -> None:
        self._own, self._membership = own, membership

    async def List(self, request: containers.ListContainersRequest) -> containers.ListContainersResponse:
        found = await self._own.List(request)
        found.containers.extend(await self._tasks())
        return found

    async def Get(self, request: containers.ContainerRequest) -> containers.LocalContainer:
        try:
            return await self._own.Get(request)
        except NotFound:
            task = await self._task(request.reference)
            if task is None:
                raise
            return task

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._own, name)
        return partial(self._changed, method, name in _ENDS) if name in _CHANGES | _ENDS else method

    async def _changed(self, method: Callable[..., Any], ends: bool, request: Any, **options: Any) -> Any:
        try:
            return await method(request, **options)
        except NotFound as error:
            task = await self._task(request.reference)
            if task is None:
                raise
            if ends and task.pid:
                request.reference = task.id
                return await method(request, **options)
            raise FailedPrecondition(f"container {task.name} belongs to a service; change that instead") from error

    async def _task(self, reference: str) -> containers.LocalContainer | None:
        """By its name, or by the beginning of its id."""
        name = reference.removeprefix("/")
        for each in await self._tasks():
            if name == each.name or (name and any(id_.startswith(name) for id_ in (each.id, container_id(each.id)))):
                return each
        return None

    async def _tasks(self) -> list[containers.LocalContainer]:
        from swarm.v1.node_pb2 import ListLocalTasksRequest

        found = await self._membership.ListTasks(ListLocalTasksRequest())
        networks = {network.id: network for network in found.networks}
        return [as_container(each.task, each.spec, networks, each.image_id, each.image_config) for each in found.tasks]


_ENDS = {"Stop", "Restart", "Signal", "Remove"}
_CHANGES = {"Start", "Pause", "Unpause", "Rename", "Update", "Changes", "Commit"}
