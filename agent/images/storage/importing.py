"""Adds an image to the store from its configuration and the layers that the store lacks.

The configuration is stored byte for byte, so the image's id is its digest. buildah checks each archive against its digest.
"""

import asyncio
import json
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

from swarm.basics.errors import NotFound
from swarm.concurrency.cancellation import run_shielded
from swarm.images.documents import MANIFEST, blob_path, descriptor, digest_of, manifest_of
from swarm.specs.images.references import ImageReference

from agent.host.disk import check_room
from agent.images.registry.sources import restricts_images
from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.layer_archives import parts
from agent.images.storage.layers import NAMELESS, Layers
from agent.images.storage.placing import UnpackedLayer, add_names, place_images


@dataclass(frozen=True)
class ImageParts:
    """An image's configuration, and the layers that the store may lack."""

    config: bytes
    archives: Mapping[str, Path | UnpackedLayer] = field(default_factory=dict)  # tar files or unpacked, by diff id
    on_top: Sequence[UnpackedLayer] = ()  # the last layers in their order instead, so two may have the same digest
    meets_policy: bool = False  # the caller has applied the host's policy.json, which may reject all images from files

    @property
    def id(self) -> str:
        return sha256(self.config).hexdigest()


async def add_image(
    storage: Storage, image: ImageParts, names: Sequence[ImageReference] = (), documents: Sequence[bytes] = ()
) -> str:
    """Returns the image's id, `sha256:…`.

    A name may have a digest. `documents` are the index and the manifest that lead from it to the configuration.

    Hold the prune lock from choosing the archives until this returns. Raises NotFound if a layer is neither stored nor given.
    """
    async with storage.image_lock(image.id):
        is_new = await store_image(storage, image, str(names[0]) if names else "")
        await storage.sync()
        try:
            await _name(await storage.intact_layers(), image.id, names, documents, is_new=is_new)
        except OSError as error:
            raise disk_error(error, storage.directory) from error
    return f"sha256:{image.id}"


async def add_pulled_image(
    storage: Storage, image: ImageParts, name: ImageReference, manifests: Sequence[bytes]
) -> None:
    """Like `add_image`, but leaves the same record as a pull by buildah: one name, and the digests of the `manifests`."""
    async with storage.image_lock(image.id):
        is_new = await store_image(storage, image, str(name))
        await storage.sync()
        await storage.add_manifests(image.id, manifests, replace=is_new)
        await storage.add_names({name.pullable: image.id})


async def takes_unpacked(storage: Storage) -> bool:
    """Whether new layers may go around buildah, which has the other drivers and applies the host's policy.json."""
    layers, _ = await storage.open()
    return layers.driver == "overlay" and not restricts_images(transport="oci")


async def store_image(storage: Storage, image: ImageParts, name: str = "") -> bool:
    """The first part of `add_image`: the caller holds the image's lock, and then syncs and names it. True if it is new."""
    name, layers = name or image.id[:12], await storage.intact_layers()
    try:
        if is_new := layers.by_id(image.id) is None:
            await _store(storage, image, f"image {name}")
    except OSError as error:
        raise disk_error(error, storage.directory) from error
    if (record := layers.by_id(image.id)) is not None:  # buildah takes a diff id for the id of any stored layer
        await (await storage.integrity()).require_genuine(record, name)
    return is_new


async def _store(storage: Storage, image: ImageParts, subject: str) -> None:
    config, given, layers = image.config, image.archives, await storage.intact_layers()
    digests: list[str] = json.loads(config)["rootfs"].get("diff_ids") or []
    unpacked = {digests.index(one): layer for one in digests if isinstance(layer := given.get(one), UnpackedLayer)}
    unpacked.update(enumerate(image.on_top, len(digests) - len(image.on_top)))
    if unpacked:
        is_placed = await run_shielded(asyncio.to_thread(place_images, layers, {config: unpacked}))
        if is_placed:
            return
    stored = layers.sizes_by_digest()
    archives = {digest: layer for digest, layer in given.items() if isinstance(layer, Path)}
    with storage.scratch() as scratch:
        for position, each in unpacked.items():
            if digests[position] not in stored:
                archives[digests[position]] = archive = scratch / f"{position}.tar"
                await run_shielded(asyncio.to_thread(_write_archive, each, archive))
        layout = Path(NAMELESS, secrets.token_hex(16))  # buildah names the image after this path
        _write_layout(scratch / layout, config, archives, stored)
        words = ["pull", "--quiet", *storage.buildah.policy_options(meets_policy=image.meets_policy), f"oci:{layout}"]
        async for _ in storage.stream(words, subject, PULL_TIMEOUT, directory=scratch):
            pass


async def _name(
    layers: Layers, image_id: str, names: Sequence[ImageReference], documents: Sequence[bytes], *, is_new: bool
) -> None:
    record = layers.by_id(image_id)
    new = [name for name in names if record is None or name.pullable not in record.names]
    tags, pins = [name.pullable for name in new if not name.digest], [name.pullable for name in new if name.digest]
    if pins and not is_new:  # `buildah rmi` does not know pins, and deletes an image with its last other name
        tags.append(f"localhost/{NAMELESS}/pinned:{image_id}")
    if tags:
        await run_shielded(asyncio.to_thread(add_names, layers, dict.fromkeys(tags, image_id)))
    if pins and (record := layers.by_id(image_id)) is not None:
        await layers.set_pins(image_id, list(dict.fromkeys((*record.pins, *pins))), documents)


def _write_archive(layer: UnpackedLayer, archive: Path) -> None:
    check_room(archive.parent, layer.size)
    with archive.open("wb") as file:
        file.writelines(parts(layer.tar_split, layer.files))


def _write_layout(directory: Path, config: bytes, archives: Mapping[str, Path], stored: Mapping[str, int]) -> None:
    """Writes the image in OCI's layout. `stored` has the sizes of the layers that need no archive."""
    sizes = {**stored, **{digest: archive.stat().st_size for digest, archive in archives.items()}}
    (directory / "blobs" / "sha256").mkdir(parents=True)

    digests: list[str] = json.loads(config)["rootfs"].get("diff_ids") or []
    if missing := [digest for digest in digests if digest not in sizes]:
        raise NotFound(f"the layer {missing[0][7:19]} of the image is not on this node")
    for digest in archives.keys() & digests:
        (directory / blob_path(digest)).symlink_to(archives[digest].absolute())
    manifest = json.dumps(manifest_of(config, digests, sizes)).encode()
    for data in (config, manifest):
        (directory / blob_path(digest_of(data))).write_bytes(data)
    index = {"schemaVersion": 2, "manifests": [descriptor(MANIFEST, manifest)]}
    (directory / "index.json").write_text(json.dumps(index))
    (directory / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
