"""Finds the declaration of a volume, and says whether a mount pins its tasks to a node or holds data. Pure.

A volume's *declaration* is its options, as the managers store them. A *cache* is a volume whose files may be lost.

The shared functions `binds` and `holds_data` read only specs, so nodes and clients can use them. The managers also know
which volumes are caches because of their mount paths (`caches`). The functions here take these caches into account.
"""

from collections.abc import Iterable

from swarm.specs.storage.volumes import binds
from swarm.specs.storage.writers import holds_data
from swarm.v1.types_pb2 import Mount, Volume, VolumeSpec

from orchestrator.core.queries.roles import is_cache_mount, is_cache_volume
from orchestrator.core.store import Snapshot


def stored_volume_or_placeholder(snapshot: Snapshot, name: str) -> Volume:
    """The stored volume of this name, or one that has only the name if the managers store none."""
    return snapshot.volumes.by_name(name) or Volume(spec=VolumeSpec(name=name))


def declaration_of(snapshot: Snapshot, mount: Mount) -> Volume:
    """The stored volume that the mount refers to, or one that has only its name if the managers store none."""
    return snapshot.volumes.get(mount.declared.id) or stored_volume_or_placeholder(snapshot, mount.source)


def volume_pins_tasks(snapshot: Snapshot, name: str, mounted: Iterable[VolumeSpec]) -> bool:
    """Whether tasks must run on the node that has the volume, because it is a local directory and not a cache.

    `mounted` are the volume specs in its mounts."""
    return binds(stored_volume_or_placeholder(snapshot, name).spec, *mounted) and not is_cache_volume(snapshot, name)


def mount_pins_tasks(snapshot: Snapshot, mount: Mount, declared: Volume | None = None) -> bool:
    """Whether tasks must run on the node that has the mount's volume, because it is a local directory and not a cache.

    `declared` is used instead of the mount's declaration, for example to ask about the volume of one slot."""
    declared = declared or declaration_of(snapshot, mount)
    return binds(mount.volume.spec, declared.spec) and not is_cache_mount(snapshot, mount)


def mount_holds_data(snapshot: Snapshot, mount: Mount, *declared: VolumeSpec) -> bool:
    """Whether the mount may hold files that must not be lost. Mounts for logs, caches and the like do not."""
    return holds_data(mount, *declared) and not is_cache_mount(snapshot, mount)
