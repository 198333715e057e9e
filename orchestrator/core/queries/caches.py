"""Finds the named volumes that are caches because of the paths at which they are mounted. Pure.

A *cache* is a volume whose files may be lost, so its tasks may start with an empty one on any node. A *cache path* has
a directory named `cache` or `.cache` in it. Only the managers know this rule, so a node keeps the files of a cache like
those of any other volume.
`roles.is_cache_volume` has the whole rule: it adds that the volume of a database is never a cache.
"""

import re
from collections.abc import Iterator

from swarm.specs.storage.volumes import has_primary, is_cache_path, is_directory, is_single_writer, volume_mounts
from swarm.specs.storage.writers import source_of
from swarm.specs.templates import in_slot, is_for_slot
from swarm.v1.types_pb2 import Mount, Service

from orchestrator.core.store import Snapshot


def find_service_using_as_cache(snapshot: Snapshot, name: str) -> Service | None:
    """The service that uses the volume as a cache, or None. `name` may have placeholders.

    That service must be the only one that mounts the volume, apart from the commands of `service run`. All its mounts
    of it must be writable and at a cache path. The volume must be a plain local directory: it is not limited to one
    writing container, has no copies or backups, and has never been moved."""
    if not snapshot.services.may_mount_as_cache(name):
        return None
    found = list(_mounts_of_volume_except_one_offs(snapshot, name))
    if len({service.id for service, _ in found}) != 1:
        return None
    if not all(_mount_looks_like_cache(snapshot, mount, name) for _, mount in found):
        return None
    return found[0][0]


def _mounts_of_volume_except_one_offs(snapshot: Snapshot, name: str) -> Iterator[tuple[Service, Mount]]:
    for service in snapshot.services.may_mount(name):
        if not service.spec.task.HasField("one_off"):
            mounts = volume_mounts(service.spec.task)
            yield from ((service, each) for each in mounts if _mount_refers_to_volume(service, each, name))


def _mount_refers_to_volume(service: Service, mount: Mount, name: str) -> bool:
    """Whether the mount refers to the volume `name`, either as it is written or with the placeholders filled in."""
    slots = map(int, re.findall(r"\d{1,9}", name)) if is_for_slot(mount.source) else ()
    in_slots = (in_slot(mount.source, service.spec.name, slot) for slot in slots)
    return name in (mount.source, source_of(service.spec, mount), *in_slots)


def _mount_looks_like_cache(snapshot: Snapshot, mount: Mount, name: str) -> bool:
    declared = list(filter(None, (snapshot.volumes.get(mount.declared.id), snapshot.volumes.by_name(name))))
    specs = (mount.volume.spec, *(each.spec for each in declared))
    is_plain = is_directory(*specs) and not is_single_writer(*specs) and not any(map(has_primary, declared))
    return is_plain and not mount.read_only and is_cache_path(mount.target)
