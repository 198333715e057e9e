"""The declaration of a volume, and the command that gives it copies."""

from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    Volume,
    VolumeSpec,
)

from orchestrator.core.queries.advice import origin_of
from orchestrator.core.store import Snapshot, kinds


def volume_named(snapshot: Snapshot, name: str) -> Volume:
    """The volume's declaration, or a blank one."""
    return snapshot.table(kinds.VOLUME).by_name(name) or Volume(spec=VolumeSpec(name=name))


def to_set_copies(snapshot: Snapshot, volume: Volume, count: int, *, failover: str | None = None) -> str:
    """The advice that gives a volume copies. It declares a blank one."""
    if not volume.id:
        return swarmctl("volume create --copies {} --failover {} {}", count, failover, volume.spec.name)
    command = swarmctl("volume update --copies {} --failover {} {}", count, failover, volume.spec.name)
    return origin_of(snapshot, volume.spec.labels).lasting(command)
