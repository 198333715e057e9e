"""Removes images and their names: for users, after builds, beyond the limits for garbage, and when the disk is full.

Many images go in small steps. A step holds the store's locks only while it moves their files aside, so tasks start
between two steps, and while the files are deleted. Only the files of a single image go to the trash.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

from swarm.basics.errors import InUse, SwarmError

from agent.host.disk import discard_tree, scratch
from agent.host.trash import TRASH
from agent.images.build.builder import Builder
from agent.images.interface import MayPrune, Pruned, Removed, StoredImage
from agent.images.storage import lookup, pruning
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.layers import KEPT, ImageRecord, Layers
from agent.images.storage.pruning import replaceable, unneeded
from agent.images.storage.rootfs import RootFilesystems

log = logging.getLogger(__name__)

PASSING_ON = 30.0  # seconds after its build in which a deployment publishes an image, or begins to push it
STEP = 25  # images or names that go at once


class Removal:
    """A part of `BuildahImages`. It never removes the layers below a container's root filesystem."""

    def __init__(self, storage: Storage, builder: Builder) -> None:
        self._storage, self._builder = storage, builder
        self._buildah, self._in_use_lock = storage.buildah, storage.in_use_lock

    async def remove(self, reference: str, *, force: bool) -> Removed:
        """Removes a name of an image, or all its names if `reference` is an id.

        Removing the last name removes the image. If containers use it, this raises InUse. With `force` it removes the
        names, and the image itself is deleted when its last container is gone. Raises NotFound if there is no such
        image.
        """
        layers, filesystems = await self._storage.open()
        async with scratch(self._buildah.temporary, discard_tree) as aside, self._in_use_lock:
            record, names = lookup.names_to_remove(layers, reference, self._storage.reference, force=force)
            users = filesystems.users_of(record.id)
            last = set(record.visible_names) <= set(names)
            if users and last and not force:
                if all(user in filesystems.reserved for user in users):
                    raise InUse(
                        f"image {reference} is in use by a build or an export; "
                        "wait for it, or use --force to remove only its name"
                    )
                count = "1 container" if len(users) == 1 else f"{len(users)} containers"
                ids = ", ".join(user[:12] for user in sorted(users)[:3])
                raise InUse(
                    f"image {reference} is in use by {count} on this node ({ids}); "
                    "remove the containers or their service first, or use --force to remove only its name"
                )
            is_held = record.id in self._storage.holds.used
            if is_held and last and not force:
                raise InUse(
                    f"this node keeps the image {reference} for the swarm, because a service may need it; "
                    "remove the service first, or use --force to remove only its name"
                )
            if (users or is_held) and last:
                await self._storage.add_names({f"{KEPT}{record.id}": record.id})
            if last and not users and not is_held:
                await self._storage.remove_images([record.id], aside)
            else:
                await self._remove_names(layers, record, names)
            return Removed(f"sha256:{record.id}", tuple(names), is_deleted=last)

    async def _remove_names(self, layers: Layers, record: ImageRecord, names: Collection[str]) -> None:
        if known := [name for name in names if name not in record.pins]:
            await self._storage.remove_names(known)
        if len(known) < len(names):
            try:
                await layers.set_pins(record.id, [name for name in record.pins if name not in names])
            except OSError as error:
                raise disk_error(error, self._storage.directory) from error

    async def remove_kept(self, layers: Layers, filesystems: RootFilesystems, record: ImageRecord) -> None:
        """Deletes an image that was removed while containers used it, if no container uses it any more."""
        try:
            async with scratch(self._buildah.temporary, discard_tree) as aside, self._in_use_lock:
                if not filesystems.users_of(record.id) and record.id not in self._storage.holds.used:
                    await self._storage.remove_images([record.id], aside)
        except SwarmError as error:
            log.warning("cannot delete the layers of a removed image: %s", error)

    async def prune(self, *, every: bool, allowed: MayPrune = lambda _created_at, _labels: True) -> Pruned:
        """See `ImageStore`."""
        layers, _ = await self._storage.open()

        def choose(used: Collection[str]) -> list[ImageRecord]:
            chosen = unneeded(layers.records(), used, layers.parents(), every=every)
            return [record for record in chosen if allowed(record.created_at, layers.labels(record))]

        # Shared layers return to the cache before they go. They still count for the images, as in `disk_usage`.
        lent = {record.id for record in await self._builder.records() if record.is_lent}
        pruned = await self._prune(choose, lambda: self._storage.holds.used if every else self._storage.holds.published)
        cache = await self._builder.prune(lambda record: not record.shared and allowed(record.used_at, {}))
        reclaimed = pruned.reclaimed_bytes + sum(record.size_bytes for record in cache if record.id in lent)
        cache = [replace(record, size_bytes=0) if record.id in lent else record for record in cache]
        await TRASH.until_empty()
        return Pruned(pruned.images, reclaimed, tuple(cache))

    async def remove_superseded(self) -> None:
        """Removes the older ones of the images whose tags newer builds have taken. Raises InUse like `prune`."""
        layers, _ = await self._storage.open()
        await self._prune(
            lambda used: pruning.superseded(layers.records(), used, layers.superseded_at),
            lambda: self._storage.holds.published,
        )

    async def remove_surplus(self, of_tasks: Collection[str], now: float) -> Pruned:
        """Removes the images and tags that deployments and tasks have left, beyond their limits. Raises InUse like `prune`.

        `of_tasks` are the digests of the images of this node's tasks, also of exited ones."""
        layers, _ = await self._storage.open()

        def choose(used: Collection[str]) -> list[ImageRecord]:
            ours = [one for one in _replaceable(layers, used) if one.pins or layers.is_deployed(one.id)]
            return pruning.surplus(ours, set(filter(None, map(layers.by_digest, of_tasks))), layers.last_used, now)

        for image_id in [record.id for record in layers.records() if len(record.names) > pruning.KEPT_TAGS]:
            async with self._in_use_lock:
                if (record := layers.by_id(image_id)) is not None:
                    names = pruning.surplus_tags(record, layers.deployed_names(record, math.inf))[-STEP:]
                    await self._remove_names(layers, record, names)
                    layers.mark_deployed(record.id, names, by_deployment=False)
        return await self._prune(choose, lambda: self._storage.holds.published)

    async def evict(self, is_enough: Callable[[], bool]) -> Pruned:
        """Removes the build cache, and then unused images that can be pulled again or that deployments left, each least
        recently used first, until `is_enough()` is true. Raises InUse like `prune`."""
        layers, _ = await self._storage.open()
        cache = await self._builder.prune(is_enough=is_enough)
        pruned = await self._prune(partial(_replaceable, layers), lambda: self._storage.holds.needed, is_enough, step=1)
        return replace(pruned, cache=tuple(cache))

    async def _prune(
        self,
        choose: Callable[[Collection[str]], list[ImageRecord]],
        held: Callable[[], Collection[str]],
        is_enough: Callable[[], bool] = lambda: False,
        step: int = STEP,
    ) -> Pruned:
        """Removes the images that `choose` returns until `is_enough()`. It runs in a thread, with the ids that must stay.

        An image stays if it gets used, held or named before its step."""
        layers, filesystems = await self._storage.open()
        needed = self._needed(filesystems, held())
        chosen = await asyncio.to_thread(lambda: [(record, layers.last_used(record)) for record in choose(needed)])
        gone, freed = list[StoredImage](), 0
        for first in range(0, len(chosen), step):
            if is_enough():
                break
            async with (
                scratch(self._buildah.temporary) as aside,
                self._storage.prune_lock.exclusive(),
                self._in_use_lock,
            ):
                needed = self._needed(filesystems, held())
                going = [
                    record
                    for record, used_at in chosen[first : first + step]
                    if record.id not in needed
                    and (layers.by_id(record.id), layers.last_used(record)) == (record, used_at)
                ]
                gone += layers.stored(going)
                freed += await self._storage.remove_images([record.id for record in going], aside)
        return Pruned(tuple(gone), freed)

    def _needed(self, filesystems: RootFilesystems, held: Collection[str]) -> set[str]:
        return {*filesystems.image_users(), *held, *self._storage.holds.awaited}


def _replaceable(layers: Layers, used: Collection[str]) -> list[ImageRecord]:
    deployed = partial(layers.deployed_names, until=time.time() - PASSING_ON)
    found = replaceable(layers.records(), used, layers.parents(), layers.last_used, deployed)
    return [record for record in found if not layers.is_pulled(record.id)]
