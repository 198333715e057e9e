"""Turns the result of a build into an image in the store, or into an archive for the client."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path

from swarm.v1.builds_pb2 import BuildOutput, BuildResult

from agent.host.disk import within_room
from agent.images.build.cache import BuildCache
from agent.images.build.configuration import Layer, image_config
from agent.images.build.graph import Plan
from agent.images.build.layers import pack_layer
from agent.images.build.progress import Progress
from agent.images.build.snapshots import Snapshot, Workspace
from agent.images.reference import Reference
from agent.images.storage.directory import Storage
from agent.images.storage.importing import add_image
from agent.images.storage.rootfs import archive_of


async def export_image(
    plan: Plan,
    result: Snapshot,
    names: Sequence[Reference],
    *,
    storage: Storage,
    cache: BuildCache,
    workspace: Workspace,
    progress: Progress,
) -> BuildResult:
    """Packs only the layers that the store lacks. Raises SwarmError and OSError."""
    layers = await storage.intact_layers()
    with progress.step("exporting to image") as report:
        async with storage.prune_lock.shared():
            stored = layers.sizes_by_digest()
            archives: dict[str, Path] = {}
            for parent, entry in result.steps():
                if entry.layer not in stored and entry.layer not in archives:
                    scratch = workspace.new_directory()
                    packing = pack_layer(entry.files, parent.directories, scratch, whole=not workspace.is_layered)
                    digest, archive = await within_room(scratch, packing)
                    archives[digest] = archive
                    cache.set_layer(entry, digest)
            added = [Layer(entry.layer, entry.created_at) for _, entry in result.steps()]
            before = [record for name in names if (record := layers.by_name(name.pullable))]
            image_id = await add_image(storage, image_config(plan, result.base, added), archives, names)
            layers.record_use(image_id.removeprefix("sha256:"))
            for record in before:
                if f"sha256:{record.id}" != image_id:
                    layers.mark_superseded(record.id)
        for line in (f"writing image {image_id} done", *(f"naming to {name} done" for name in names)):
            await report.status(line)
    return BuildResult(image_id=image_id, reference=str(names[0]) if names else "")


async def export_files(result: Snapshot, workspace: Workspace, progress: Progress) -> None:
    """Raises SwarmError and OSError."""
    with progress.step("exporting to client"):
        async with workspace.writing(result.directories) as root, aclosing(archive_of(root, "the build")) as archive:
            async for piece in archive:
                await progress.send(BuildOutput(files=piece))
