"""Finds the declaration of a volume. Pure."""

from swarm.v1.types_pb2 import Volume, VolumeSpec

from orchestrator.core.store import Snapshot


def volume_named(snapshot: Snapshot, name: str) -> Volume:
    """The volume's declaration, or a blank one."""
    return snapshot.volumes.by_name(name) or Volume(spec=VolumeSpec(name=name))
