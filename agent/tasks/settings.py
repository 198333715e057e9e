"""What a task adds to the settings of its container. Pure."""

from __future__ import annotations

from swarm.specs.devices import environment
from swarm.v1 import types_pb2 as types

from agent.containers import settings
from agent.containers.settings import Places
from agent.images.interface import ImageConfig
from agent.runtime.devices import DeviceNode
from agent.runtime.interface import ContainerSettings


def container_settings(
    task: types.Task, spec: types.ServiceSpec, image: ImageConfig, places: Places, devices: tuple[DeviceNode, ...] = ()
) -> ContainerSettings:
    """The settings of a task's container. Raises InvalidArgument if the specs are not valid together."""
    labels = {
        "swarm.task": task.id,
        "swarm.service": task.service_name,
        "swarm.slot": str(task.slot),
        "swarm.node": task.node_id,
    }
    variables = environment(task.resources)
    return settings.container_settings(task.id, spec.task, image, places, devices, environment=variables, labels=labels)
