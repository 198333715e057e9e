"""Decides which volumes of earlier tasks a task mounts in place of new anonymous volumes.

An anonymous volume with data outlives its task under a *lasting name*, which contains its service and slot. The managers list
the volumes that a task *inherits* in `Task.inherited`. After a rollback, that list may include a volume that the slot had
stopped using, and that therefore has no lasting name of the slot. This module renames that volume, so that the task mounts
it. The module `anonymous` watches the volumes afterwards.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from posixpath import normpath

from swarm.basics.errors import ResourceExhausted
from swarm.host.paths import exists
from swarm.specs.storage.anonymous import belongs_to, lasting_name, owner_of_anonymous
from swarm.specs.storage.volumes import is_directory
from swarm.specs.storage.writers import may_hold_data
from swarm.v1 import types_pb2 as types

from agent.containers import host_files, settings
from agent.host.file_trees import regular_files
from agent.volumes.store import VolumeStore

TARGET_LABEL = "swarm.target"  # the path in the container
IMAGE_FILES_LABEL = "swarm.image-files"  # whether the volume began with files of the image
TAKEN_BACK_LABEL = "swarm.taken-back"  # it began with files of the image, and an earlier task has written to it


@dataclass
class AnonymousVolumeChoice:
    """The anonymous volumes chosen for a new container. Both fields are keyed by the name `anonymous.TASK.N`."""

    names: dict[str, str] = field(default_factory=dict)  # the lasting volumes that replace new ones
    labels: dict[str, dict[str, str]] = field(default_factory=dict)  # of the new ones


async def reclaim_volumes_after_rollback(
    task: types.Task, volumes: Iterable[settings.VolumeMount], store: VolumeStore
) -> None:
    """Renames each inherited volume that lacks a lasting name of the task's slot, so that the task mounts it.

    A task inherits such volumes only in a rollback. Raises SwarmError if a volume is in use or cannot be renamed."""
    inherited = inherited_volumes_by_target(task)
    for volume in anonymous_volumes_that_may_hold_data(task.id, volumes):
        target = normpath(volume.target)
        name = inherited[target].name if target in inherited else ""
        if (owner := owner_of_anonymous(name)) is None or belongs_to(task, name):
            continue
        new = volume.name if owner.has_image_files else lasting_name(task, target)
        labels = {TARGET_LABEL: target} | (
            {IMAGE_FILES_LABEL: "true", TAKEN_BACK_LABEL: ""} if new == volume.name else {}
        )
        try:
            async with store.lock_unused(name) as path:
                if exists(path) and not exists(store.path(new)):
                    await store.expected.discard(name)
                    await store.change_on_disk(store.add_labels, name, labels)
                    await store.change_on_disk(store.rename, name, new)
        except OSError as error:
            raise ResourceExhausted(
                f"the anonymous volume {name} of an earlier task cannot be renamed for use by this task: {error}"
            ) from error


def choose_anonymous_volumes(
    task: types.Task, volumes: Iterable[settings.VolumeMount], rootfs: Path, store: VolumeStore
) -> AnonymousVolumeChoice:
    """Decides for each anonymous mount whether the container reuses an earlier volume or gets a new one.

    The `pre_start` steps and the restarts of a task get the same volumes. Blocks, because it reads files."""
    choice = AnonymousVolumeChoice()
    inherited = _inherited_lasting_names_by_target(task)
    for volume in anonymous_volumes_that_may_hold_data(task.id, volumes):
        target = normpath(volume.target)
        content = None if volume.options.no_copy else host_files.within(rootfs, volume.target)
        has_image_files = content is not None and any(each.status.st_size for each in regular_files(content))
        is_new = not (has_image_files or exists(store.path(volume.name)))
        if exists(store.path(own := lasting_name(task, target))):
            choice.names[volume.name] = own
        elif target in inherited and (is_new or inherited[target] in store.used_by(task.id)):
            choice.names[volume.name] = inherited[target]
        elif not volume.read_only:
            choice.labels[volume.name] = {TARGET_LABEL: target, IMAGE_FILES_LABEL: str(has_image_files).lower()}
    return choice


def current_volume_name(task: types.Task, volume: settings.VolumeMount, store: VolumeStore) -> str:
    """The current name of a container's anonymous volume, which may have been renamed. Empty if the volume is gone."""
    target = normpath(volume.target)
    inherited = inherited_volumes_by_target(task).get(target, types.AnonymousVolume()).name
    names = (volume.name, lasting_name(task, target), inherited)
    return next((name for name in names if name and exists(store.path(name))), "")


def inherited_volumes_by_target(task: types.Task) -> dict[str, types.AnonymousVolume]:
    """The anonymous volumes that the task inherits from earlier tasks, by mount target.

    For the main task of a pod, `Task.inherited` also lists the volumes of its sidecars. The result omits those."""
    return {
        each.target: each for each in task.inherited if belongs_to(task, each.name) or each.taken_by == task.service_id
    }


def existing_inherited_volume_names(task: types.Task, store: VolumeStore) -> list[str]:
    """The names of the inherited volumes that exist on this node and have a lasting name of the task's own slot."""
    return [name for name in _inherited_lasting_names_by_target(task).values() if exists(store.path(name))]


def _inherited_lasting_names_by_target(task: types.Task) -> dict[str, str]:
    """The names of the inherited volumes, by target. Omits those that `reclaim_volumes_after_rollback` must rename first."""
    return {
        target: each.name for target, each in inherited_volumes_by_target(task).items() if belongs_to(task, each.name)
    }


def anonymous_volumes_that_may_hold_data(
    task_id: str, volumes: Iterable[settings.VolumeMount]
) -> Iterator[settings.VolumeMount]:
    """Yields the container's anonymous volumes that may hold data, and so may outlive the task.

    Omits volumes that are not local directories, that are mounted at system paths, or that only `pre_start` steps mount."""
    for volume in volumes:
        mount = types.Mount(type=types.MOUNT_TYPE_VOLUME, target=volume.target, volume=volume.options)
        number = volume.name.rpartition(".")[2]
        is_own = number.isdigit() and volume.name == settings.anonymous_volume(task_id, number)
        if is_own and is_directory(volume.options.spec) and may_hold_data(mount):
            yield volume
