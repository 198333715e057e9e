"""Checks new, changed and removed declarations of volumes. A declaration stores a volume's options on the managers.

A mount may use a volume that was never declared. If such a volume is declared later, and the declaration or the mount has
driver options, the service's next tasks would get other storage. So that declaration is refused while a service uses the
name. (`Mount.declared` refers to the declaration that existed when the service was created, or when its tasks last
changed.)

A volume with backups, or with copies on other nodes, has a *primary node*: the node on which tasks read and write it.
"""

from swarm.basics.errors import FailedPrecondition, InvalidArgument, ResourceExhausted
from swarm.basics.names import is_volume_name
from swarm.specs.storage.volumes import DRIVER, has_primary, is_directory, volume_mounts
from swarm.v1 import types_pb2 as types

from orchestrator.core.objects.backups import check_backup_secret
from orchestrator.core.objects.in_use import check_unused
from orchestrator.core.services.references import check_volume_driver
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.single_writers import check_labelled_volume_has_one_writer
from orchestrator.core.volumes.slots import local_volume_names, nodes_last_using_volume
from orchestrator.core.volumes.usage import mounts_volume

MAX_PATTERNS = 100  # the leader compares each volume with all of them


def check_new(snapshot: Snapshot, spec: types.VolumeSpec) -> None:
    """Checks a new declaration, which must not change the driver or options of a volume that a service uses already.

    Raises SwarmError."""
    if not is_volume_name(spec.name):
        raise InvalidArgument(f"name: {spec.name!r} is too short; a volume's name needs at least two characters")
    check_backup_secret(snapshot, spec.backups)
    check_labelled_volume_has_one_writer(snapshot, spec)
    mounts = [each for one in snapshot.services for each in volume_mounts(one.spec.task) if each.source == spec.name]
    for mount in mounts:
        check_volume_driver(mount, spec)
    if (spec.copies.count or spec.backups.target) and not spec.options:
        check_volume_used_on_at_most_one_node(snapshot, spec.name)
    elif not is_directory(spec, *(mount.volume.spec for mount in mounts)):
        check_unused(
            snapshot, f'volume "{spec.name}" exists already: it', lambda user: mounts_volume(user.task, spec.name)
        )


def check_new_pattern(snapshot: Snapshot, spec: types.VolumeSpec) -> None:
    """Checks that a new volume pattern asks for copies or backups, and that the swarm has room for it.

    A pattern is a name with `*`, whose settings apply to each volume that matches. Raises SwarmError."""
    if not (spec.copies.count or spec.backups.target):
        raise InvalidArgument(f'the pattern "{spec.name}" sets neither copies nor backups; add --copies or --backup-to')
    if len(snapshot.table(kinds.VOLUME_PATTERN)) >= MAX_PATTERNS:
        raise ResourceExhausted(f"a swarm has at most {MAX_PATTERNS} patterns of volumes; remove one first")
    check_backup_secret(snapshot, spec.backups)


def check_update(snapshot: Snapshot, old: types.VolumeSpec, new: types.VolumeSpec) -> None:
    if old.options != new.options or (old.driver or DRIVER) != (new.driver or DRIVER):
        raise InvalidArgument(
            f'options: the driver and options of volume "{old.name}" cannot change; create another volume'
        )
    check_backup_secret(snapshot, new.backups)
    check_labelled_volume_has_one_writer(snapshot, new)
    if new.copies.count or new.backups.target:
        check_volume_used_on_at_most_one_node(snapshot, new.name)


def check_removal(snapshot: Snapshot, volume: types.Volume) -> None:
    """Raises InUse if the volume has a primary node and a service mounts it.

    That includes services that were created before the volume was declared."""
    if has_primary(volume):
        check_unused(snapshot, f'volume "{volume.spec.name}"', lambda user: mounts_volume(user.task, volume.spec.name))


def check_volume_used_on_at_most_one_node(snapshot: Snapshot, name: str) -> None:
    """Raises FailedPrecondition if several nodes have their own data under this volume name.

    Copies and backups need a single primary node."""
    primaries = {
        node_id
        for service in snapshot.services
        if any(source == name or "{{" in source for source in local_volume_names(snapshot, service.spec.task))
        for node_id in nodes_last_using_volume(snapshot, service, name)
    }
    if len(primaries) > 1:
        nodes = " and ".join(sorted(map(snapshot.nodes.name_of, primaries)))
        raise FailedPrecondition(
            f'the volumes "{name}" on {nodes} are different ones, each with its own files; '
            "copies, backups and moves need a volume that only one node uses, so give each replica its own volume name"
        )
