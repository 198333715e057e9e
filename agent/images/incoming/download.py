"""Downloads an image from a registry, and stores it. Several layers arrive and are unpacked at the same time.

They wait in a temporary directory until all match their digests and diff ids. Only then does the store change.

A layer that the store has is not downloaded. For a team, only the layers of the same repository count.
"""

import asyncio
import json
import os
import random
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, NotFound, SwarmError, Unavailable
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.retry import Backoff, retry
from swarm.concurrency.task_groups import first_failure
from swarm.images.compression import DAMAGED, GZIP, XZ
from swarm.images.documents import digest_of
from swarm.specs.images.references import ImageReference

from agent.host.disk import disk_error, remove_tree, scratch, within_room
from agent.images.messages import NoVariant, UnknownFormat, skipped_blob, unusable
from agent.images.peers.documents import MAX_DEPTH, Chain, follow
from agent.images.pulls import ANSWERED, PullStep
from agent.images.registry.blobs import BlobFile
from agent.images.registry.client import Client
from agent.images.registry.manifests import SHA256, config_digest, layer_digests, require_known_format
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image, add_pulled_image
from agent.images.storage.known_blobs import KnownBlob
from agent.images.storage.layer_archives import on_threads, read_layer
from agent.images.storage.layers import Layers
from agent.images.storage.placing import UnpackedLayer
from agent.images.storage.spans import Span
from agent.images.storage.unpacker import Unusual
from agent.images.storage.unpacking import unpack, unpack_in_process

MAX_LAYERS_AT_ONCE = 4  # of one image
MIN_BYTES_FOR_PROCESS = 4 << 20  # of a blob; a smaller one is unpacked before a process has started
_RETRIES = Backoff(first=0.5, attempts=4)  # of each document and layer
_MISMATCH = "its layers do not match its configuration"

type _Arrived = UnpackedLayer | Path  # the latter is an uncompressed archive, for buildah


@dataclass(frozen=True)
class ImageDownload:
    """One pull. `client` talks to the repository of `wanted`. All pulls share the limit of `processes`."""

    storage: Storage
    wanted: ImageReference
    client: Client
    for_team: bool
    processes: asyncio.Semaphore
    on_step: Callable[[PullStep], None]

    async def run(self, manifest: bytes) -> None:
        """Stores the image with this index or manifest. Raises UnknownFormat and other SwarmErrors."""
        if self.wanted.digest and not SHA256.fullmatch(self.wanted.digest):
            raise self._unusable("it has SHA-512 digests", UnknownFormat)
        chain = await self._documents(manifest)
        *manifests, config = chain.documents
        blobs = layer_digests(json.loads(manifests[-1]))
        if len(blobs) != len(chain.layers) or not all(map(SHA256.fullmatch, blobs)):
            raise self._unusable(_MISMATCH)
        layers = await self.storage.intact_layers()
        async with self.storage.prune_lock.shared(), scratch(self.storage.buildah.temporary) as directory:
            arrived = await within_room(directory, self._missing_layers(layers, chain.layers, blobs, directory))
            try:
                await run_shielded(self._store(_parts(config, chain.layers, arrived), manifests))
            except SwarmError:
                await self._remove_unused(layers, chain.layers, directory)
                raise

    async def _store(self, image: ImageParts, manifests: Sequence[bytes]) -> None:
        if self.for_team:  # the pin keeps the image in its repository when the tag moves
            names = [self.wanted, self.wanted.with_digest(digest_of(manifests[0]))]
            await add_image(self.storage, image, names, manifests)
        else:
            await add_pulled_image(self.storage, image, self.wanted, manifests)

    async def _remove_unused(self, layers: Layers, diff_ids: Sequence[str], aside: Path) -> None:
        """Takes out the layers below one that buildah has refused. No image has them, so nothing else would."""
        async with self.storage.in_use_lock:
            used = {layer.id for layer in layers.of_images(layers.records())}
            if unused := set(layers.stored_chain(diff_ids)) - used:
                await self.storage.remove_images(unused, aside)

    async def _documents(self, manifest: bytes) -> Chain:
        """Follows the index or manifest down to the configuration for this host."""
        documents = [manifest]
        for _ in range(MAX_DEPTH - 1):
            if not (missing := self._follow(documents).missing):
                break
            is_config = bool(config_digest(json.loads(documents[-1])))
            path = f"blobs/{missing}" if is_config else f"manifests/{missing}"
            documents.append(await self._retrying(partial(self.client.read, path)))
            if not is_config:
                require_known_format(documents[-1], f"image {self.wanted}")
            elif not (chain := self._follow(documents)).missing:
                return chain
        raise self._unusable("it has no manifest with a configuration")

    def _follow(self, documents: Sequence[bytes]) -> Chain:
        try:
            return follow(digest_of(documents[0]), documents, os.uname().machine)
        except NoVariant as error:
            raise NoVariant(f"image {self.wanted} has no variant for this host's architecture: {error}") from error
        except FailedPrecondition as error:
            raise self._unusable(str(error)) from error

    async def _missing_layers(
        self, layers: Layers, diff_ids: Sequence[str], blobs: Sequence[str], directory: Path
    ) -> list[_Arrived]:
        """Returns the layers above those that the store has in this order."""
        own = (record for record in layers.records() if record.is_of(self.wanted.name))
        reusable: Collection[str] = layers.diff_ids(own) if self.for_team else layers.sizes_by_digest()
        stored = len(layers.stored_chain(takewhile(reusable.__contains__, diff_ids)))
        for blob in blobs[:stored]:
            self.on_step(PullStep(skipped_blob(blob)))
        slots, arrived = asyncio.Semaphore(MAX_LAYERS_AT_ONCE), dict[int, _Arrived]()

        async def get(diff_id: str, positions: Sequence[int]) -> None:
            blob = BlobFile(blobs[positions[0]], directory / diff_id)
            async with slots:
                if diff_id in reusable and await _copy_stored(layers, diff_id, blob.path):
                    self.on_step(PullStep(skipped_blob(blob.digest)))
                else:
                    self.on_step(PullStep(f"Copying blob {blob.digest}"))
                    await self._retrying(partial(self.client.download, blob))
                for position in positions:  # in the store, each has its own files
                    arrived[position] = await self._unpack(layers, blob, diff_id, directory / str(position))
                await asyncio.to_thread(self._note_and_delete, blob, diff_id)

        missing = range(stored, len(diff_ids))
        try:
            async with first_failure() as group:
                for diff_id in dict.fromkeys(diff_ids[stored:]):
                    group.create_task(get(diff_id, [at for at in missing if diff_ids[at] == diff_id]))
        except OSError as error:
            raise disk_error(error, directory) from error
        if len(layers.stored_chain(diff_ids)) < stored:
            raise Unavailable(f"image {self.wanted} shares layers with one that was removed meanwhile; pull it again")
        return [arrived[position] for position in missing]

    def _note_and_delete(self, blob: BlobFile, diff_id: str) -> None:
        """Call it when the blob has proved to be that layer. Blocks. Raises OSError."""
        if blob.begins_with(GZIP):  # which all programs can pull
            known = KnownBlob(diff_id, blob.digest, blob.size, self.wanted.registry, self.wanted.path)
            self.storage.known_blobs.add([known])
        blob.path.unlink()

    async def _unpack(self, layers: Layers, blob: BlobFile, diff_id: str, target: Path) -> _Arrived:
        """Unpacks a layer into `target`, or decompresses it there if only buildah can unpack it. Also raises OSError."""
        span, found = Span.whole(blob.path), ""
        layer: _Arrived = target
        if layers.driver == "overlay":
            with suppress(Unusual):
                if span.size < MIN_BYTES_FOR_PROCESS:
                    found, layer = await unpack(span, target)
                else:
                    async with self.processes:
                        found, layer = await unpack_in_process(span, target)
        if not found:
            await remove_tree(target)
            found = await self._decompress(blob, target)
        if found != diff_id:
            raise self._unusable(_MISMATCH)
        return layer

    async def _decompress(self, blob: BlobFile, archive: Path) -> str:
        if blob.begins_with(XZ):
            raise self._unusable("it has a layer in the format xz", UnknownFormat)
        try:
            return await Span.whole(blob.path).write_to(archive)
        except DAMAGED as error:
            raise self._unusable(f"its layer {blob.digest[7:19]} is damaged") from error

    async def _retrying[T](self, request: Callable[[], Awaitable[T]]) -> T:
        result = await retry(
            request, backoff=_RETRIES, rng=random.Random(), report=lambda error: self.on_step(PullStep.retrying(error))
        )
        self.on_step(ANSWERED)
        return result

    def _unusable(self, reason: str, kind: type[FailedPrecondition] = FailedPrecondition) -> FailedPrecondition:
        return unusable(f"image {self.wanted}", reason, kind)


async def _copy_stored(layers: Layers, diff_id: str, archive: Path) -> bool:
    """Writes the archive of a layer that is stored on top of other layers. Returns False if it is damaged or gone."""
    with suppress(InternalError, NotFound), archive.open("wb") as file:
        async with aclosing(on_threads(read_layer(layers, diff_id), file.write)) as pieces:
            async for _ in pieces:
                pass
        return True
    return False


def _parts(config: bytes, diff_ids: Sequence[str], top: Sequence[_Arrived]) -> ImageParts:
    unpacked = [layer for layer in top if isinstance(layer, UnpackedLayer)]
    if len(unpacked) == len(top):
        return ImageParts(config, on_top=unpacked, meets_policy=True)
    return ImageParts(config, dict(zip(reversed(diff_ids), reversed(top), strict=False)), meets_policy=True)
