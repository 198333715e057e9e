"""Sends images out of the swarm: to a registry, or as an archive. Neither gets patches (`flattening`)."""

import json
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from typing import Any

from swarm.basics.errors import InternalError, InvalidArgument
from swarm.concurrency.cancellation import run_shielded
from swarm.images.documents import digest_of
from swarm.specs.images.references import ImageReference

from agent.host import disk
from agent.images.interface import PushResult
from agent.images.messages import Unsupported, skipped_blob
from agent.images.registry.manifests import layer_digests
from agent.images.registry_access import RegistryAccess
from agent.images.storage.buildah import PULL_TIMEOUT, RETRY_OPTIONS
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image
from agent.images.storage.layers import KEPT


class Outgoing:
    """A part of `BuildahImages`, whose methods `reserve` and `discard` it gets."""

    def __init__(
        self,
        storage: Storage,
        access: RegistryAccess,
        reserve: Callable[[str, str], Awaitable[bool]],
        discard: Callable[[str], Coroutine[Any, Any, None]],
    ) -> None:
        self._storage, self._buildah, self._access = storage, storage.buildah, access
        self._reserve, self._discard = reserve, discard

    async def push(self, stored_id: str, reference: str, auth: str) -> AsyncGenerator[str]:
        """Yields progress, and last a `PushResult`. `stored_id` is hexadecimal.

        If the repository has the image already, only the tag is set."""
        wanted = self._storage.reference(reference)
        layers = await self._storage.intact_layers()
        if manifest := await self._access.tag(wanted, auth, layers.registry_digests(stored_id)):
            for blob in layer_digests(json.loads(manifest)):
                yield skipped_blob(blob)
            yield PushResult(digest_of(manifest))
            return
        try:
            async with (
                self._without_patches(stored_id) as image_id,
                aclosing(self._send(image_id, wanted, auth)) as lines,
            ):
                async for line in lines:
                    if isinstance(line, PushResult):
                        layers.note_push(stored_id, line)
                    yield line
        except InternalError:  # neither the registry nor the disk's room is at fault
            layers.suspects.update(one.id for one in layers.of_images(filter(None, [layers.by_id(stored_id)])))
            raise

    async def _send(self, image_id: str, wanted: ImageReference, auth: str) -> AsyncGenerator[str]:
        """buildah pushes, unless our own client can reuse layers, and the registry takes its uploads."""
        from agent.images.upload import ImageUpload, NothingToReuse  # loads the HTTP client

        if not wanted.digest and not self._access.needs_buildah():
            layers = await self._storage.intact_layers()
            with suppress(NothingToReuse, Unsupported):
                async with (
                    self._access.pushing(wanted, auth) as client,
                    aclosing(ImageUpload(self._storage, layers, image_id, wanted, client).run()) as lines,
                ):
                    async for line in lines:
                        yield line
                return
        digest_file = self._buildah.temporary / f"digest-{secrets.token_hex(16)}"
        try:
            with self._buildah.auth_file(await self._storage.logins.file(wanted.registry, auth)) as credentials:
                words = ["push", "--digestfile", str(digest_file), *RETRY_OPTIONS, *self._buildah.policy_options()]
                words += [*self._buildah.registry_options(wanted), *credentials, image_id]
                words.append(f"docker://{wanted.pullable}")
                async with aclosing(self._storage.stream(words, f"image {wanted}", PULL_TIMEOUT)) as lines:
                    async for line in lines:
                        yield line
            yield PushResult(digest_file.read_text().strip())
        finally:
            digest_file.unlink(missing_ok=True)

    @asynccontextmanager
    async def _without_patches(self, image_id: str) -> AsyncIterator[str]:
        """Yields the id of the image that may leave the swarm: this one, or a temporary one (`flattening`)."""
        from agent.images.storage import flattening  # loads tarfile

        layers = await self._storage.intact_layers()
        if not flattening.has_patches(layers.document(image_id)):
            yield image_id
            return
        user = f"export-{secrets.token_hex(8)}"
        try:
            async with self._storage.prune_lock.shared(), disk.scratch(self._buildah.temporary) as directory:
                config, archives = await flattening.flatten(layers, image_id, directory)
                flat_id = digest_of(config).removeprefix("sha256:")
                if not await self._reserve(user, flat_id):  # with this name, it goes when its last user does
                    await add_image(
                        self._storage, ImageParts(config, archives), [self._storage.reference(f"{KEPT}{flat_id}")]
                    )
            yield flat_id
        finally:
            await run_shielded(self._discard(user))

    async def save(self, references: Sequence[str]) -> AsyncGenerator[bytes]:
        """See `ImageStore`. It reserves the images, because the prune lock must not wait for a slow reader."""
        if not references:
            raise InvalidArgument("name at least one image to save")
        from agent.images import saving  # costs 1 MB, and few nodes need it

        layers, user = await self._storage.intact_layers(), f"export-{secrets.token_hex(8)}"
        async with AsyncExitStack() as stack:
            stack.push_async_callback(lambda: run_shielded(self._discard(user)))
            images: dict[str, saving.Names] = {}
            for stored, names in saving.chosen(layers, references, self._storage.reference).items():
                await self._reserve(user, stored)
                image_id = await stack.enter_async_context(self._without_patches(stored))
                images[image_id] = {**images.get(image_id, {}), **names}
            async for piece in await stack.enter_async_context(aclosing(saving.archive_of(layers, images))):
                yield piece
