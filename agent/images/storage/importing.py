"""Adds an image to the store from its configuration and the uncompressed archives of the layers that the store lacks.

The configuration is stored byte for byte, so the image's id is its digest. buildah checks each archive against its digest.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping, Sequence
from hashlib import sha256
from pathlib import Path

from swarm.errors import NotFound
from swarm.images.documents import MANIFEST, blob_path, descriptor, digest_of, manifest_of

from agent.images.reference import Reference
from agent.images.storage.buildah import PULL_TIMEOUT
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.layers import NAMELESS


async def add_image(
    storage: Storage,
    config: bytes,
    archives: Mapping[str, Path],
    names: Sequence[Reference] = (),
    documents: Sequence[bytes] = (),
) -> str:
    """Returns the image's id, `sha256:…`. `archives` has tar files by their digests (diff ids).

    A name may have a digest. `documents` are the index and the manifest that lead from it to the configuration.

    Hold the prune lock from choosing the archives until this returns. Raises NotFound if a layer is neither stored nor given.
    """
    async with storage.image_lock(sha256(config).hexdigest()):
        return await _add(storage, config, archives, names, documents)


async def _add(
    storage: Storage,
    config: bytes,
    archives: Mapping[str, Path],
    names: Sequence[Reference],
    documents: Sequence[bytes],
) -> str:
    layers = await storage.intact_layers()
    image_id = sha256(config).hexdigest()
    subject = f"image {names[0] if names else image_id[:12]}"
    is_new = layers.by_id(image_id) is None
    if is_new:
        with storage.scratch() as scratch:
            layout = Path(NAMELESS, secrets.token_hex(16))  # buildah names the image after this path
            try:
                _write_layout(scratch / layout, config, archives, layers.sizes_by_digest())
            except OSError as error:
                raise disk_error(error, scratch) from error
            words = ["pull", "--quiet", *storage.buildah.policy_options(), f"oci:{layout}"]
            async for _ in storage.stream(words, subject, PULL_TIMEOUT, directory=scratch):
                pass
    await storage.sync()
    record = layers.by_id(image_id)
    new = [name for name in names if record is None or name.pullable not in record.names]
    tags, pins = [name.pullable for name in new if not name.digest], [name.pullable for name in new if name.digest]
    if pins and not is_new:  # buildah does not know pins, and deletes an image with the last name that it knows
        tags.append(f"localhost/{NAMELESS}/pinned:{image_id}")
    if tags:
        await storage.buildah.run(layers.driver, ["tag", image_id, *tags], subject)
    if pins and (record := layers.by_id(image_id)) is not None:
        try:
            layers.set_pins(image_id, list(dict.fromkeys((*record.pins, *pins))), documents)
        except OSError as error:
            raise disk_error(error, storage.directory) from error
    return f"sha256:{image_id}"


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
