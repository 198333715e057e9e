"""What the settings of a service say about the volumes of its replicas. Pure."""

from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.volumes import asks_to_spread, is_directory, volume_mounts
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


def may_share_volume(spec: ServiceSpec) -> bool:
    """Whether the service may have several replicas, and these write to a volume whose name is the same for all tasks."""
    written = (mount for mount in volume_mounts(spec.task) if not mount.read_only and is_directory(mount.volume.spec))
    return most_replicas(spec) > 1 and any(".Task." not in mount.source for mount in written)
