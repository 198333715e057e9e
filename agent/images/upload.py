"""Pushes an image if the registry already has some of its layers (`known_blobs`). It sends only the other layers.

buildah would send them all, because it knows only the blobs that it has transferred itself.
"""

import asyncio
import gzip
import json
import os
import random
from collections.abc import AsyncGenerator, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing, suppress
from dataclasses import dataclass
from functools import partial

from swarm.basics.errors import DeadlineExceeded, SwarmError
from swarm.concurrency.retry import Backoff, retry
from swarm.images.documents import CONFIG, LAYER, MANIFEST, descriptor, digest_of
from swarm.specs.images.references import ImageReference

from agent.host.disk import make_room, scratch
from agent.images.interface import PushResult
from agent.images.messages import skipped_blob
from agent.images.registry.blobs import BlobFile
from agent.images.registry.client import Client
from agent.images.registry.manifests import layer_digests
from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage
from agent.images.storage.known_blobs import KnownBlob
from agent.images.storage.layer_archives import configuration, on_threads, read_layer
from agent.images.storage.layers import Layers

COMPRESSION_LEVEL = 4  # 4 % larger than the default, in less than half of its time
MAX_THREADS = 8
MAX_SOURCES = 3  # known blobs that are tried for each layer
_RETRIES = Backoff(first=0.5, attempts=3)


class NothingToReuse(Exception):
    """The registry has none of the image's known layers, so buildah would send no more than we do."""


@dataclass(frozen=True)
class ImageUpload:
    """One push. `client` talks to the repository of `wanted`. `image_id` is hexadecimal."""

    storage: Storage
    layers: Layers
    image_id: str
    wanted: ImageReference
    client: Client

    async def run(self) -> AsyncGenerator[str]:
        """Yields progress, and last a `PushResult`. Raises NothingToReuse before any progress, or SwarmError."""
        config = configuration(self.layers, self.image_id)
        diff_ids = json.loads(config)["rootfs"].get("diff_ids") or []
        if not (blobs := await self._reused(diff_ids)):
            raise NothingToReuse
        async with self.storage.prune_lock.shared():
            for diff_id in dict.fromkeys(diff_ids):
                if diff_id in blobs:
                    yield skipped_blob(blobs[diff_id].digest)
                else:
                    yield f"Copying blob {diff_id}"
                    blobs[diff_id] = await self._send_layer(diff_id)
                await asyncio.to_thread(self.storage.known_blobs.add, [blobs[diff_id]])
        yield f"Copying config {digest_of(config)}"
        await self._send(config)
        yield "Writing manifest to image destination"
        manifest = self._manifest(config, [blobs[each] for each in diff_ids])
        await retry(partial(self.client.put_manifest, manifest), backoff=_RETRIES, rng=random.Random())
        yield PushResult(digest_of(manifest))

    async def _reused(self, diff_ids: Sequence[str]) -> dict[str, KnownBlob]:
        """The blobs that the repository has or could mount, by their diff ids. The first failure ends the search."""
        known = await asyncio.to_thread(self.storage.known_blobs.read)
        found: dict[str, KnownBlob] = {}
        with suppress(SwarmError):  # if it lasts, the upload reports it
            for diff_id in dict.fromkeys(diff_ids):
                sources = [each for each in known if (each.diff_id, each.registry) == (diff_id, self.wanted.registry)]
                for blob in sources[:MAX_SOURCES]:
                    if await self.client.has_blob(blob.digest) or await self.client.mount(blob.digest, blob.repository):
                        found[diff_id] = blob._replace(repository=self.wanted.path)
                        break
        return found

    async def _send_layer(self, diff_id: str) -> KnownBlob:
        async with scratch(self.storage.buildah.temporary) as directory:
            blob = BlobFile("", directory / "blob")
            async with aclosing(on_threads(_compressed(self.layers, diff_id), blob.append)) as written:
                async for _ in written:
                    await make_room(directory)
            blob.digest = blob.actual_digest()
            if not await self.client.has_blob(blob.digest):
                await self._send(blob)
        return KnownBlob(diff_id, blob.digest, blob.size, self.wanted.registry, self.wanted.path)

    async def _send(self, blob: BlobFile | bytes) -> None:
        try:
            async with asyncio.timeout(PULL_TIMEOUT):
                await retry(partial(self.client.upload, blob), backoff=_RETRIES, rng=random.Random())
        except TimeoutError:
            raise DeadlineExceeded(f"a layer of image {self.wanted} was not sent within {PULL_TIMEOUT:g} s") from None

    def _manifest(self, config: bytes, blobs: Sequence[KnownBlob]) -> bytes:
        """A pulled image keeps its manifest, and so its digest, if that lists these blobs."""
        with suppress(OSError, ValueError):
            pulled = self.layers.big_data(self.image_id, "manifest").read_bytes()
            if layer_digests(json.loads(pulled)) == [each.digest for each in blobs]:
                return pulled
        listed = [{"mediaType": f"{LAYER}+gzip", "digest": each.digest, "size": each.size} for each in blobs]
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor(CONFIG, config), "layers": listed}
        return json.dumps(manifest).encode()


def _compressed(layers: Layers, diff_id: str) -> Generator[bytes]:
    """Yields a layer's gzip data. Each piece is a member of its own, so that several cores can work. Blocks."""
    threads = min(os.process_cpu_count() or 1, MAX_THREADS)
    compress = partial(gzip.compress, compresslevel=COMPRESSION_LEVEL, mtime=0)
    with closing(read_layer(layers, diff_id)) as pieces, ThreadPoolExecutor(threads) as pool:
        yield from pool.map(compress, pieces, buffersize=2 * threads)
