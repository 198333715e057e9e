"""Compares the services before and after a change, and finds the data that it would leave behind. Pure.

Data is left behind if its service no longer finds it at its path. `left_mounts` is the only such comparison. It reads specs,
so only the managers and the nodes know whether the storage has files: see `orchestrator.core.volumes.emptying`.

Nothing says whether a service was renamed. So a removed service is compared with every new one. A service that only drops
out of the files keeps running with its data, and is compared only with the new services of its image.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from pathlib import PurePosixPath
from posixpath import join, normpath, relpath
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import and_more
from swarm.specs.images.references import repository_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.anonymous import was_anonymous_at
from swarm.specs.storage.volumes import binds, volume_mounts
from swarm.specs.storage.writers import holds_data, image_volume, may_hold_data, source_of
from swarm.v1.types_pb2 import MOUNT_TYPE_VOLUME, Mount, ServiceSpec

MAX_NAMED = 3  # paths in a refusal
HELD_VOLUMES = "/.volumes/"  # mounts in here only keep a pod on the node of the volumes that its other containers use


class LeftMount(NamedTuple):
    """A mount whose data its service would no longer find."""

    before: ServiceSpec
    old: Mount  # of a volume, or of a directory of the host
    after: ServiceSpec | None  # the service itself, or a new one in its place; None: it is removed
    new: Mount | None = (
        None  # the volume that the path gets instead, which may be anonymous or a directory of the image
    )
    changed_path: str = ""  # the mount stays, but the service's settings no longer name this path, or begin to
    is_last: bool = False  # no service mounts the source any more
    is_passed_on: bool = False  # a new service has the data at the same path


class _Heir(NamedTuple):
    """A service after the change, with its mounts by their paths."""

    spec: ServiceSpec
    mounts: dict[str, Mount]


def left_mounts(
    current: Sequence[ServiceSpec],
    wanted: Sequence[ServiceSpec],
    *,
    prune: bool = False,
    anonymous: Mapping[str, Sequence[Mount]] = frozendict(),
) -> Iterator[LeftMount]:
    """The mounts of the `current` services whose data the `wanted` ones would leave behind.

    `prune`: the other services are removed. `anonymous`: the anonymous volumes with data, by the name of their service."""
    known = {spec.name for spec in current}
    named = {spec.name: _Heir(spec, _mounts_by_path(spec)) for spec in wanted}
    added = [heir for name, heir in named.items() if name not in known]
    staying = [spec for spec in current if spec.name not in named and not prune]
    mounted = {source_of(spec, mount) for spec in (*wanted, *staying) for mount in spec.task.container.mounts}
    in_use = {source_of(spec, mount) for spec in wanted for mount in volume_mounts(spec.task)}
    for before in current:
        own, new_ones = named.get(before.name), [each for each in added if is_job(each.spec) == is_job(before)]
        heirs = [own] if own else [each for each in new_ones if prune or _has_same_image(before, each.spec)]
        for old in _data_mounts(before):
            source = source_of(before, old)
            is_passed_on = any(
                _keeps(before, old, each) and not _seen_in(each, old.target).read_only for each in new_ones
            )
            own_spec = own.spec if own else None
            left = LeftMount(before, old, own_spec, is_last=source not in mounted, is_passed_on=is_passed_on)
            if own is not None and _keeps(before, old, own):
                continue
            replacing = _replacing(before, old, heirs) if own or source not in in_use else []
            yield from (left._replace(after=after, new=new) for after, new in replacing)
            if not replacing and (own or prune):
                yield left
        for old in anonymous.get(before.name, ()):
            for after in heirs:  # a new service cannot inherit it, and only its image knows whether it has that path
                new = after.mounts.get(normpath(old.target)) or image_volume(old.target)
                is_replaced = new.type == MOUNT_TYPE_VOLUME and (new.source or after is not own)
                if is_replaced and old.source not in in_use:
                    yield LeftMount(before, old, after.spec, new)
        yield from _with_changed_paths(before, [own] if own else new_ones)


def unmounted_warnings(found: Iterable[LeftMount]) -> Iterator[str]:
    """A warning for each volume that a service no longer gets at any path."""
    users: dict[tuple[str, str], dict[str, None]] = {}
    for before, old, after, *_ in found:
        kept = {each.source for each in volume_mounts(after.task)} if after else set()
        if after and old in volume_mounts(before.task) and binds(old.volume.spec) and old.source not in kept:
            users.setdefault((old.source, old.target), {})[after.name] = None
    for (volume, target), names in users.items():
        verb = "gets" if len(names) == 1 else "get"
        yield f"{' and '.join(names)} no longer {verb} the volume {volume} at {target}; the data stays in that volume"


def place_of(spec: ServiceSpec, mount: Mount) -> str:
    """What the mount shows: VOLUME, VOLUME/SUBPATH, or a path of the host. Empty if it has no source."""
    source, subpath = source_of(spec, mount), mount.volume.subpath
    return normpath(f"{source}/{subpath}") if source and subpath else source


def volume_of(place: str) -> str:
    """The name of the volume in a place. Empty for a path of the host."""
    return place.partition("/")[0]


def _data_mounts(spec: ServiceSpec) -> list[Mount]:
    return [each for each in spec.task.container.mounts if each.source and may_hold_data(each)]


def _mounts_by_path(spec: ServiceSpec) -> dict[str, Mount]:
    return {normpath(each.target): each for each in spec.task.container.mounts}


def _keeps(before: ServiceSpec, old: Mount, after: _Heir) -> bool:
    """Whether `after` finds the same files at the mount's path."""
    return place_of(after.spec, _seen_in(after, old.target)) == place_of(before, old)


def _replacing(before: ServiceSpec, old: Mount, heirs: Iterable[_Heir]) -> list[tuple[ServiceSpec, Mount]]:
    """The services that get another volume at the mount's path, each with that volume.

    A user who removes a mount, or mounts a tmpfs or a directory of the host in its place, has asked for that.
    But no Compose file has the mount that brought back an anonymous volume, so its removal is no such request."""
    found, path = [], normpath(old.target)
    for after in heirs:
        if (
            path in after.mounts
            or _gets_other_target(old, before, after.spec)
            or was_anonymous_at(old.source, old.target)
        ):
            new = _seen_in(after, path)
            if new.type == MOUNT_TYPE_VOLUME and not _keeps(before, old, after):
                found.append((after.spec, new))
    return found


def _gets_other_target(old: Mount, before: ServiceSpec, after: ServiceSpec) -> bool:
    """Whether the service wrote through the mount, and now mounts its source at a new path."""

    def targets(spec: ServiceSpec) -> set[str]:
        return {normpath(each.target) for each in spec.task.container.mounts if each.source == old.source}

    is_written = not (old.read_only or old.target.startswith(HELD_VOLUMES))
    return is_written and bool(targets(after) - targets(before))


def _seen_in(heir: _Heir, path: str) -> Mount:
    """What a path shows: its mount, a part of the mount above it, or what the image provides."""
    path, targets = normpath(path), heir.mounts
    if path in targets:
        return targets[path]
    for parent in map(str, PurePosixPath(path).parents):
        if parent in targets:
            part = deepcopy(targets[parent])
            part.target, part.volume.subpath = path, join(part.volume.subpath, relpath(path, parent))
            return part
    return image_volume(path)


def _has_same_image(one: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether their images differ at most in their versions."""
    return repository_of(one.task.container.image) == repository_of(other.task.container.image)


def _with_changed_paths(before: ServiceSpec, heirs: Iterable[_Heir]) -> Iterator[LeftMount]:
    """The mounts that stay, with each path in the settings that may send the program to another directory."""
    written = [each for each in _data_mounts(before) if holds_data(each) and not each.read_only]
    targets = {normpath(each.target) for each in written}
    for after in heirs:
        if kept := [old for old in written if _keeps(before, old, after)]:
            paths = sorted(_changed_paths(before, after, targets))
            yield from (LeftMount(before, old, after.spec, changed_path=path) for path in paths for old in kept)


def _changed_paths(before: ServiceSpec, after: _Heir, targets: set[str]) -> set[str]:
    """The paths in the mounts at `targets` that the settings no longer name. If there are none, those that they begin to name.

    A new setting that names a mount itself only spells out the default. One that leads outside may override it."""

    def inside(settings: Iterable[tuple[str, str]]) -> set[str]:
        return {path for _, path in settings if not targets.isdisjoint((path, *map(str, PurePosixPath(path).parents)))}

    old, new = _path_settings(before), _path_settings(after.spec)
    known = {name for name, _ in old}
    added = {path for name, path in new if name and name not in known and _may_get_data(after, path)}
    return inside(old) - inside(new) or (inside(new) | added) - inside(old) - targets


def _path_settings(spec: ServiceSpec) -> list[tuple[str, str]]:
    """The absolute paths in the container's variables, command and arguments, each with the name before its `=`."""
    container = spec.task.container
    words = (word.rpartition("=") for word in (*container.env, *container.command, *container.args))
    return [(name, normpath(value)) for name, _, value in words if value.startswith("/")]


def _may_get_data(heir: _Heir, path: str) -> bool:
    """Whether a program could keep data at the path. It cannot in the system's directories, or in what it only reads."""
    container = heir.spec.task.container
    files = {normpath(each.target) for each in (*container.secrets, *container.configs)}
    is_given = path in files or PurePosixPath(path).is_relative_to("/etc")
    return not is_given and may_hold_data(image_volume(path)) and not _seen_in(heir, path).read_only


def emptying_refusal(emptied: Sequence[str]) -> FailedPrecondition:
    """The error for a change that would hide data. `emptied` has a sentence for each path that would get an empty volume."""
    named = "; ".join(emptied[:MAX_NAMED]) + and_more(emptied, MAX_NAMED)
    return FailedPrecondition(f"{named}. Nothing was changed; mount the data again, or add --yes to start empty")
