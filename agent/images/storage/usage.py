"""Computes how much disk space images and the build cache take. Pure."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from swarm.basics.clock import timestamp
from swarm.specs.images.references import split_reference
from swarm.v1 import system_pb2 as system

from agent.images.interface import CacheRecord, StoredImage
from agent.images.storage.layers import ImageRecord


def disk_usage(
    records: Collection[ImageRecord],
    sizes: Mapping[str, tuple[str, int]],
    users: Mapping[str, Collection[str]],
    cache: Iterable[CacheRecord] = (),
    results: Collection[str] = (),
    *,
    held: Collection[str] = (),
) -> list[system.DiskUsage]:
    """Returns the usage of images, then of the build cache, which consists of `cache` and the images of build steps.

    An image counts as a step if it has no name, no container uses it, and its id is not in `results`.

    Images share layers with each other and with the cache. Each layer counts once, and counts as part of an image if it
    can. `sizes` maps each layer to (layer below it, own size), and `users` maps the ids of images to the containers
    that use them. No prune removes the images whose ids are in `held`.
    """
    needed = _layers([record for record in records if users.get(record.id) or record.id in held], sizes)
    whole = {record.id for record in records if record.names or users.get(record.id) or record.id in results}
    images = [record for record in records if record.id in whole]
    steps = [record for record in records if record.id not in whole]
    found = []
    for type_, chosen, counted in (("Images", images, set[str]()), ("Build Cache", steps, _layers(images, sizes))):
        items = [
            system.DiskItem(
                name=short_name(record.id, record.visible_names),
                size_bytes=_size(_layers([record], sizes) - counted, sizes),
                tasks=sorted(users.get(record.id, ())),
                created_at=timestamp(record.created_at),
                digests=record.all_digests,
                tags=sorted(name for name in record.visible_names if "@" not in name),
            )
            for record in chosen
        ]
        layers = _layers(chosen, sizes) - counted
        found.append(
            system.DiskUsage(
                type=type_,
                total=len(items),
                active=sum(bool(item.tasks) for item in items),
                size_bytes=_size(layers, sizes),
                reclaimable_bytes=_size(layers - needed, sizes),
                items=items,
            )
        )
    for one in cache:
        _add_record(found[1], one)
    return found


def sharing(images: Collection[StoredImage]) -> tuple[int, dict[str, int]]:
    """The bytes of these images together, and by each image's id the bytes that another one has too."""
    sizes = {layer: size for image in images for layer, size in image.layers.items()}
    users = Counter(layer for image in images for layer in image.layers)
    shared = {image.id: sum(sizes[layer] for layer in image.layers if users[layer] > 1) for image in images}
    return sum(sizes.values()), shared


def _add_record(usage: system.DiskUsage, record: CacheRecord) -> None:
    users = ["a build"] if record.in_use else []
    usage.items.add(
        name=record.id[:12], size_bytes=record.size_bytes, tasks=users, created_at=timestamp(record.created_at)
    )
    usage.total += 1
    usage.active += record.in_use
    usage.size_bytes += record.size_bytes
    usage.reclaimable_bytes += 0 if record.in_use else record.size_bytes


def short_name(image_id: str, names: Iterable[str]) -> str:
    """One of the image's names, as in `web:1` or `web:<none>`. The short id if it has no name."""
    tagged = [name for name in names if "@" not in name]
    untagged = [f"{split_reference(name).name}:<none>" for name in names if "@" in name]
    return min(tagged or untagged, default=image_id.removeprefix("sha256:")[:12])


def _layers(records: Iterable[ImageRecord], sizes: Mapping[str, tuple[str, int]]) -> set[str]:
    """The layers of all these images."""
    found: set[str] = set()
    for record in records:
        layer = record.layer
        while layer in sizes and layer not in found:
            found.add(layer)
            layer = sizes[layer][0]
    return found


def _size(layers: Iterable[str], sizes: Mapping[str, tuple[str, int]]) -> int:
    return sum(sizes[layer][1] for layer in layers)
