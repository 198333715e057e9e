"""Makes an image from the tar archives of a root filesystem, for `image import` and plugins. Each becomes a layer."""

import asyncio
import hashlib
import json
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from swarm.basics.errors import InternalError, InvalidArgument

from agent.host import disk
from agent.images import confined
from agent.images.archives import LISTS
from agent.images.build import platforms
from agent.images.build.configuration import timestamp
from agent.images.build.dockerfile.changes import apply_changes
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.importing import ImageParts, add_image, takes_unpacked
from agent.images.storage.placing import UnpackedLayer
from agent.images.storage.spans import Span
from agent.images.storage.unpacker import Unusual
from agent.images.storage.unpacking import unpack


async def import_root(
    storage: Storage, archives: Sequence[Path], reference: str, changes: Sequence[str], comment: str = ""
) -> str:
    """Returns the image's id. `changes` are instructions such as `CMD ["sh"]`. Raises SwarmError."""
    names = [storage.reference(reference)] if reference else []
    config = await asyncio.to_thread(apply_changes, {}, changes)
    may_unpack = await takes_unpacked(storage)
    async with disk.scratch(storage.buildah.temporary) as scratch:
        layers: list[tuple[str, Path | UnpackedLayer]] = []
        try:
            for number, archive in enumerate(archives):
                (directory := scratch / str(number)).mkdir(mode=0o700)
                layers.append(await _as_layer(archive, directory, may_unpack=may_unpack))
        except OSError as error:
            raise disk_error(error, scratch) from error
        created = timestamp(time.time())
        document = {
            **platforms.fields_of(platforms.native()),
            "created": created,
            **({"comment": comment} if comment else {}),
            "config": config,
            "history": [{"created": created, "comment": comment or "Imported from -"}] * len(layers),
            "rootfs": {"type": "layers", "diff_ids": [digest for digest, _ in layers]},
        }
        try:
            return await add_image(storage, ImageParts(json.dumps(document).encode(), dict(layers)), names)
        except InternalError as error:
            raise InvalidArgument(f"the root filesystem cannot be unpacked: {error}") from error


async def _as_layer(archive: Path, directory: Path, *, may_unpack: bool) -> tuple[str, Path | UnpackedLayer]:
    """Returns the layer with its diff id. An archive that cannot be a layer as it is gets packed again, or refused."""
    if may_unpack:
        with suppress(Unusual):
            diff_id, unpacked = await unpack(Span.whole(archive), directory / "unpacked")
            if not any(os.path.lexists(unpacked.files / name) for name in LISTS):  # else it may hold images
                return diff_id, unpacked
        await disk.remove_tree(directory / "unpacked")
    layer = await disk.within_room(directory, confined.root_as_layer(archive, directory))
    return await asyncio.to_thread(_file_digest, layer), layer


def _file_digest(path: Path) -> str:
    with path.open("rb") as stream:
        return f"sha256:{hashlib.file_digest(stream, 'sha256').hexdigest()}"
