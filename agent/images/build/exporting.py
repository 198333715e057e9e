"""Turns the result of a build into an image in the store, or into an archive for the client."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import aclosing

from swarm.concurrency.task_groups import first_failure
from swarm.host import durable
from swarm.specs.images.references import ImageReference
from swarm.v1.builds_pb2 import BuildOutput, BuildResult

from agent.images.build.cache import BuildCache
from agent.images.build.configuration import Layer, image_config
from agent.images.build.graph import Plan
from agent.images.build.layers import pack_layer
from agent.images.build.progress import BuildReporter
from agent.images.build.snapshots import BuildSnapshot, BuildWorkspace
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image
from agent.images.storage.rootfs import archive_of

_EARLY_SYNC_DELAY = 0.3  # seconds


async def export_image(
    plan: Plan,
    result: BuildSnapshot,
    names: Sequence[ImageReference],
    *,
    storage: Storage,
    cache: BuildCache,
    workspace: BuildWorkspace,
    progress: BuildReporter,
    for_deployment: bool = False,
    is_pushed: bool = False,
) -> BuildResult:
    """Packs only the layers that the store lacks. Raises SwarmError and OSError."""
    layers = await storage.intact_layers()
    with progress.step("exporting to image") as report:
        async with storage.prune_lock.shared():
            steps, below = result.steps(), (result.base.get("rootfs") or {}).get("diff_ids") or []
            stored = len(layers.stored_chain([*below, *(entry.layer for _, entry, _ in steps)]))
            new = []
            for parent, entry, _ in steps[max(0, stored - len(below)) :]:
                scratch, whole = workspace.new_directory(), not workspace.is_layered
                async with first_failure() as group:
                    packing = group.create_task(pack_layer(entry.files, parent.directories, scratch, whole=whole))
                    await asyncio.wait({packing}, timeout=_EARLY_SYNC_DELAY)
                    if not packing.done():  # the disk can write a large layer meanwhile
                        await durable.sync_trees(entry.files)
                digest, layer = packing.result()
                cache.set_layer(entry, digest, None if whole else layer.size)
                new.append(layer)
            added = [Layer(entry.layer, entry.created_at, is_patch) for _, entry, is_patch in steps]
            before = [record for name in names if (record := layers.by_name(name.pullable))]
            image_id = await add_image(storage, ImageParts(image_config(plan, result.base, added), on_top=new), names)
            layers.record_use(image_id.removeprefix("sha256:"))
            tags = [name.pullable for name in names]
            layers.mark_deployed(image_id.removeprefix("sha256:"), tags, by_deployment=for_deployment)
            if for_deployment and not is_pushed:
                storage.holds.await_deployment(image_id.removeprefix("sha256:"), time.time())
            for record in before:
                if f"sha256:{record.id}" != image_id:
                    layers.mark_superseded(record.id)
        for line in (f"writing image {image_id} done", *(f"naming to {name} done" for name in names)):
            await report.status(line)
    return BuildResult(image_id=image_id, reference=str(names[0]) if names else "")


async def export_files(result: BuildSnapshot, workspace: BuildWorkspace, progress: BuildReporter) -> None:
    """Sends the files of the result to the client. Raises SwarmError and OSError."""
    with progress.step("exporting to client"):
        async with workspace.writing(result.directories) as root, aclosing(archive_of(root, "the build")) as archive:
            async for piece in archive:
                await progress.send(BuildOutput(files=piece))
