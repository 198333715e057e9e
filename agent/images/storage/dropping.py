"""Takes images and layers out of the store, and leaves their files to the caller.

buildah cannot do this. It does not remove a layer that belongs to no image, and it would delete files that running containers
or the build cache still use. The functions block, and raise OSError and InternalError.
"""

import json
import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from swarm.host.paths import exists

from agent.host.disk import text_or_empty
from agent.images.storage import lists, loans
from agent.images.storage.layers import ImageRecord, Layers, chain


def affected(
    damaged: Collection[str], records: Collection[ImageRecord], sizes: Mapping[str, tuple[str, int]]
) -> tuple[set[str], set[str]]:
    """The images and the layers that go with the `damaged` ones: all above them, and the layers that only those need."""
    layers = sizes.keys() & damaged
    if layers:
        layers = {layer for layer in sizes if not layers.isdisjoint(chain(layer, sizes))}
    images = {record.id for record in records if record.id in damaged or record.layer in layers}
    layers.update(each for record in records if record.id in images for each in chain(record.layer, sizes))
    needed = {parent for layer, (parent, _) in sizes.items() if layer not in layers}
    needed.update([record.layer for record in records if record.id not in images])
    return images, layers.difference([each for layer in needed & layers for each in chain(layer, sizes)])


def drop(layers: Layers, damaged: Collection[str], aside: Path) -> set[str]:
    """Returns the ids of the dropped images. Their files move into `aside`, which does not disturb mounted overlays."""
    with lists.locked(layers):
        images, dropped = affected(damaged, layers.records(), layers.sizes())
        layers.images.write(removed=images)
        _move_aside(layers, images, dropped, aside)
        layers.layers.write(removed=dropped)
    return images


def remove(layers: Layers, image_ids: Collection[str], aside: Path) -> int:
    """Like `drop` for intact images, but lent layers return to the build cache. Returns the bytes of the other layers."""
    with lists.locked(layers):
        sizes = layers.sizes()
        images, dropped = affected(set(image_ids), layers.records(), sizes)
        layers.images.write(removed=images)
        layers.layers.write(removed=dropped)
        freed = [layer for layer in dropped if not loans.return_to_lender(layers.own_files(layer))]
        _move_aside(layers, images, dropped, aside)
    return sum(sizes[layer][1] for layer in freed)


def unlisted(layers: Layers) -> tuple[set[str], set[str]]:
    """The images and layers that have files but are in no list: a power cut interrupted their removal or their arrival."""
    listings = [layers.image_list, *layers.layer_list.parent.glob("*layers.json")]  # newer buildahs have two
    listed = {entry["id"] for path in listings if exists(path) for entry in json.loads(path.read_bytes() or b"[]")}
    return _ids_beside(layers.image_list) - listed, _ids_beside(layers.layer_directory("any")) - listed


def _ids_beside(path: Path) -> set[str]:
    return {each.name for each in path.parent.glob("[0-9a-f]" * 64)}


def remove_unlisted(layers: Layers, aside: Path) -> None:
    """Like `remove`, for all that is `unlisted`."""
    with lists.locked(layers):
        images, dropped = unlisted(layers)
        for layer in dropped:
            loans.return_to_lender(layers.own_files(layer))
        _move_aside(layers, images, dropped, aside)


def _move_aside(layers: Layers, images: Collection[str], dropped: Collection[str], aside: Path) -> None:
    short_names = layers.root / "overlay" / "l"
    links = [short_names / text_or_empty(layers.layer_directory(layer) / "link").strip() for layer in dropped]
    for link in links if all(map(os.path.islink, links)) else short_names.glob("*"):  # a damaged layer names no link
        if link.readlink().parent.name in dropped:
            link.unlink()
    for path in (
        *map(layers.directory_of, images),
        *map(layers.layer_directory, dropped),
        *map(layers.tar_split, dropped),
    ):
        with suppress(FileNotFoundError):
            path.rename(aside / path.name)
