"""Describes the data that services would no longer see after a deployment or rollback. Pure.

A database without its files starts empty and looks healthy. So deployments that no user watches (Git pushes, image updates
and rehearsals) stop for anything that this module finds. An interactive deployment gets only the narrower check of
`volumes.emptying`.
"""

from collections.abc import Collection
from pathlib import PurePosixPath

from swarm.specs.storage.replacements import LeftMount, volume_of
from swarm.specs.storage.writers import holds_data, image_volume, source_of, written_data, written_volumes

from orchestrator.core.queries.roles import is_cache_mount, may_keep_data, role_of
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.emptying import (
    VolumeReplacement,
    find_volume_replacements,
    mounts_dropped_by_change,
    mounts_dropped_by_deployment,
    old_volume_had_files,
    replacements_losing_files,
)
from orchestrator.stacks.model import Stack


def describe_data_left_behind(
    snapshot: Snapshot, stack: Stack, *, prune: bool, empty: Collection[str] = ()
) -> list[str]:
    """Returns a sentence for each volume that no service would mount any more, and for each path that would get an
    empty volume.

    A service that may be a database also gets a sentence for any other mount or data path that it loses. `empty` names
    the volumes that are known to have no files."""
    current = [service.spec for service in services_of(snapshot, stack.name)]
    found, said = mounts_dropped_by_change(snapshot, current, stack.services, prune=prune), dict[str, None]()
    sources, named = set(empty), {spec.name for spec in stack.services}
    for each in found:
        name, source = each.before.name, source_of(each.before, each.old)
        if not _may_lose_data(snapshot, each) or (source in empty and not each.changed_path):
            continue
        if each.changed_path:
            cause = f"a setting that names the path {each.changed_path} changes"
            said[f"{name} may look for its data elsewhere, because {cause}"] = None
        elif name in named or prune:
            sources.add(source)
            change = f"start without that data at {each.old.target}" if name in named else "be removed"
            said[f"{name} has data in {source}, and would {change}"] = None
    others = replacements_losing_files(snapshot, find_volume_replacements(snapshot, found), empty)
    return [*said, *(str(each) for each in others if source_of(each.mounts.before, each.mounts.old) not in sources)]


def _may_lose_data(snapshot: Snapshot, left: LeftMount) -> bool:
    """Whether the service has written through the mount, and may be a database or was the last user of that volume."""
    service, source = snapshot.services.by_name(left.before.name), source_of(left.before, left.old)
    if service is None or left.old.read_only or left.is_passed_on or is_cache_mount(snapshot, left.old):
        return False
    role = role_of(snapshot, service)
    if source not in written_data(left.before, is_database=role.is_database):
        return False
    is_outside = left.changed_path and not PurePosixPath(left.changed_path).is_relative_to(left.old.target)
    if is_outside and not holds_data(image_volume(left.changed_path), is_database=role.is_database):
        return False  # the service only names a place for logs or caches
    may_be_database = not role.is_application and may_keep_data(snapshot, service)
    return may_be_database or (left.is_last and source in written_volumes(left.before))


def volumes_replaced_by_rollbacks(snapshot: Snapshot, name: str) -> list[VolumeReplacement]:
    """Returns the mount paths at which a rollback to an earlier release of the stack would mount another volume."""
    earlier = (old.contents.services for old in snapshot.releases.of_stack(name))
    return find_volume_replacements(
        snapshot, (each for specs in earlier for each in mounts_dropped_by_deployment(snapshot, specs, prune=True))
    )


def replaced_volumes_without_files(snapshot: Snapshot, stack: Stack, empty: Collection[str]) -> set[str]:
    """Returns the mount sources of the volumes that have no files, and that `stack` would replace with other volumes.

    `empty` names the volumes that are known to have no files."""
    found = find_volume_replacements(snapshot, mounts_dropped_by_deployment(snapshot, stack.services, prune=True))
    written = {each.mounts.old.source for each in found if old_volume_had_files(snapshot, each, empty)}
    return {each.mounts.old.source for each in found if volume_of(each.new) not in ("", volume_of(each.old))} - written
