"""Reads a stored image as it arrived: its documents, and the uncompressed archive of each layer, byte for byte.

The store keeps no archives. But for each layer it has a file in the format of tar-split: JSON lines with either raw bytes of
the archive (headers and padding), or the name and size of a file whose content comes next.

Hold the prune lock while you read.

Keeping the registry's blobs instead would take 45 % more disk, and images that earlier releases stored have none.
"""

from __future__ import annotations

import asyncio
import base64
import gzip
import json
import os
import stat
import zlib
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from swarm.errors import InternalError, NotFound
from swarm.images.documents import digest_of
from swarm.rpc.cancellation import carried_through

from agent.host.mount_calls import open_in_root
from agent.images.storage import pins
from agent.images.storage.layers import Layers, Record
from agent.images.storage.tar_split import FILE_ENTRY

PIECE_BYTES = 1 << 20


class Member(NamedTuple):
    name: bytes
    size: int


def configuration(layers: Layers, image_id: str) -> bytes:
    """The document whose digest is the image's id. Raises NotFound."""
    image_id = image_id.removeprefix("sha256:")
    try:
        return layers.big_data(image_id, f"sha256:{image_id}").read_bytes()
    except OSError as error:
        raise NotFound(f"the image {image_id[:12]} is not on this node: {error.strerror}") from error


def documents(layers: Layers, record: Record) -> dict[str, bytes]:
    """The image's configuration and its stored manifests and indexes, by their digests."""
    keys = [f"sha256:{record.id}", "manifest", *(f"manifest-{digest}" for digest in record.digests)]
    found = []
    for path in (*(layers.big_data(record.id, key) for key in keys), *pins.documents(layers.directory_of(record.id))):
        with suppress(OSError):
            found.append(path.read_bytes())
    return {digest_of(data): data for data in found}


def read_layer(layers: Layers, diff_id: str) -> Generator[bytes, None, None]:
    """Yields the archive in pieces of PIECE_BYTES. Blocks.

    Raises NotFound. Raises InternalError instead of the last piece if the layer's files are damaged.
    """
    layer = layers.with_diff_id(diff_id)
    if not layer:
        raise NotFound(f"the layer {diff_id[7:19]} is not on this node")
    damaged = f"the layer {diff_id[7:19]} is damaged on this node; remove its image and get it again"
    checksum, waiting = sha256(), bytearray()
    try:
        for part in parts(layers.tar_split(layer), layers.own_files(layer)):
            checksum.update(part)
            waiting += part
            while len(waiting) > PIECE_BYTES:
                yield bytes(waiting[:PIECE_BYTES])
                del waiting[:PIECE_BYTES]
    except (OSError, EOFError, ValueError, KeyError, zlib.error) as error:
        raise InternalError(f"{damaged}: {error}") from error
    if f"sha256:{checksum.hexdigest()}" != diff_id:
        raise InternalError(f"{damaged}: its files have changed")
    yield bytes(waiting)


async def stream_layer(
    layers: Layers, diff_id: str, encode: Callable[[bytes], bytes] = bytes
) -> AsyncGenerator[bytes, None]:
    """Like `read_layer`, on threads. `encode` changes each piece there, for example to compress it."""
    with closing(read_layer(layers, diff_id)) as pieces:
        encoded = map(encode, pieces)
        while (piece := await carried_through(asyncio.to_thread(next, encoded, None))) is not None:
            yield piece


def entries(tar_split: Path) -> Iterator[bytes | Member]:
    """Yields the raw bytes of an archive, and its members in place of their contents."""
    with gzip.open(tar_split) as lines:
        for entry in map(json.loads, lines):
            if entry["type"] != FILE_ENTRY:
                yield base64.b64decode(entry["payload"] or "")
            else:
                name = base64.b64decode(entry["name_raw"]) if "name_raw" in entry else entry.get("name", "").encode()
                yield Member(name, entry.get("size", 0))


def parts(tar_split: Path, files: Path) -> Iterator[bytes]:
    """Yields the archive without checking it."""
    root = os.open(files, os.O_PATH | os.O_DIRECTORY)
    try:
        for entry in entries(tar_split):
            if isinstance(entry, bytes):
                yield entry
            elif entry.size:
                yield from _content(root, entry.name, entry.size)
    finally:
        os.close(root)


def _content(root: int, name: bytes, size: int) -> Iterator[bytes]:
    """The image's author chose the names and links, so they must not lead out of the layer or to a device."""
    found = open_in_root(root, name, os.O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(found).st_mode):
            raise ValueError(f"{name!r} is not a file")
        with Path(f"/proc/self/fd/{found}").open("rb", buffering=0) as file:
            while size and (piece := file.read(min(size, PIECE_BYTES))):
                size -= len(piece)
                yield piece
    finally:
        os.close(found)
