"""Makes an image from the tar archives of a root filesystem, for `image import` and plugins. Each becomes a layer."""

from __future__ import annotations

import asyncio
import hashlib
import json
import time
from collections.abc import Sequence
from pathlib import Path

from swarm.basics.errors import InternalError, InvalidArgument

from agent.host.disk import within_room
from agent.images import confined
from agent.images.build import platforms
from agent.images.build.configuration import timestamp
from agent.images.build.dockerfile.changes import apply_changes
from agent.images.storage.directory import Storage, disk_error
from agent.images.storage.importing import add_image


async def import_root(
    storage: Storage, archives: Sequence[Path], reference: str, changes: Sequence[str], comment: str = ""
) -> str:
    """Returns the image's id. `changes` are instructions such as `CMD ["sh"]`. Raises SwarmError."""
    names = [storage.reference(reference)] if reference else []
    config = await asyncio.to_thread(apply_changes, {}, changes)
    with storage.scratch() as scratch:
        layers = []
        try:
            for number, archive in enumerate(archives):
                (directory := scratch / str(number)).mkdir(mode=0o700)
                layer = await within_room(scratch, confined.root_as_layer(archive, directory))
                layers.append((await asyncio.to_thread(_file_digest, layer), layer))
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
            return await add_image(storage, json.dumps(document).encode(), dict(layers), names)
        except InternalError as error:
            raise InvalidArgument(f"the root filesystem cannot be unpacked: {error}") from error


def _file_digest(path: Path) -> str:
    with path.open("rb") as stream:
        return f"sha256:{hashlib.file_digest(stream, 'sha256').hexdigest()}"
