"""Pushes the index of an image with several platforms, whose parts other nodes have pushed to the same repository."""

import secrets
from collections.abc import Sequence
from contextlib import suppress

from swarm.basics.errors import InvalidArgument, SwarmError

from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage
from agent.images.storage.layers import NAMELESS


async def push_index(storage: Storage, reference: str, digests: Sequence[str], auth: str) -> str:
    """Pushes an index that lists the images of several platforms.

    `digests` are those of the parts in the registry. Returns the digest of the index."""
    wanted = storage.reference(reference)
    parts = [wanted.with_digest(digest).pullable for digest in digests]
    if wanted.digest or not parts:
        raise InvalidArgument("an index needs a tag and at least one image")
    layers, _ = await storage.open()
    buildah, local = storage.buildah, f"localhost/{NAMELESS}/{secrets.token_hex(16)}"

    async def manifest(*words: str) -> None:
        await buildah.run(layers.driver, ["manifest", *words], f"image {wanted}", timeout=PULL_TIMEOUT)

    async with storage.prune_lock.shared():
        logins = await storage.logins.file(wanted.registry, auth)
        with storage.scratch() as scratch, buildah.auth_file(logins) as credentials:
            access = [*buildah.registry_options(wanted), *credentials]
            try:
                await manifest("create", local)
                for part in parts:
                    await manifest("add", *access, local, f"docker://{part}")
                options = ["--all=false", "--digestfile", str(scratch / "digest"), *buildah.policy_options(), *access]
                await manifest("push", *options, local, f"docker://{wanted.pullable}")
            finally:
                with suppress(SwarmError):  # it was not created
                    await manifest("rm", local)
            return (scratch / "digest").read_text().strip()
