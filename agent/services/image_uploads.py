"""Receives an image from a client: its configuration, and the layers that this node lacks.

The layers wait outside the store until all have arrived and match their digests. If an upload breaks, the next one of that
image continues it, but only for the same teams: a member must prove that it has a layer.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import suppress
from hashlib import file_digest, sha256
from pathlib import Path

from swarm.basics.errors import InvalidArgument, NotFound, ResourceExhausted
from swarm.concurrency.cancellation import run_shielded
from swarm.host.paths import exists
from swarm.images.limits import MAX_ARCHIVE_BYTES
from swarm.rpc.frames import decompressed
from swarm.rpc.streams import first_of
from swarm.specs.images.uploads import parse_configuration
from swarm.v1.image_uploads_pb2 import FindLayersRequest, UploadRequest

from agent.host.disk import check_room, disk_error
from agent.images.build.interface import BuildingStore
from agent.images.storage.partial import PartialImages
from agent.services.archives import drain_on_error


def kept_bytes(partial: PartialImages, request: FindLayersRequest, diff_ids: Collection[str]) -> dict[str, int]:
    """How much of these layers an interrupted upload has left."""
    found = {}
    if directory := partial.find(_key(request)):
        for diff_id in diff_ids:
            with suppress(OSError):
                found[diff_id] = _path(directory, diff_id).stat().st_size
    return found


def _key(request: FindLayersRequest | UploadRequest) -> str:
    return f"upload {sha256(request.config).hexdigest()} {request.HasField('rights')} {request.rights.sender}"


def _path(directory: Path, diff_id: str) -> Path:
    return directory / diff_id.removeprefix("sha256:")


async def receive_image(
    requests: AsyncIterator[UploadRequest], images: BuildingStore, max_bytes: int = MAX_ARCHIVE_BYTES
) -> str:
    """Returns the image's id. Raises InvalidArgument, ResourceExhausted, and NotFound if a layer is missing."""
    first = await first_of(requests, "config")
    async with drain_on_error(requests), images.partial.opened(_key(first)) as directory:
        diff_ids = parse_configuration(first.config).diff_ids
        layers = _LayerFiles(directory, diff_ids, max_bytes)
        await run_shielded(asyncio.to_thread(layers.resume, first.kept_bytes))
        async for request in requests:
            await run_shielded(asyncio.to_thread(layers.append, request.layer))
        archives = layers.verified()
        if not first.HasField("rights"):
            return await images.add(first.config, archives)
        if missing := set(diff_ids) - archives.keys() - await images.teams.usable_layers(first.rights):
            raise NotFound(f"the layer {min(missing)[7:19]} of the image was not sent; push the image again")
        image_id = await images.add(first.config, archives)
        await images.teams.note_sender(first.rights, image_id)
        return image_id


class _LayerFiles:
    """The uncompressed archives of the layers, as far as they have arrived."""

    def __init__(self, directory: Path, diff_ids: Collection[str], max_bytes: int) -> None:
        self._directory, self._max_bytes = directory, max_bytes
        self._checksums = {diff_id: sha256() for diff_id in diff_ids}
        self._files: dict[str, Path] = {}
        self._bytes = 0
        self._resumed: Collection[str] = ()

    def resume(self, kept: Mapping[str, int]) -> None:
        """Keeps so many bytes of each layer, and removes the other files. Raises NotFound if it has fewer."""
        self._resumed = kept
        try:
            for diff_id in self._checksums:
                path, size = _path(self._directory, diff_id), kept.get(diff_id, 0)
                if not size:
                    path.unlink(missing_ok=True)
                    continue
                if not exists(path) or path.stat().st_size < size:
                    raise NotFound(f"the start of the layer {diff_id[7:19]} is no longer here; push the image again")
                with path.open("r+b") as file:
                    file.truncate(size)
                    self._checksums[diff_id] = file_digest(file, sha256)
                self._files[diff_id] = path
                self._bytes += size
        except OSError as error:
            raise disk_error(error, self._directory) from error

    def append(self, part: UploadRequest.LayerPart) -> None:
        if part.diff_id not in self._checksums:
            raise InvalidArgument(f"the image has no layer {part.diff_id[:80]!r}")
        data = decompressed(part.frame)
        self._bytes += len(data)
        if self._bytes > self._max_bytes:
            raise ResourceExhausted(f"the new layers are larger than the {self._max_bytes >> 20} MiB that are allowed")
        check_room(self._directory, len(data))
        self._checksums[part.diff_id].update(data)
        path = self._files.setdefault(part.diff_id, _path(self._directory, part.diff_id))
        try:
            with path.open("ab") as file:
                file.write(data)
        except OSError as error:
            raise disk_error(error, self._directory) from error

    def verified(self) -> dict[str, Path]:
        for diff_id in self._files:
            if f"sha256:{self._checksums[diff_id].hexdigest()}" != diff_id:
                why = "so the image is damaged; build or save it again"
                if diff_id in self._resumed:
                    why = "perhaps because of an interrupted push; push the image again"
                raise InvalidArgument(f"the layer {diff_id[7:19]} does not match its digest, {why}")
        return self._files
