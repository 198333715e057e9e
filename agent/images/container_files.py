"""Operations on a container's root filesystem: size, `diff`, `export` and `commit`.

A committed image shares the layers of the container's image and gets one more.
"""

import asyncio
import hashlib
import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from functools import reduce
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import NotFound
from swarm.host.operations import Values, call

from agent.host.disk import scratch, tree_sizes
from agent.images.changes import ChangedPath, ChangeKind
from agent.images.interface import ImageDetails, RootSize
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image, takes_unpacked
from agent.images.storage.placing import UnpackedLayer
from agent.images.storage.rootfs import archive_of
from agent.images.storage.spans import Span
from agent.images.storage.unpacker import Unusual
from agent.images.storage.unpacking import unpack

COMPARISON_TIMEOUT = 600.0
_JOINED = ("ExposedPorts", "Labels", "Volumes")  # merged from both configurations
_REPLACED = ("Healthcheck", "OnBuild", "Shell", "StopSignal", "StopTimeout", "User", "WorkingDir")


class ContainerFiles:
    """The root filesystems of standalone containers. `mount` mounts one if it is not mounted."""

    def __init__(self, storage: Storage, mount: Callable[[str], Awaitable[Path]]) -> None:
        self._storage = storage
        self._mount = mount

    async def root_sizes(self, container_ids: Sequence[str]) -> dict[str, RootSize]:
        """See `ImageStore`. Directories are not counted, as in Docker."""
        layers, filesystems = await self._storage.open()
        images: dict[str, int] = {}  # by container
        for container_id in container_ids:
            with suppress(NotFound):
                if record := layers.by_id(filesystems.image_of(container_id)):
                    images[container_id] = layers.size_of(record)
        overlay = layers.driver == "overlay"
        places = [filesystems.place(each) / ("upper" if overlay else "merged") for each in images]
        found = await tree_sizes(places, timeout=COMPARISON_TIMEOUT, rule="files")
        sizes = {}
        for (container_id, image), size in zip(images.items(), found, strict=True):
            written = size if overlay else max(0, size - image)
            sizes[container_id] = RootSize(written, image + written)
        return sizes

    async def changes(self, container_id: str) -> list[ChangedPath]:
        """See `ImageStore`."""
        found = (await self._compared(container_id, "differences", "changes"))["changes"]
        return [ChangedPath(path, ChangeKind(kind)) for path, kind in found]

    async def _compared(self, container_id: str, module: str, operation: str, **values: str) -> Values:
        """Runs an operation that begins with `differences.mount_and_compare` in its process."""
        merged = await self._mount(container_id)
        layers, filesystems = await self._storage.open()
        record = layers.by_id(filesystems.image_of(container_id))
        if record is None:
            raise NotFound(f"the image of container {container_id} is not on this node any more")
        overlay = layers.driver == "overlay"
        with self._storage.scratch() as point:
            described = {
                "written": str(merged.with_name("upper") if overlay else merged),
                "merged": str(merged),
                "whole": not overlay,
                "base": str(layers.root / "overlay"),
                "lower": layers.lower_directories(record.layer) if overlay else [],
                "tree": str(point if overlay or not record.layer else layers.tree(record.layer)),
                "point": str(point),
            }
            return await call(f"agent.images.{module}", operation, {**described, **values}, timeout=COMPARISON_TIMEOUT)

    async def image_of(self, container_id: str) -> ImageDetails:
        layers, filesystems = await self._storage.open()
        record = layers.by_id(filesystems.image_of(container_id))
        if record is None:
            raise NotFound(f"the image of container {container_id} is not on this node any more")
        return layers.details(record)

    async def export(self, container_id: str, output: IO[bytes] | None = None) -> AsyncGenerator[bytes]:
        """See `ImageStore`."""
        root = await self._mount(container_id)
        async with aclosing(archive_of(root, f"container {container_id}", output)) as archive:
            async for chunk in archive:
                yield chunk

    async def commit(
        self,
        container_id: str,
        reference: str = "",
        *,
        configs: Sequence[Mapping[str, object]] = (),
        changes: Sequence[str] = (),
        author: str = "",
        message: str = "",
    ) -> str:
        """See `ImageStore`. Raises InvalidArgument for a bad name or bad changes."""
        from agent.images.build.dockerfile.changes import apply_changes  # most hosts never parse a Dockerfile

        names = [self._storage.reference(reference)] if reference else []
        details = await self.image_of(container_id)
        config = await asyncio.to_thread(apply_changes, reduce(joined_config, configs, details.config), changes)
        async with scratch(self._storage.buildah.temporary) as directory:
            archive = directory / "layer.tar"
            await self._compared(container_id, "commit_layer", "write", archive=str(archive))
            digest, layer = await self._layer_of(archive)
            document = image_document(details, config, digest, author=author, message=message, now=datetime.now(UTC))
            return await add_image(self._storage, ImageParts(json.dumps(document).encode(), {digest: layer}), names)

    async def _layer_of(self, archive: Path) -> tuple[str, UnpackedLayer | Path]:
        """The diff id, and the layer unpacked beside its archive. If buildah must unpack it, the archive itself."""
        if await takes_unpacked(self._storage):
            with suppress(Unusual):
                return await unpack(Span.whole(archive), archive.with_name("unpacked"))
        with archive.open("rb") as file:
            return f"sha256:{(await asyncio.to_thread(hashlib.file_digest, file, 'sha256')).hexdigest()}", archive


def image_document(
    below: ImageDetails,
    config: Mapping[str, object],
    layer: str,
    *,
    author: str,
    message: str,
    now: datetime,
) -> dict[str, object]:
    """Returns the configuration of an image that adds one layer to `below`."""
    created = now.strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    history: Any = below.document.get("history") or []
    step = {"created": created, "created_by": _command(config), "author": author, "comment": message}
    return {
        "architecture": below.architecture,
        "os": below.system,
        **{key: below.document[key] for key in ("variant", "os.version") if key in below.document},
        "parent": below.image.id,
        "created": created,
        "author": author,
        "comment": message,
        "config": config,
        "history": [*history, {key: value for key, value in step.items() if value}],
        "rootfs": {"type": "layers", "diff_ids": [*below.layers, layer]},
    }


def _command(config: Mapping[str, object]) -> str:
    words: Any = config.get("Cmd") or ()
    return " ".join(words)


def joined_config(below: Mapping[str, object], above: Mapping[str, object]) -> dict[str, object]:
    """Merges two configurations in Docker's format, with Docker's rules. `above` takes precedence. Its unknown keys are
    ignored."""
    joined: dict[str, Any] = dict(below)
    for key in _JOINED:
        both = {**_mapping(below.get(key)), **_mapping(above.get(key))}
        if both:
            joined[key] = both
    variables = {str(pair).partition("=")[0]: pair for part in (below, above) for pair in _list(part.get("Env"))}
    if variables:
        joined["Env"] = list(variables.values())
    if above.get("Entrypoint"):
        joined.update(Entrypoint=above["Entrypoint"], Cmd=above.get("Cmd"))
    elif above.get("Cmd"):
        joined["Cmd"] = above["Cmd"]
    joined.update({key: above[key] for key in _REPLACED if above.get(key)})
    return joined


def _mapping(value: object) -> Mapping[str, object]:
    return value if isinstance(value, Mapping) else {}


def _list(value: object) -> Sequence[object]:
    return value if isinstance(value, list | tuple) else ()
