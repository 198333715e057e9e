"""Says whether a change would give a service an empty volume in the place of its files. That is usually a typing error. Pure.

A node's report never calls a volume empty while a task uses it. So the API has the nodes look for files, and passes the
volumes in which they found none as the argument `empty`.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarm.basics.names import STACK_LABEL
from swarm.specs.storage.replacements import LeftMount, left_mounts, place_of, volume_of
from swarm.specs.storage.volumes import is_cache, is_directory, plugin_of
from swarm.specs.templates import expanded, is_for_task, values_of
from swarm.v1.types_pb2 import (
    MOUNT_TYPE_VOLUME,
    TASK_STATE_RUNNING,
    TASK_STATE_STARTING,
    Mount,
    ServiceSpec,
    Task,
    VolumeSpec,
)

from orchestrator.core.queries.roles import is_cache_mount
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import has_run
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.contents import known_contents
from orchestrator.core.volumes.directories import directories_pinning_service
from orchestrator.core.volumes.slots import is_volume_empty_on_node


@dataclass(frozen=True)
class VolumeReplacement:
    """A mount path at which a change replaces the volume with another.

    If a volume's name has placeholders, there is one replacement for each slot or node."""

    mounts: LeftMount
    after: ServiceSpec
    mount: Mount  # the new one
    old: str  # see `place_of`
    new: str  # empty for an anonymous volume, or a directory of the image
    was_used: bool  # a task may have written there, whatever the nodes have reported so far

    def __str__(self) -> str:
        return self.describe("would get")

    def describe(self, verb: str) -> str:
        kind = "volume" if self.new == volume_of(self.new) else "directory"
        new = f"the empty {kind} {self.new}" if self.new else "an empty anonymous volume"
        if not self.new and self.mount not in self.after.task.container.mounts:
            new = "an empty directory"
        return f"{self.after.name} {verb} {new} at {self.mount.target}, but its data is in {self.old}"


def mounts_dropped_by_deployment(snapshot: Snapshot, wanted: Sequence[ServiceSpec], *, prune: bool) -> list[LeftMount]:
    """The mounts whose data a deployment would no longer use. `wanted` are the new specs of one stack's services."""
    stack = wanted[0].labels.get(STACK_LABEL) if wanted else None
    current = [each.spec for each in snapshot.services if stack and each.spec.labels.get(STACK_LABEL) == stack]
    return mounts_dropped_by_change(snapshot, current, wanted, prune=prune)


def mounts_dropped_by_change(
    snapshot: Snapshot, current: Sequence[ServiceSpec], wanted: Sequence[ServiceSpec], *, prune: bool = False
) -> list[LeftMount]:
    """The mounts whose data is no longer used if `wanted` replaces the stored specs `current`.

    The mounts of anonymous volumes that the nodes have reported are checked too."""
    seen = {}
    for service in (each for spec in current for each in snapshot.services.named(spec.name)):
        written = {
            each.volume.target: each.name for each in anonymous.anonymous_volumes_pinning_service(snapshot, service)
        }
        seen[service.spec.name] = [
            Mount(type=MOUNT_TYPE_VOLUME, source=name, target=target) for target, name in sorted(written.items())
        ]
    return list(left_mounts(current, wanted, prune=prune, anonymous=seen))


def find_volume_replacements(snapshot: Snapshot, found: Iterable[LeftMount]) -> list[VolumeReplacement]:
    """The mounts among `found` whose path gets another volume. Caches, whose tasks may start empty, are left out."""
    return [
        each
        for left in found
        if left.after
        and left.new
        and not is_cache(_merged_volume_spec(snapshot, left.old), _merged_volume_spec(snapshot, left.new))
        if not is_cache_mount(snapshot, left.old)
        for each in _replacements_for_each_slot_or_node(snapshot, left, left.after, left.new)
    ]


def _replacements_for_each_slot_or_node(
    snapshot: Snapshot, mounts: LeftMount, after: ServiceSpec, mount: Mount
) -> Iterator[VolumeReplacement]:
    old, new = place_of(mounts.before, mounts.old), place_of(after, mount)
    if is_for_task(old):
        return  # each task starts empty anyway
    is_used = {} if "{{" in old + new else {(old, new): False}
    services = snapshot.services.named(mounts.before.name)
    for task in (task for service in services for task in snapshot.tasks.of_service(service.id)):
        if node := snapshot.nodes.get(task.node_id):
            values = values_of(task, mounts.before, node.description)
            names = expanded(old, values), expanded(new, values)
            is_empty = is_volume_empty_on_node(snapshot, node, volume_of(names[0]))
            has_written = _has_task_started_with_mount(snapshot, task, mounts.old) and not is_empty
            is_used[names] = is_used.get(names, False) or has_written
    for (one, other), was_used in sorted(is_used.items()):
        if one != other:
            yield VolumeReplacement(mounts, after, mount, one, other, was_used)


def _has_task_started_with_mount(snapshot: Snapshot, task: Task, mount: Mount) -> bool:
    has_started = has_run(task) or task.status.state in (TASK_STATE_STARTING, TASK_STATE_RUNNING)
    revision = snapshot.revisions.get(task.revision_id) if has_started else None
    return revision is not None and any(each.source == mount.source for each in revision.spec.task.container.mounts)


def _merged_volume_spec(snapshot: Snapshot, mount: Mount) -> VolumeSpec:
    """The volume's spec from the mount, merged with the spec that the managers store for that volume."""
    spec = VolumeSpec()
    spec.MergeFrom(mount.volume.spec)
    if declared := snapshot.table(kinds.VOLUME).by_name(mount.source):
        spec.MergeFrom(declared.spec)
    return spec


def replacements_losing_files(
    snapshot: Snapshot, found: Iterable[VolumeReplacement], empty: Collection[str] = ()
) -> list[VolumeReplacement]:
    """The replacements that would leave a mount without its files.

    `empty`: the volumes and subpaths in which the nodes have just found no file."""
    return [
        each
        for each in found
        if old_volume_had_files(snapshot, each, empty) and _new_volume_starts_empty(snapshot, each, empty)
    ]


def old_volume_had_files(snapshot: Snapshot, replacement: VolumeReplacement, empty: Collection[str]) -> bool:
    mounts, name = replacement.mounts, replacement.old
    if mounts.old.type != MOUNT_TYPE_VOLUME:
        services = snapshot.services.named(mounts.before.name)
        return any(each.data.name == name for one in services for each in directories_pinning_service(snapshot, one))
    if name in empty or _merged_volume_spec(snapshot, mounts.old).options.get("type") == "tmpfs":
        return False
    return replacement.was_used or _has_files_anywhere(snapshot, name)


def _new_volume_starts_empty(snapshot: Snapshot, replacement: VolumeReplacement, empty: Collection[str]) -> bool:
    """Whether the volume that replaces the old one will be empty.

    A volume with options is assumed to have files, because they name storage that exists, such as an NFS export. A
    tmpfs is empty, and so is a plugin's volume with a new name."""
    storage = _merged_volume_spec(snapshot, replacement.mount)
    if not is_directory(storage):
        is_new = volume_of(replacement.new) != volume_of(replacement.old)
        return (is_new and bool(plugin_of(storage))) or storage.options.get("type") == "tmpfs"
    return replacement.new in empty or not _has_files_anywhere(snapshot, replacement.new)


def _has_files_anywhere(snapshot: Snapshot, place: str) -> bool:
    return any(not each.is_empty for each in known_contents(snapshot, volume_of(place)))
