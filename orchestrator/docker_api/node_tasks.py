"""The tasks that run on a node, among its containers.

Docker's clients expect to see them in `docker ps`, and to read their output and look inside. They may also end one, and the
managers then replace it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any

from swarm.errors import FailedPrecondition, NotFound
from swarm.ids import container_id
from swarm.names import NO_NETWORK, task_labels, task_name
from swarm.specs.networks import target_of
from swarm.specs.wording import enum_word
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

if TYPE_CHECKING:
    from swarm.v1.containers_pb2_grpc import NodeContainersAsyncStub
    from swarm.v1.node_pb2 import LocalTask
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
        return [as_container(each, networks) for each in found.tasks]


_ENDS = {"Stop", "Restart", "Signal", "Remove"}
_CHANGES = {"Start", "Pause", "Unpause", "Rename", "Update", "Changes", "Commit"}


def _command(box: types.ContainerSpec, image: Mapping[str, Any]) -> list[str]:
    if box.command:
        return [*box.command, *box.args]
    return [*(image.get("Entrypoint") or ()), *(box.args or image.get("Cmd") or ())]


def as_container(each: LocalTask, networks: Mapping[str, types.Network]) -> containers.LocalContainer:
    """A task in the words of a container that somebody runs by hand."""
    task, box = each.task, each.spec.task.container
    status, name = task.status, task_name(task.service_name, task.slot, task.node_id)
    modes = chain((one.network_id for one in task.attachments), map(target_of, each.spec.task.networks))
    made = containers.LocalContainer(
        id=task.id,
        name=f"{name}.{task.id}",
        spec=containers.LocalContainerSpec(task=each.spec.task, network_mode=next(modes, NO_NETWORK)),
        created_at=task.meta.created_at,
        image_id=each.image_id,
        image_config=each.image_config,
        state=containers.LOCAL_CONTAINER_STATE_RUNNING,
        pid=status.container.pid,
        started_at=status.running_since if status.HasField("running_since") else status.at,
        health=containers.LocalHealth(state=status.health),
        command=_command(box, json.loads(each.image_config or b"{}")),
        hostname=box.hostname,
    )
    made.spec.task.container.labels.update(task_labels(task))
    if status.state > types.TASK_STATE_RUNNING:  # only its log is left
        made.state, made.error = containers.LOCAL_CONTAINER_STATE_EXITED, status.error
        made.exit_code, made.out_of_memory = status.container.exit_code, status.container.out_of_memory
        made.finished_at.CopyFrom(status.at)
        made.spec.network_mode = NO_NETWORK
        return made
    for port in task.host_ports:
        made.ports.add(
            protocol=enum_word(types.PortProtocol.DESCRIPTOR, port.protocol) or "tcp",
            container_port=port.target_port,
            host_port=port.published_port,
            host_ip=port.host_ip,
        )
    for one in task.attachments:
        address, _, prefix = one.address.partition("/")
        network = networks.get(one.network_id, types.Network())
        made.endpoints.add(
            network_id=one.network_id,
            network=network.spec.name or one.network_id,
            address=address,
            prefix_length=int(prefix or 32),
            gateway=network.gateway,
            mac=one.mac,
            aliases=one.aliases,
        )
    for mount in box.mounts:
        is_volume = mount.type == types.MOUNT_TYPE_VOLUME
        made.mounts.add(
            type=mount.type,
            name=mount.source if is_volume else "",
            source=mount.source,
            target=mount.target,
            read_only=mount.read_only,
        )
    return made
