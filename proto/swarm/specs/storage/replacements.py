"""Finds the paths at which services get another volume in the place of their data. Pure.

Only the managers and the nodes know whether those volumes have files: see `orchestrator.core.volumes.emptying`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from posixpath import normpath
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import and_more
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import holds_data, is_same_program, repository_of, source_of
from swarm.v1.types_pb2 import MOUNT_TYPE_VOLUME, Mount, ServiceSpec

MAX_NAMED = 3  # paths in a refusal


class ReplacedMount(NamedTuple):
    before: ServiceSpec
    old: Mount  # of a named volume, or of a directory of the host
    after: ServiceSpec
    new: Mount  # of a volume, which may be anonymous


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


def _between(before: ServiceSpec, after: ServiceSpec) -> Iterator[ReplacedMount]:
    volumes = {normpath(each.target): each for each in after.task.container.mounts if each.type == MOUNT_TYPE_VOLUME}
    for old in before.task.container.mounts:
        new = volumes.get(normpath(old.target))
        if new is not None and old.source and holds_data(old) and source_of(before, old) != source_of(after, new):
            yield ReplacedMount(before, old, after, new)


def _has_own_image(spec: ServiceSpec) -> bool:
    """A built image is named after its service, so it is renamed with it."""
    return repository_of(spec).replace("_", "-") == spec.name.lower().replace("_", "-")


def emptying_refusal(emptied: Sequence[str]) -> FailedPrecondition:
    """`emptied` has a sentence for each path that would get an empty volume."""
    named = "; ".join(emptied[:MAX_NAMED]) + and_more(emptied, MAX_NAMED)
    return FailedPrecondition(f"{named}. Nothing was changed; mount the data again, or add --yes to start empty")
