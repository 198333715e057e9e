"""Finds the paths at which services get another volume, another part of it, or nothing in the place of their data. Pure.

Only the managers and the nodes know whether those volumes have files: see `orchestrator.core.volumes.emptying`.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from pathlib import PurePosixPath
from posixpath import join, normpath, relpath
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import and_more
from swarm.specs.storage.anonymous import was_anonymous_at
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import holds_data, image_volume, is_same_program, repository_of, source_of
from swarm.v1.types_pb2 import MOUNT_TYPE_VOLUME, Mount, ServiceSpec

MAX_NAMED = 3  # paths in a refusal
HELD_VOLUMES = "/.volumes/"  # mounts in here only keep a pod on the node of the volumes that its other containers use


class ReplacedMount(NamedTuple):
    before: ServiceSpec
    old: Mount  # of a named volume, or of a directory of the host
    after: ServiceSpec
    new: Mount  # of a volume, which may be anonymous; a stand-in if the path has no mount any more


def replaced_mounts(current: Sequence[ServiceSpec], wanted: Sequence[ServiceSpec]) -> Iterator[ReplacedMount]:
    """Compares each service with the one of its name.

    A new service may be a renamed one. So it is compared with those that run the same program and are no longer wanted."""
    known, names = {spec.name: spec for spec in current}, {spec.name for spec in wanted}
    dropped = [spec for spec in current if spec.name not in names]
    mounted = {source_of(spec, mount) for spec in wanted for mount in volume_mounts(spec.task)} if dropped else set()
    for after in wanted:
        if after.name in known:
            yield from _between(known[after.name], after)
            continue
        for before in dropped:
            if is_same_program(before, after) or (_has_own_image(before) and _has_own_image(after)):
                yield from (each for each in _between(before, after) if source_of(before, each.old) not in mounted)


def place_of(spec: ServiceSpec, mount: Mount) -> str:
    """What the mount shows: VOLUME, VOLUME/SUBPATH, or a path of the host. Empty if it has no source."""
    source, subpath = source_of(spec, mount), mount.volume.subpath
    return normpath(f"{source}/{subpath}") if source and subpath else source


def volume_of(place: str) -> str:
    """The name of the volume in a place. Empty for a path of the host."""
    return place.partition("/")[0]


def _between(before: ServiceSpec, after: ServiceSpec) -> Iterator[ReplacedMount]:
    """A user who removes a mount, or mounts a tmpfs or a directory of the host in its place, has asked for that.

    But no Compose file has the mount that brought back an anonymous volume, so its removal is no such request."""
    targets = {normpath(each.target): each for each in after.task.container.mounts}
    for old in before.task.container.mounts:
        if not (old.source and holds_data(old)):
            continue
        new = targets.get(normpath(old.target))
        if new is None and (_gets_other_target(old, before, after) or was_anonymous_at(old.source, old.target)):
            new = _seen_at(normpath(old.target), targets)
        if new is not None and new.type == MOUNT_TYPE_VOLUME and place_of(before, old) != place_of(after, new):
            yield ReplacedMount(before, old, after, new)


def _gets_other_target(old: Mount, before: ServiceSpec, after: ServiceSpec) -> bool:
    """Whether the service wrote through the mount, and now mounts its source at a new path."""

    def targets(spec: ServiceSpec) -> set[str]:
        return {normpath(each.target) for each in spec.task.container.mounts if each.source == old.source}

    is_written = not (old.read_only or old.target.startswith(HELD_VOLUMES))
    return is_written and bool(targets(after) - targets(before))


def _seen_at(path: str, targets: Mapping[str, Mount]) -> Mount:
    """What a path without a mount shows: a part of the mount above it, or what the image provides."""
    for parent in map(str, PurePosixPath(path).parents):
        if parent in targets:
            part = deepcopy(targets[parent])
            part.target, part.volume.subpath = path, join(part.volume.subpath, relpath(path, parent))
            return part
    return image_volume(path)


def _has_own_image(spec: ServiceSpec) -> bool:
    """Whether the image is named after the service, as a built one is. It is then renamed with the service."""
    return repository_of(spec).replace("_", "-") == spec.name.lower().replace("_", "-")


def emptying_refusal(emptied: Sequence[str]) -> FailedPrecondition:
    """The error for a change that would hide data. `emptied` has a sentence for each path that would get an empty volume."""
    named = "; ".join(emptied[:MAX_NAMED]) + and_more(emptied, MAX_NAMED)
    return FailedPrecondition(f"{named}. Nothing was changed; mount the data again, or add --yes to start empty")
