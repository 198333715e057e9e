"""Finds the declaration of a volume, and says whether a mount binds its tasks or holds data. Pure.

`binds` and `holds_data` read only specs, so nodes and clients can use them. The managers also know which volumes are caches by
their paths (`caches`), and the functions here add that.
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


def volume_binds(snapshot: Snapshot, name: str, mounted: Iterable[VolumeSpec]) -> bool:
    """Whether tasks wait for the node that has the volume. `mounted` are the specs that its mounts give it."""
    return binds(volume_named(snapshot, name).spec, *mounted) and not is_cache_volume(snapshot, name)


def mount_binds(snapshot: Snapshot, mount: Mount, declared: Volume | None = None) -> bool:
    """Like `volume_binds`, for one mount. `declared` replaces its declaration, for example with that of one slot's volume."""
    declared = declared or declaration_of(snapshot, mount)
    return binds(mount.volume.spec, declared.spec) and not is_cache_mount(snapshot, mount)


def mount_holds_data(snapshot: Snapshot, mount: Mount, *declared: VolumeSpec) -> bool:
    """Like `holds_data`, but a volume that is a cache by its path holds none."""
    return holds_data(mount, *declared) and not is_cache_mount(snapshot, mount)
