"""Makes sure that the images in the store are complete and on the disk.

buildah does not sync the files of layers. So we do, and list the synced layers and images in `swarm-synced`. A layer that a
new process does not find there may have met a power cut, also under an earlier release, and is checked before its first use.

A damaged image is dropped, so the node fetches it like any missing image. Its files wait in `swarm-damaged/*` until the
containers that ran on them are gone.
"""

import asyncio
import logging
import secrets
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, suppress

from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable

from agent.host.disk import disk_error, remove_tree, text_or_empty
from agent.images.storage import damage, dropping
from agent.images.storage.layers import ImageRecord, Layer, Layers
from agent.images.storage.rootfs import RootFilesystems

log = logging.getLogger(__name__)

_USERS = "users"  # beside dropped files: the ids of their containers


class Integrity:
    """The methods raise SwarmError. Call them without holding the `in_use_lock`."""

    def __init__(self, layers: Layers, filesystems: RootFilesystems, in_use_lock: asyncio.Lock) -> None:
        self._layers, self._filesystems, self._in_use_lock = layers, filesystems, in_use_lock
        self._list, self._aside = layers.root / "swarm-synced", layers.root / "swarm-damaged"
        self._synced = set(text_or_empty(self._list).split())
        self._intact: set[str] = set()  # what this process has stored or checked
        self._genuine: set[tuple[str, str]] = set()  # ids of images and their top layers
        self._has_recovered = False
        self._recovering, self._syncing = asyncio.Lock(), asyncio.Lock()

    async def recover(self) -> None:
        """Drops what a power cut has damaged. Only the first call does anything; it must precede all pulls."""
        async with self._recovering:
            if not self._has_recovered:
                known = self._synced | self._intact
                unknown = [layer for layer in self._layers.complete() if layer.key not in known]
                await self._drop_damaged(self._layers.records(), unknown, thorough=False)
                await self._remove_unlisted()
                self._has_recovered = True

    async def _remove_unlisted(self) -> None:
        """Removes the layers that no list names.

        The files wait for all running containers, because no list says which of them use these layers."""
        with suppress(OSError, ValueError):  # on a full disk, the next process tries again
            if any(await asyncio.to_thread(dropping.unlisted, self._layers)):
                aside = self._aside / secrets.token_hex(8)
                async with self._in_use_lock:
                    users = [user for some in self._filesystems.image_users().values() for user in some]
                    aside.mkdir(parents=True)
                    (aside / _USERS).write_text("\n".join(users))
                    await run_shielded(asyncio.to_thread(dropping.remove_unlisted, self._layers, aside))
                await self.remove_dropped()

    async def check_held(self, image_ids: Collection[str]) -> None:
        """Compares the sizes of these images' files, once in each process. A repair of the file system may have lost some."""
        held = [record for record in self._layers.records() if record.id in image_ids]
        if unchecked := [layer for layer in self._layers.of_images(held) if layer.key not in self._intact]:
            await self._drop_damaged([], unchecked, thorough=False)

    async def check_image(self, record: ImageRecord, among: Collection[Layer] = ()) -> bool:
        """Reads the image's layers that are suspects or `among` these. If it is damaged, drops it and returns False."""
        suspects = self._layers.suspects
        chosen = [one for one in self._layers.of_images([record]) if one.id in suspects or one in among]
        await self._drop_damaged([record], chosen, thorough=True)
        suspects.difference_update(one.id for one in chosen)
        return self._layers.by_id(record.id) is not None

    async def require_genuine(self, record: ImageRecord, name: str) -> None:
        """Drops the image and raises FailedPrecondition unless it has the layers that its id stands for.

        buildah does not compare them. So any registry could store its own files under the id or digest of another image."""
        if (record.id, record.layer) in self._genuine:
            return
        if reason := damage.of_chain(self._layers, record):
            with self._disk_errors():
                await run_shielded(self._drop({record.id: reason}))
            await self.remove_dropped()
            raise FailedPrecondition(f"image {name} was removed, because {reason}; if this repeats, build it again")
        self._genuine.add((record.id, record.layer))

    async def check_layer(self, diff_id: str) -> None:
        """Reads a layer. If it is damaged, drops it and its images."""
        await self._drop_damaged([], [one for one in self._layers.complete() if one.diff_id == diff_id], thorough=True)

    async def sync(self) -> None:
        """Syncs the layers and images that are new."""
        await self.recover()
        layers = self._layers
        async with self._syncing:
            images, stored = layers.images.current().items, layers.complete()
            trees = [layers.directory_of(id_) for id_ in images.keys() - self._synced]
            for one in [layer for layer in stored if layer.key not in self._synced]:
                trees += [layers.layer_directory(one.id), layers.tar_split(one.id)]
            if trees:
                with self._disk_errors():
                    await durable.sync_trees(
                        *trees, layers.root / "overlay" / "l", layers.layer_list, layers.image_list
                    )
                keys = {*images, *[layer.key for layer in stored]}
                self._intact = (self._intact | (keys - self._synced)) & keys
                await self._note_synced(keys)

    async def remove_dropped(self) -> None:
        """Deletes the files of dropped images that no container uses any more."""
        for aside in list(self._aside.glob("*")):
            async with self._in_use_lock:
                if not any(map(self._filesystems.is_in_use, text_or_empty(aside / _USERS).split())):
                    await remove_tree(aside)

    async def _note_synced(self, keys: set[str]) -> None:
        self._synced = keys
        with suppress(OSError):  # on a full disk, the next process checks more layers
            await run_shielded(asyncio.to_thread(durable.write_atomically, self._list, "\n".join(keys).encode()))

    async def _drop_damaged(self, records: Iterable[ImageRecord], layers: Iterable[Layer], *, thorough: bool) -> None:
        with self._disk_errors():
            found = await asyncio.to_thread(lambda: {one.id: damage.of_image(self._layers, one.id) for one in records})
            for layer in layers:
                if reason := await asyncio.to_thread(damage.of_layer, self._layers, layer, thorough=thorough):
                    if layer in self._layers.complete():  # else it was removed or repaired meanwhile
                        found[layer.id] = reason
                else:
                    self._intact.add(layer.key)
            if damaged := {id_: reason for id_, reason in found.items() if reason}:
                await run_shielded(self._drop(damaged))
        await self.remove_dropped()

    async def _drop(self, damaged: dict[str, str]) -> None:
        aside = self._aside / secrets.token_hex(8)
        async with self._syncing, self._in_use_lock:
            names = {record.id: ", ".join(record.visible_names) for record in self._layers.records()}
            users, synced = self._filesystems.image_users(), self._synced
            await self._note_synced(set())  # if this is interrupted, the next process checks all layers
            aside.mkdir(parents=True)
            images = await asyncio.to_thread(dropping.drop, self._layers, damaged, aside)
            (aside / _USERS).write_text("\n".join(user for image in images for user in users.get(image, ())))
            await self._note_synced(synced - images)
        for id_, reason in damaged.items():
            log.warning("the %s %s is damaged: %s", "image" if id_ in names else "layer", id_[:12], reason)
        for image in images:
            log.warning("removed the damaged image %s", names.get(image) or image[:12])

    @contextmanager
    def _disk_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise disk_error(error, self._layers.root) from error
