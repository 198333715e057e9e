"""Takes damaged layers and images out of the store.

buildah cannot do this. It does not remove a layer that belongs to no image, and it would delete files below running containers.
So this module changes the store's two lists itself, under the locks that buildah uses.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.host import durable

from agent.images.storage.layers import Layers, Record, chain

_WRITER_BYTES = 64  # of a lock file. If they change, a running buildah reads the list again


def affected(
    damaged: Collection[str], records: Collection[Record], sizes: Mapping[str, tuple[str, int]]
) -> tuple[set[str], set[str]]:
    """The images and the layers that go with the `damaged` ones: all above them, and the layers that only those need."""
    layers = {layer for layer in sizes if any(each in damaged for each in chain(layer, sizes))}
    images = {record.id for record in records if record.id in damaged or record.layer in layers}
    layers.update(each for record in records if record.id in images for each in chain(record.layer, sizes))
    staying = (sizes.keys() - layers) | {record.layer for record in records if record.id not in images}
    return images, layers.difference(each for layer in staying for each in chain(layer, sizes))


def drop(layers: Layers, damaged: Collection[str], aside: Path) -> set[str]:
    """Returns the ids of the dropped images. Their files move into `aside`, which does not disturb mounted overlays.

    Blocks. Raises OSError and InternalError."""
    with _locked(layers.layer_list), _locked(layers.image_list):
        images, dropped = affected(damaged, layers.records(), layers.sizes())
        _remove_entries(layers.image_list, images)
        for path in (
            *map(layers.directory_of, images),
            *map(layers.layer_directory, dropped),
            *map(layers.tar_split, dropped),
        ):
            with suppress(FileNotFoundError):
                path.rename(aside / path.name)
        for link in layers.root.glob("overlay/l/*"):
            if link.readlink().parent.name in dropped:
                link.unlink()
        _remove_entries(layers.layer_list, dropped)
    return images


def _remove_entries(path: Path, ids: Collection[str]) -> None:
    if ids:
        entries = [entry for entry in json.loads(path.read_bytes()) if entry["id"] not in ids]
        durable.write_atomically(path, json.dumps(entries).encode())


@contextmanager
def _locked(listing: Path) -> Iterator[None]:
    descriptor = os.open(listing.with_suffix(".lock"), os.O_RDWR | os.O_CREAT, 0o644)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX)
        os.write(descriptor, os.urandom(_WRITER_BYTES))
        yield
    finally:
        os.close(descriptor)
