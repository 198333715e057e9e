"""Reads a stored image as it arrived: its documents, and the uncompressed archive of each layer, byte for byte.

The store keeps no archives. But for each layer it has a file in the format of tar-split: JSON lines with either raw bytes of
the archive (headers and padding), or the name and size of a file whose content comes next.

Hold the prune lock or reserve the image while you read.

Keeping the registry's blobs instead would take 45 % more disk, and images that earlier releases stored have none.
"""

import asyncio
import gzip
import io
import json
import os
import stat
import zlib
from binascii import a2b_base64
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from swarm.basics.errors import InternalError, NotFound
from swarm.concurrency.cancellation import run_shielded
from swarm.images.documents import digest_of

from agent.host.mount_calls import open_in_root
from agent.images.storage import pins
from agent.images.storage.layers import ImageRecord, Layers
from agent.images.storage.tar_split import FILE_ENTRY

PIECE_BYTES = 1 << 20
READ_ERRORS = (OSError, EOFError, ValueError, KeyError, zlib.error)


class ArchiveMember(NamedTuple):
    name: bytes
    size: int
    crc: int = 0


def configuration(layers: Layers, image_id: str) -> bytes:
    """The document whose digest is the image's id. Raises NotFound."""
    image_id = image_id.removeprefix("sha256:")
    try:
        return layers.big_data(image_id, f"sha256:{image_id}").read_bytes()
    except OSError as error:
        raise NotFound(f"the image {image_id[:12]} is not on this node: {error.strerror}") from error


def documents(layers: Layers, record: ImageRecord) -> dict[str, bytes]:
    """The image's configuration and its stored manifests and indexes, by their digests."""
    keys = [f"sha256:{record.id}", "manifest", *(f"manifest-{digest}" for digest in record.digests)]
    found = []
    for path in (*(layers.big_data(record.id, key) for key in keys), *pins.documents(layers.directory_of(record.id))):
        with suppress(OSError):
            found.append(path.read_bytes())
    return {digest_of(data): data for data in found}


def read_layer(layers: Layers, diff_id: str) -> Generator[bytes]:
    """Yields the archive in pieces of PIECE_BYTES. Blocks.

    Raises NotFound. Raises InternalError instead of the last piece if the layer's files are damaged.
    """
    checksum, last = sha256(), b""
    with reading(layers, diff_id) as layer:
        for piece in in_pieces(parts(layers.tar_split(layer), layers.own_files(layer))):
            if last:
                yield last
            checksum.update(last := piece)
        if f"sha256:{checksum.hexdigest()}" != diff_id:
            raise ValueError("its files have changed")
    yield last


@contextmanager
def reading(layers: Layers, diff_id: str) -> Iterator[str]:
    """Yields the layer's id, or raises NotFound. Turns READ_ERRORS into InternalError."""
    layer = layers.with_diff_id(diff_id)
    if not layer:
        raise NotFound(f"the layer {diff_id[7:19]} is not on this node")
    try:
        yield layer
    except READ_ERRORS as error:
        layers.suspects.add(layer)
        damaged = f"the layer {diff_id[7:19]} is damaged on this node; remove its image and get it again"
        raise InternalError(f"{damaged}: {error}") from error


def in_pieces(data: Iterable[bytes]) -> Generator[bytes]:
    """Yields the same bytes in pieces of PIECE_BYTES, and then the rest."""
    waiting, room = list[bytes | memoryview](), PIECE_BYTES
    for part in data:
        rest: bytes | memoryview = part
        while len(rest) > room:
            rest = memoryview(rest)
            yield b"".join([*waiting, rest[:room]])
            rest, waiting, room = rest[room:], [], PIECE_BYTES
        waiting.append(rest)
        room -= len(rest)
    if room < PIECE_BYTES:
        yield b"".join(waiting)


async def on_threads[T, E](items: Generator[T], encode: Callable[[T], E]) -> AsyncGenerator[E]:
    """Runs a generator that blocks. `encode` changes each item on the same thread, for example to compress it."""
    with closing(items):
        encoded = map(encode, items)
        while (item := await run_shielded(asyncio.to_thread(lambda: next(encoded, None)))) is not None:
            yield item


def entries(tar_split: Path) -> Iterator[bytes | ArchiveMember]:
    """Yields the raw bytes of an archive, and its members in place of their contents."""
    for entry in _lines(tar_split):
        payload = a2b_base64(entry.get("payload") or "")
        if entry["type"] != FILE_ENTRY:
            yield payload
        else:
            name = a2b_base64(entry["name_raw"]) if "name_raw" in entry else entry.get("name", "").encode()
            yield ArchiveMember(name, entry.get("size", 0), int.from_bytes(payload))


def _lines(tar_split: Path) -> Iterator[dict[str, Any]]:
    """Parses many lines at once, because a call of the parser takes longer than a line."""
    with gzip.open(tar_split, "rt", encoding="utf-8") as file:
        while lines := file.readlines(1 << 16):
            yield from json.loads(f"[{','.join(lines)}]")


def headers(tar_split: Path) -> Iterator[tuple[bytes, ArchiveMember]]:
    """Yields each member with the raw bytes before it. The end of the archive comes with empty members."""
    raw = b""
    for entry in entries(tar_split):
        if isinstance(entry, ArchiveMember):
            yield raw, entry
            raw = b""
        elif len(raw := raw + entry) > PIECE_BYTES:
            yield raw, ArchiveMember(b"", 0)
            raw = b""
    if raw:
        yield raw, ArchiveMember(b"", 0)


def parts(tar_split: Path, files: Path) -> Iterator[bytes]:
    """Yields the archive without checking it."""
    return filled(entries(tar_split), files)


def filled(listed: Iterable[bytes | ArchiveMember], files: Path, skipped: int = 0) -> Iterator[bytes]:
    """Replaces members by their contents, without the first `skipped` bytes of the first one."""
    root = os.open(files, os.O_PATH | os.O_DIRECTORY)
    try:
        for entry in listed:
            if isinstance(entry, bytes):
                yield entry
            elif entry.size:
                yield from _content(root, entry.name, entry.size, min(skipped, entry.size))
                skipped = 0
    finally:
        os.close(root)


def _content(root: int, name: bytes, size: int, skipped: int) -> Iterator[bytes]:
    """Yields the content of one file of a layer.

    The image's author chose the names and links, so they must not lead out of the layer or to a device."""
    found = open_in_root(root, name, os.O_PATH)
    try:
        if not stat.S_ISREG(os.fstat(found).st_mode):
            raise ValueError(f"{name!r} is not a file")
        with io.FileIO(f"/proc/self/fd/{found}") as file:
            size -= file.seek(skipped)
            while size and (piece := file.read(min(size, PIECE_BYTES))):
                size -= len(piece)
                yield piece
    finally:
        os.close(found)
