"""Removes images and their names: for users, after builds, and when the disk is full."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

from swarm.errors import InUse, SwarmError

from agent.images.build.builder import Builder
from agent.images.interface import MayPrune, Pruned
from agent.images.storage import lookup, pruning
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.layers import KEPT, Layers, Record
from agent.images.storage.pruning import replaceable, unneeded
from agent.images.storage.rootfs import RootFilesystems

log = logging.getLogger(__name__)

PASSING_ON = 30.0  # seconds after its build in which a deployment publishes an image, or begins to push it


class Removal:
    """A part of `BuildahImages`. It never removes the layers below a container's root filesystem."""

    def __init__(self, storage: Storage, builder: Builder) -> None:
        self._storage, self._builder = storage, builder
        self._buildah, self._in_use_lock = storage.buildah, storage.in_use_lock

    async def remove(self, reference: str, *, force: bool) -> str:
        """Removes a name of an image, or all its names if `reference` is an id. Returns the image's id.

        Removing the last name removes the image. If containers use it, this raises InUse. With `force` it removes the
        names, and the image itself is deleted when its last container is gone. Raises NotFound if there is no such
        image.
        """
        layers, filesystems = await self._storage.open()
        async with self._in_use_lock:
            record, names = lookup.names_to_remove(layers, reference, self._storage.reference, force=force)
            users = filesystems.image_users().get(record.id, set())
            last = set(record.visible_names) <= set(names)
            if users and last and not force:
                if all(user in filesystems.reserved for user in users):
                    raise InUse(
                        f"image {reference} is in use by a build; wait for it, or use --force to remove only its name"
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
                    f"this node keeps the image {reference} for the swarm, because a service runs it or can roll back to it; "
                    "remove the service first, or use --force to remove only its name"
                )
            if (users or is_held) and last:
                await self._buildah.run(layers.driver, ["tag", record.id, f"{KEPT}{record.id}"], f"image {reference}")
                last = False
            # Remove the image if these are its last names, else only the names.
            if last:
                await self._storage.remove_image(record, f"image {reference}")
            else:
                await self._remove_names(layers, record, names)
            return f"sha256:{record.id}"

    async def _remove_names(self, layers: Layers, record: Record, names: Collection[str]) -> None:
        if known := [name for name in names if name not in record.pins]:
            await self._buildah.run(layers.driver, ["rmi", *known], f"image {known[0]}")
        if len(known) < len(names):
            try:
                await layers.set_pins(record.id, [name for name in record.pins if name not in names])
            except OSError as error:
                raise disk_error(error, self._storage.directory) from error

    async def remove_kept(self, layers: Layers, filesystems: RootFilesystems, record: Record) -> None:
        """Deletes an image that was removed while containers used it, if no container uses it any more."""
        async with self._in_use_lock:
            try:
                if filesystems.image_users().get(record.id) or layers.by_id(record.id) is None:
                    return
                if record.id in self._storage.holds.used:
                    return
                await self._storage.remove_image(record)
            except SwarmError as error:
                log.warning("cannot delete the layers of a removed image: %s", error)

    async def prune(self, *, every: bool, allowed: MayPrune = lambda _created_at, _labels: True) -> Pruned:
        """See `ImageStore`. If an image cannot be removed, it is skipped."""
        layers, _ = await self._storage.open()

        def choose(used: Collection[str]) -> list[Record]:
            held = self._storage.holds.used if every else self._storage.holds.published
            chosen = unneeded(layers.records(), {*used, *held}, layers.parents(), every=every)
            return [record for record in chosen if allowed(record.created_at, layers.labels(record))]

        # Shared layers return to the cache before they go. They still count for the images, as in `disk_usage`.
        lent = {record.id for record in await self._builder.records() if record.is_lent}
        pruned = await self._prune(choose)
        cache = await self._builder.prune(lambda record: not record.shared and allowed(record.used_at, {}))
        reclaimed = pruned.reclaimed_bytes + sum(record.size_bytes for record in cache if record.id in lent)
        cache = [replace(record, size_bytes=0) if record.id in lent else record for record in cache]
        return Pruned(pruned.images, reclaimed, tuple(cache))

    async def remove_superseded(self) -> None:
        """Removes the older ones of the images whose tags newer builds have taken. Raises InUse like `prune`."""
        layers, filesystems = await self._storage.open()

        def choose(used: Collection[str]) -> list[Record]:
            return pruning.superseded(layers.records(), {*used, *self._storage.holds.published}, layers.superseded_at)

        if choose(filesystems.image_users()):
            await self._prune(choose)

    async def evict(self, is_enough: Callable[[], bool]) -> Pruned:
        """Removes the build cache, and then unused images that can be pulled again or that deployments left, each least
        recently used first, until `is_enough()` is true.

        Raises InUse if pulls, builds or pushes do not finish in time.
        """
        layers, _ = await self._storage.open()

        def choose(used: Collection[str]) -> list[Record]:
            kept = {*used, *self._storage.holds.needed}
            deployed = partial(layers.deployed_names, until=time.time() - PASSING_ON)
            return replaceable(layers.records(), kept, layers.parents(), layers.last_used, deployed)

        cache = await self._builder.prune(is_enough=is_enough)
        return replace(await self._prune(choose, is_enough), cache=tuple(cache))

    async def _prune(
        self, choose: Callable[[Collection[str]], list[Record]], is_enough: Callable[[], bool] = lambda: False
    ) -> Pruned:
        """Removes the images that `choose` returns until `is_enough()`. `choose` gets the ids of used images."""
        layers, filesystems = await self._storage.open()
        async with self._storage.prune_lock.exclusive(), self._in_use_lock:
            before = layers.bytes_of_layers()
            stored = {image.id: image for image in layers.stored()}
            chosen = choose(filesystems.image_users().keys())
            for record in chosen:
                if is_enough():
                    break
                if layers.by_id(record.id) is None:
                    continue  # it was removed together with an image that was built on it
                try:
                    before -= await self._storage.remove_image(record)
                except SwarmError as error:
                    log.warning("cannot remove an unused image: %s", error)
            gone = tuple(stored[f"sha256:{record.id}"] for record in chosen if layers.by_id(record.id) is None)
            return Pruned(gone, max(0, before - layers.bytes_of_layers()))
