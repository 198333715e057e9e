"""Checks the changes of a service's volume mounts. The nodes check again, because only they know a volume's options."""

from collections.abc import Iterator

from swarm.basics.errors import InvalidArgument
from swarm.specs.storage.replacements import left_mounts, unmounted_warnings
from swarm.specs.storage.volumes import differences, volume_mounts
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.store import Snapshot, kinds


def check_mount_options_match_volume(snapshot: Snapshot, new: ServiceSpec, old: ServiceSpec) -> None:
    """Raises InvalidArgument if a mount gets new options that differ from those that the managers store for its volume.

    The stored options would override the mount's."""
    known = [(mount.source, mount.volume.spec.options) for mount in volume_mounts(old.task)]
    for mount in volume_mounts(new.task):
        options, declared = mount.volume.spec.options, snapshot.table(kinds.VOLUME).by_name(mount.source)
        if options and declared and options != declared.spec.options and (mount.source, options) not in known:
            raise InvalidArgument(
                f'volume "{mount.source}" is declared with other options than the volume-opt values of this mount; '
                "remove volume-opt from the mount, or choose another volume name"
            )


def check_volume_options_kept(old: ServiceSpec, new: ServiceSpec) -> None:
    """Raises InvalidArgument if `new` mounts a volume without the driver options that it has in `old`.

    Nodes that do not have the volume yet would create an empty local one."""
    if name := next(_volumes_losing_options(old, new), ""):
        raise InvalidArgument(
            f'the new mount of volume "{name}" has no volume-opt, so the volume would keep its options on nodes that '
            "already have it, and other nodes would create an empty one; "
            "add the previous volume-opt values to the mount, or choose another volume name"
        )


def mount_change_warnings(old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
    """Warns if an update or rollback of one service drops a volume or changes its options."""
    yield from unmounted_warnings(left_mounts([old], [new]))
    kept = {mount.source: mount.volume.spec for mount in volume_mounts(new.task)}
    for mount in volume_mounts(old.task):
        if (name := mount.source) in kept and differences(kept[name], mount.volume.spec):
            yield (
                f"the new options of the volume {name} do not apply on nodes that already have it; "
                "to use them on all nodes, mount a new volume with another name"
            )
    for name in _volumes_losing_options(old, new):  # only a rollback gets here
        yield (
            f"the restored mount of the volume {name} has no volume-opt, so the volume keeps its options on nodes that "
            "already have it, and other nodes create an empty one"
        )


def _volumes_losing_options(old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
    kept = {mount.source: mount.volume.spec for mount in volume_mounts(new.task)}
    for mount in volume_mounts(old.task):
        name, before = mount.source, mount.volume.spec
        if name in kept and before.options and not (kept[name].options or mount.declared.id):
            yield name
