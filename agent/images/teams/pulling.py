"""Pulls an image for a team. The registry must deliver each layer that no stored image of the same repository has.

buildah would take any stored layer whose digest a manifest lists, and a member may run the registry that writes the manifest.
"""

import asyncio
import json
import os
import random
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.retry import Backoff, retry
from swarm.images.compression import DAMAGED

from agent.host.disk import disk_error, scratch, within_room
from agent.images.peers.documents import MAX_DEPTH, Chain, follow
from agent.images.peers.progress import OnProgress
from agent.images.reference import Reference, parse_digest
from agent.images.registry.client import Client
from agent.images.registry.manifests import config_digest, layer_digests
from agent.images.registry.sources import restricts_images
from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image
from agent.images.storage.spans import Span

_RETRIES = Backoff(first=0.5, attempts=3)  # as for buildah


@dataclass(frozen=True)
class TeamPull:
    """One pull for a team.

    `client` talks to the repository of `wanted`, in which the image has `digest`. `auth` is for buildah."""

    storage: Storage
    wanted: Reference
    auth: str
    client: Client
    digest: str
    on_progress: OnProgress

    async def run(self) -> None:
        """Stores the image under its name and its digest. Raises SwarmError."""
        storage, pinned = self.storage, replace(self.wanted, digest=self.digest)
        try:
            async with (
                asyncio.timeout(PULL_TIMEOUT),
                storage.prune_lock.shared(),
                scratch(storage.buildah.temporary) as directory,
            ):
                if restricts_images():
                    await self._apply_policy(pinned)
                chain = await self._documents()
                archives = await within_room(directory, self._layers(chain, directory))
                *documents, config = chain.documents
                names = [self.wanted, pinned]
                await run_shielded(
                    add_image(storage, ImageParts(config, archives, meets_policy=True), names, documents)
                )
        except TimeoutError:
            raise DeadlineExceeded(f"image {self.wanted} did not arrive within {PULL_TIMEOUT:g} s") from None

    async def _apply_policy(self, pinned: Reference) -> None:
        """Raises if the host's policy.json refuses the image.

        Only a pull by buildah applies that file, so it pulls into an empty store, which is thrown away."""
        layers, _ = await self.storage.open()
        buildah, logins = self.storage.buildah, await self.storage.logins.file(pinned.registry, self.auth)
        async with scratch(buildah.temporary) as directory:
            with buildah.auth_file(logins) as credentials:
                words = ["pull", *buildah.registry_options(pinned), *credentials, pinned.pullable]
                await buildah.with_store(directory).run(layers.driver, words, f"image {pinned}", timeout=PULL_TIMEOUT)

    async def _documents(self) -> Chain:
        chain, kind = Chain((), self.digest), "manifests"
        for _ in range(MAX_DEPTH):
            document = await self.client.read(f"{kind}/{chain.missing}")
            try:
                chain = follow(self.digest, [*chain.documents, document], os.uname().machine)
            except FailedPrecondition as error:
                raise type(error)(f"image {self.wanted}: {error}") from error
            if not chain.missing and kind == "blobs":
                return chain
            if not chain.missing or not chain.documents:
                break
            kind = "blobs" if config_digest(json.loads(document)) else "manifests"
        raise self._unusable("it has no manifest with a SHA-256 digest")

    async def _layers(self, chain: Chain, directory: Path) -> dict[str, Path]:
        """Returns the uncompressed archives by their diff ids."""
        blobs = layer_digests(json.loads(chain.documents[-2]))
        if len(blobs) != len(chain.layers):
            raise self._unusable("its layers do not match its configuration")
        layers = await self.storage.intact_layers()
        known = layers.diff_ids(record for record in layers.records() if record.is_of(self.wanted.name))
        needed = {diff_id: blob for diff_id, blob in zip(chain.layers, blobs, strict=True) if diff_id not in known}
        for diff_id, blob in needed.items():
            self.on_progress(f"Copying blob {parse_digest(blob)}")
            await retry(partial(self.client.download, blob, directory / "blob"), backoff=_RETRIES, rng=random.Random())
            try:
                found = await Span.whole(directory / "blob").write_to(directory / diff_id)
            except DAMAGED as error:
                raise self._unusable(f"its layer {blob[7:19]} is damaged") from error
            except OSError as error:
                raise disk_error(error, directory) from error
            if found != diff_id:
                raise self._unusable("its layers do not match its configuration")
        return {diff_id: directory / diff_id for diff_id in needed}

    def _unusable(self, reason: str) -> FailedPrecondition:
        return FailedPrecondition(f"image {self.wanted} cannot be used, because {reason}; build and push it again")
