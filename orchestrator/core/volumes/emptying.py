"""Says whether a change would give a service an empty volume in the place of its files. That is usually a typing error. Pure.

A node's report never calls a volume empty while a task uses it. So the API asks the nodes, and passes their answers as `empty`.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass
from posixpath import normpath

from swarm.basics.names import STACK_LABEL
from swarm.specs.storage.replacements import ReplacedMount, place_of, replaced_mounts, volume_of
from swarm.specs.storage.volumes import is_cache, is_directory, plugin_of
from swarm.specs.storage.writers import image_volume
from swarm.specs.templates import expanded, values_of
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    TASK_STATE_RUNNING,
    TASK_STATE_STARTING,
    Mount,
    Service,
    ServiceSpec,
    Task,
    VolumeSpec,
)

from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import has_run
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.contents import candidates
from orchestrator.core.volumes.directories import directories_of_service
from orchestrator.core.volumes.slots import has_no_files


@dataclass(frozen=True)
class Replacement:
    """A path that gets another volume. A name with placeholders makes one for each slot or node."""

    mounts: ReplacedMount
    old: str  # see `place_of`
    new: str  # empty for an anonymous volume, or a directory of the image
    was_used: bool  # a task may have written there, whatever the nodes have reported so far

    def __str__(self) -> str:
        return self.sentence("would get")

    def sentence(self, verb: str) -> str:
        kind = "volume" if self.new == volume_of(self.new) else "directory"
        new = f"the empty {kind} {self.new}" if self.new else "an empty anonymous volume"
        if not self.new and self.mounts.new not in self.mounts.after.task.container.mounts:
            new = "an empty directory"
        return f"{self.mounts.after.name} {verb} {new} at {self.mounts.new.target}, but its data is in {self.old}"


def replacements(snapshot: Snapshot, wanted: Sequence[ServiceSpec]) -> list[Replacement]:
    """The mounts whose storage a deployment replaces. `wanted` are services of one stack."""
    stack = wanted[0].labels.get(STACK_LABEL) if wanted else None
    current = [each.spec for each in snapshot.services if stack and each.spec.labels.get(STACK_LABEL) == stack]
    return replacements_between(snapshot, current, wanted)


def replacements_between(
    snapshot: Snapshot, current: Sequence[ServiceSpec], wanted: Sequence[ServiceSpec]
) -> list[Replacement]:
    """The mounts whose storage changes from `current` to `wanted`.

    `current` are the specs of stored services. Caches are left out."""
    return [
        each
        for mounts in _replaced_with_anonymous(snapshot, current, wanted)
        for service in snapshot.services.named(mounts.before.name)
        if not is_cache(_storage(snapshot, mounts.old), _storage(snapshot, mounts.new))
        for each in _by_name(snapshot, service, mounts)
    ]


def _replaced_with_anonymous(
    snapshot: Snapshot, current: Sequence[ServiceSpec], wanted: Sequence[ServiceSpec]
) -> Iterator[ReplacedMount]:
    """The mounts that the `wanted` specs replace, including anonymous volumes with data.

    No spec names an anonymous volume with data. Its service loses it to a named volume at its path, or to a new name."""
    yield from replaced_mounts(current, wanted)
    for service in (each for spec in current for each in snapshot.services.named(spec.name)):
        written = {each.volume.target: each.name for each in anonymous.of_service(snapshot, service)}
        for target, name in sorted(written.items()):
            before = deepcopy(service.spec)
            del before.task.container.mounts[:]
            before.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=name, target=target)
            others = [spec for spec in current if spec.name != before.name]
            for each in replaced_mounts([before, *others], [_with_mount_at(spec, target) for spec in wanted]):
                if each.before is before and (each.new.source or each.after.name != before.name):
                    yield each


def _with_mount_at(spec: ServiceSpec, target: str) -> ServiceSpec:
    if any(normpath(each.target) == target for each in spec.task.container.mounts):
        return spec
    changed = deepcopy(spec)
    changed.task.container.mounts.append(image_volume(target))
    return changed


def _by_name(snapshot: Snapshot, service: Service, mounts: ReplacedMount) -> Iterator[Replacement]:
    old, new = place_of(mounts.before, mounts.old), place_of(mounts.after, mounts.new)
    if ".Task.ID" in old or ".Task.Name" in old:
        return  # each task starts empty anyway
    is_used = {} if "{{" in old + new else {(old, new): False}
    for task in snapshot.tasks.of_service(service.id):
        if node := snapshot.nodes.get(task.node_id):
            values = values_of(task, mounts.before, node.description)
            names = expanded(old, values), expanded(new, values)
            is_empty = has_no_files(snapshot, node, volume_of(names[0]))
            has_written = _has_mounted(snapshot, task, mounts.old) and not is_empty
            is_used[names] = is_used.get(names, False) or has_written
    for (one, other), was_used in sorted(is_used.items()):
        if one != other:
            yield Replacement(mounts, one, other, was_used)


def _has_mounted(snapshot: Snapshot, task: Task, mount: Mount) -> bool:
    has_started = has_run(task) or task.status.state in (TASK_STATE_STARTING, TASK_STATE_RUNNING)
    revision = snapshot.revisions.get(task.revision_id) if has_started else None
    return revision is not None and any(each.source == mount.source for each in revision.spec.task.container.mounts)


def _storage(snapshot: Snapshot, mount: Mount) -> VolumeSpec:
    """The mount's spec of the volume, completed by its declaration."""
    spec = VolumeSpec()
    spec.MergeFrom(mount.volume.spec)
    if declared := snapshot.table(kinds.VOLUME).by_name(mount.source):
        spec.MergeFrom(declared.spec)
    return spec


def emptied(snapshot: Snapshot, found: Iterable[Replacement], empty: Collection[str] = ()) -> list[Replacement]:
    """The replacements that would leave a mount without its files.

    `empty`: the volumes and subpaths in which the nodes have just found no file."""
    return [each for each in found if had_files(snapshot, each, empty) and _starts_empty(snapshot, each, empty)]


def had_files(snapshot: Snapshot, replacement: Replacement, empty: Collection[str]) -> bool:
    mounts, name = replacement.mounts, replacement.old
    if mounts.old.type != MOUNT_TYPE_VOLUME:
        services = snapshot.services.named(mounts.before.name)
        return any(each.data.name == name for one in services for each in directories_of_service(snapshot, one))
    if name in empty or _storage(snapshot, mounts.old).options.get("type") == "tmpfs":
        return False
    return replacement.was_used or _has_contents(snapshot, name)


def _starts_empty(snapshot: Snapshot, replacement: Replacement, empty: Collection[str]) -> bool:
    """Whether the new volume of a replacement will be empty.

    Options name storage that exists, such as an NFS export. A plugin makes new storage for a new name."""
    storage = _storage(snapshot, replacement.mounts.new)
    if not is_directory(storage):
        is_new = volume_of(replacement.new) != volume_of(replacement.old)
        return (is_new and bool(plugin_of(storage))) or storage.options.get("type") == "tmpfs"
    return replacement.new in empty or not _has_contents(snapshot, replacement.new)


def _has_contents(snapshot: Snapshot, place: str) -> bool:
    return any(not each.is_empty for each in candidates(snapshot, volume_of(place)))
