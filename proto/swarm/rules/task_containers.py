"""Describes a task as a `LocalContainer`, so that lists, filters and Docker's JSON have one input for all containers. Pure.

The agent does this for the tasks of its node, and `swarmctl docker-api` for those of the whole swarm.
"""

import json
from collections.abc import Mapping
from itertools import chain

from swarm.basics.names import NO_NETWORK, task_labels, task_name
from swarm.specs.networking.networks import endpoint_id, target_of
from swarm.specs.networking.ports import each_port
from swarm.specs.syntax.wording import enum_word
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types


def as_container(
    task: types.Task,
    spec: types.ServiceSpec,
    networks: Mapping[str, types.Network],
    image_id: str = "",
    image_config: bytes = b"",
) -> containers.LocalContainer:
    """Describes a task as a container.

    `spec` is that of the task's revision, and `networks` are by id. `image_config` is JSON."""
    status, box = task.status, spec.task.container
    container = containers.LocalContainer(
        id=task.id,
        task_id=task.id,
        name=f"{task_name(task.service_name, task.slot, task.node_id)}.{task.id}",
        spec=containers.LocalContainerSpec(task=spec.task),
        created_at=task.meta.created_at,
        image=box.image,
        image_id=image_id,
        image_config=image_config,
        state=containers.LOCAL_CONTAINER_STATE_CREATED,
        error=status.error,
        health=containers.LocalHealth(state=status.health),
        command=_command(box, image_config),
        hostname=box.hostname or task.hostname,
        mounts=map(_mount_point, box.mounts),
    )
    container.spec.task.container.labels.update(task_labels(task))
    if status.state >= types.TASK_STATE_STARTING:
        container.state = containers.LOCAL_CONTAINER_STATE_RUNNING
        container.started_at.CopyFrom(status.running_since if status.HasField("running_since") else status.at)
    if status.state > types.TASK_STATE_RUNNING:
        container.state = containers.LOCAL_CONTAINER_STATE_EXITED
        container.exit_code, container.out_of_memory = status.container.exit_code, status.container.out_of_memory
        container.finished_at.CopyFrom(status.at)
        # As in Docker, an exited container keeps its networks, but has no addresses or ports.
        for network in filter(None, (networks.get(one.network_id) for one in task.attachments)):
            container.endpoints.add(network_id=network.id, network=network.spec.name)
        container.spec.network_mode = next((one.network_id for one in container.endpoints), NO_NETWORK)
        return container
    container.pid = status.container.pid
    container.ports.extend(map(_port, each_port(task.host_ports)))
    container.endpoints.extend(
        _endpoint(task.id, one, networks.get(one.network_id, types.Network())) for one in task.attachments
    )
    modes = chain((one.network_id for one in task.attachments), map(target_of, spec.task.networks))
    container.spec.network_mode = next(modes, NO_NETWORK)
    return container


def _command(box: types.ContainerSpec, image_config: bytes) -> list[str]:
    if box.command:
        return [*box.command, *box.args]
    image = json.loads(image_config or b"{}")
    return [*(image.get("Entrypoint") or ()), *(box.args or image.get("Cmd") or ())]


def _mount_point(mount: types.Mount) -> containers.MountPoint:
    return containers.MountPoint(
        type=mount.type,
        name=mount.source if mount.type == types.MOUNT_TYPE_VOLUME else "",
        source=mount.source,
        target=mount.target,
        read_only=mount.read_only,
        propagation=mount.propagation,
    )


def _port(port: types.PortConfig) -> containers.LocalPort:
    return containers.LocalPort(
        protocol=enum_word(types.PortProtocol.DESCRIPTOR, port.protocol) or "tcp",
        container_port=port.target_port,
        host_port=port.published_port,
        host_ip=port.host_ip,
    )


def _endpoint(task_id: str, attachment: types.NetworkAttachment, network: types.Network) -> containers.LocalEndpoint:
    address, _, prefix = attachment.address.partition("/")
    return containers.LocalEndpoint(
        network_id=attachment.network_id,
        network=network.spec.name or attachment.network_id,
        endpoint_id=endpoint_id(task_id, attachment.network_id),
        address=address,
        asked_address=address,
        prefix_length=int(prefix or 32),
        gateway=network.gateway,
        mac=attachment.mac,
        aliases=attachment.aliases,
    )
