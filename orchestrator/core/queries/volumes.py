"""Finds the declaration of a volume, and says whether a mount pins its tasks to a node or holds data. Pure.

The shared functions `binds` and `holds_data` read only specs, so nodes and clients can use them. The managers also know
which volumes are caches because of their mount paths (`caches`). The functions here add that knowledge.
"""

from collections.abc import Iterable

from swarm.specs.storage.volumes import binds
from swarm.specs.storage.writers import holds_data
from swarm.v1.types_pb2 import Mount, Volume, VolumeSpec

from orchestrator.core.queries.roles import is_cache_mount, is_cache_volume
from orchestrator.core.store import Snapshot


def volume_named(snapshot: Snapshot, name: str) -> Volume:
    """The volume's declaration, or a blank one."""
    return snapshot.volumes.by_name(name) or Volume(spec=VolumeSpec(name=name))


def declaration_of(snapshot: Snapshot, mount: Mount) -> Volume:
    """The declaration of the mount's volume, or a blank one."""
    return snapshot.volumes.get(mount.declared.id) or volume_named(snapshot, mount.source)


def volume_pins_tasks(snapshot: Snapshot, name: str, mounted: Iterable[VolumeSpec]) -> bool:
    """Whether tasks must run on the node that has the volume: it is a local directory, and no cache.

    `mounted` are the volume specs in its mounts."""
    return binds(volume_named(snapshot, name).spec, *mounted) and not is_cache_volume(snapshot, name)


def mount_pins_tasks(snapshot: Snapshot, mount: Mount, declared: Volume | None = None) -> bool:
    """Whether tasks must run on the node that has the mount's volume: it is a local directory, and no cache.

    `declared` is used instead of the mount's declaration, for example to ask about the volume of one slot."""
    declared = declared or declaration_of(snapshot, mount)
    return binds(mount.volume.spec, declared.spec) and not is_cache_mount(snapshot, mount)


def mount_holds_data(snapshot: Snapshot, mount: Mount, *declared: VolumeSpec) -> bool:
    """Like `holds_data`, but False for a volume that is a cache because of its mount path."""
    return holds_data(mount, *declared) and not is_cache_mount(snapshot, mount)
