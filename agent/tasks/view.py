"""Describes a task's container in the form in which clients see all containers of a node. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain
from pathlib import Path

from swarm.names import NO_NETWORK, task_labels, task_name
from swarm.specs.networks import target_of
from swarm.specs.ports import port_key
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from agent.containers.events import EXITED, RUNNING
from agent.containers.settings import mount_points

EXITED_STATES = (types.TASK_STATE_COMPLETE, types.TASK_STATE_FAILED, types.TASK_STATE_SHUTDOWN)


def view_of(
    task: types.Task,
    spec: types.ServiceSpec | None,
    status: types.TaskStatus,
    networks: Mapping[str, types.Network],
    volumes: Path,
) -> containers.LocalContainer:
    """The view has no state, and is not listed, until the task has started. `volumes` is their directory."""
    name = f"{task_name(task.service_name, task.slot, task.node_id)}.{task.id}"
    view = containers.LocalContainer(id=task.id, task_id=task.id, name=name, created_at=task.meta.created_at)
    if spec is None:
        return view
    container = spec.task.container
    view.spec.task.CopyFrom(spec.task)
    view.spec.task.container.labels.update(task_labels(task))
    view.spec.network_mode = NO_NETWORK
    view.image, view.hostname, view.pid = container.image, container.hostname, status.container.pid
    view.command[:] = [*container.command, *container.args]
    view.health.state = status.health
    view.started_at.CopyFrom(status.running_since if status.HasField("running_since") else status.at)
    if status.state in EXITED_STATES:  # only its log is left
        view.state, view.error = EXITED, status.error
        view.exit_code, view.out_of_memory = status.container.exit_code, status.container.out_of_memory
        view.finished_at.CopyFrom(status.at)
    elif view.pid:
        view.state = RUNNING
        modes = chain((one.network_id for one in task.attachments), map(target_of, spec.task.networks))
        view.spec.network_mode = next(modes, NO_NETWORK)
        view.ports.extend(map(_port, task.host_ports))
        view.endpoints.extend(_endpoint(one, networks.get(one.network_id, types.Network())) for one in task.attachments)
        view.mounts.extend(mount_points(task.id, container, volumes))
    return view


def _port(port: types.PortConfig) -> containers.LocalPort:
    protocol, number = port_key(port)
    return containers.LocalPort(
        protocol=protocol, container_port=port.target_port, host_port=number, host_ip=port.host_ip
    )


def _endpoint(attachment: types.NetworkAttachment, network: types.Network) -> containers.LocalEndpoint:
    address, _, prefix = attachment.address.partition("/")
    return containers.LocalEndpoint(
        network_id=attachment.network_id,
        network=network.spec.name or attachment.network_id,
        address=address,
        prefix_length=int(prefix or 32),
        gateway=network.gateway,
        mac=attachment.mac,
        aliases=attachment.aliases,
    )
