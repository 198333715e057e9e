"""Loads the images of an archive into the store. `saving` writes such archives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.references import parse_image_reference

from agent.images import archives, confined
from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage

Tag = Callable[[str, str], Awaitable[object]]  # gives an image a further name


async def load(storage: Storage, archive: Path, tag: Tag) -> list[str]:
    """Loads the images of an archive from `save`, docker or podman. Returns their names, or the ids of images without a
    name. Raises InvalidArgument."""
    with storage.scratch() as scratch:
        try:
            images, plain = await confined.image_names(archive, scratch)
        except OSError as error:
            raise InvalidArgument(f"the archive {archive} cannot be read: {error.strerror}") from error
        return await _load(storage, plain, images, tag)


async def _load(storage: Storage, archive: Path, images: list[list[str]] | None, tag: Tag) -> list[str]:
    if images is None:
        sources = {f"oci-archive:{archive}": ""}
    else:
        sources = {
            f"docker-archive:{archive}:{name or f'@{place}'}": name
            for place, names in enumerate(images)
            for name in names or [""]
        }
    loaded: list[str] = []
    layers = await storage.intact_layers()
    async with storage.prune_lock.shared():
        for source, name in sources.items():
            local = f"localhost/{name}"  # buildah's name for an image without a registry
            owner = layers.by_name(local)
            words = ["pull", *storage.buildah.policy_options(), source]
            subject = f"the archive {archive.name}"
            printed = await storage.buildah.run(
                layers.driver, words, subject, timeout=PULL_TIMEOUT, to_error=archives.unreadable
            )
            record = layers.by_id(printed.strip().rpartition("\n")[2])
            if name:
                if record is not None and local in record.names and not parse_image_reference(name).domain:
                    await tag(record.id, name)  # what the short name means here; `local` returns to its owner
                    words = ["tag", owner.id] if owner is not None else ["rmi"]
                    await storage.buildah.run(layers.driver, [*words, local], f"image {name}")
                loaded.append(name)
            elif record is not None:
                loaded += record.names or (f"sha256:{record.id}",)
        await storage.sync()
    return loaded
