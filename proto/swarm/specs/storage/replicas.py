"""What the settings of a service say about the volumes of its replicas. Pure."""

from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.storage.volumes import asks_to_spread
from swarm.v1.types_pb2 import ServiceSpec


def asks_for_own_volumes(spec: ServiceSpec) -> bool:
    """Whether the service is a quorum, or asks for several nodes. Each node has a volume of its own."""
    avoids_itself = any(each.service == spec.name for each in spec.task.placement.avoid)
    return avoids_itself or asks_to_spread(spec) or quorum_of(spec) is not None


def names_slot(spec: ServiceSpec) -> bool:
    """Whether the host name, a variable, the command or a mount differs from slot to slot."""
    container = spec.task.container
    sources = (mount.source for mount in container.mounts)
    texts = (container.hostname, *container.env, *container.command, *container.args, *sources)
    return any(".Task.Slot" in text for text in texts)
