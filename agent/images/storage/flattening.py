"""Merges the patches of an image into their bases, so that no deleted or replaced file leaves the swarm.

A patch is a layer with the changes of a COPY since the layer below it (`build.patching`). Its history entry marks it. It hides
only files of that layer, which hides none itself. So the merged layer is the visible members of both, in the builder's order.
Only patches that were built up to level 10 delete files.
"""

import asyncio
import json
import os
import tarfile
from collections.abc import Iterator
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from typing import Any, NamedTuple

from swarm.concurrency.cancellation import run_shielded

from agent.host.disk import check_room, disk_error
from agent.images.storage import layer_archives
from agent.images.storage.layer_archives import ArchiveMember
from agent.images.storage.layers import BUILDER_COMMENT, PATCH, Layers

_WHITEOUT = b".wh."


class _Stored(NamedTuple):
    header: bytes
    member: ArchiveMember
    files: Path


def has_patches(document: dict[str, Any]) -> bool:
    return any(map(_is_patch, document.get("history") or ()))


def _is_patch(entry: object) -> bool:
    if not isinstance(entry, dict):
        return False
    return entry.get("comment") == BUILDER_COMMENT and str(entry.get("created_by")).startswith(PATCH)


async def flatten(layers: Layers, image_id: str, scratch: Path) -> tuple[bytes, dict[str, Path]]:
    """Returns the configuration of an image with the same files, and the archives of its merged layers by their digests.

    The result is the same each time. Hold the prune lock. Raises SwarmError."""
    document = json.loads(layer_archives.configuration(layers, image_id))
    stored = iter(document["rootfs"]["diff_ids"])
    history: list[dict[str, Any]] = []
    diff_ids: list[str] = []
    archives = {}
    for entry in document["history"]:
        diff_id = "" if (entry or {}).get("empty_layer") else next(stored, "")
        if _is_patch(entry) and diff_id and diff_ids:
            archive = scratch / f"{len(diff_ids)}.tar"
            diff_ids[-1] = await _write_merged(layers, diff_ids[-1], diff_id, archive)
            archives[diff_ids[-1]] = archive
            history[-1] = entry | {"created_by": entry["created_by"].removeprefix(PATCH)}
        else:
            history.append(entry)
            diff_ids += [diff_id] if diff_id else []
    document["history"], document["rootfs"]["diff_ids"] = history, [*diff_ids, *stored]
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode(), archives


async def _write_merged(layers: Layers, base: str, patch: str, archive: Path) -> str:
    """Writes the archive of a layer that is merged with its patch, and returns its digest."""
    for diff_id in (base, patch):  # a new digest must not vouch for damaged files
        async for _ in layer_archives.on_threads(layer_archives.read_layer(layers, diff_id), len):
            pass
    pieces, checksum = layer_archives.in_pieces(_merged(layers, base, patch)), sha256()

    def write_piece() -> int:
        check_room(archive.parent)
        checksum.update(piece := next(pieces, b""))
        return file.write(piece)

    try:
        with archive.open("wb") as file:
            while await run_shielded(asyncio.to_thread(write_piece)):
                pass
    except OSError as error:
        raise disk_error(error, archive.parent) from error
    return f"sha256:{checksum.hexdigest()}"


def _merged(layers: Layers, base: str, patch: str) -> Iterator[bytes]:
    below, above = _members(layers, base), _members(layers, patch)
    # What hides the contents of a directory: its whiteout, or a file in its place. An opaque directory replaces only a file.
    covers = {name for name, stored in above.items() if not stored.member.name.endswith(b"/")}
    for name in list(above):
        parent, slash, last = name.rpartition(b"/")
        if last.startswith(_WHITEOUT):
            del above[name]
            covers.add(parent + slash + last.removeprefix(_WHITEOUT))
    visible = {name: stored for name, stored in below.items() if covers.isdisjoint(_paths_to(name))} | above
    with layer_archives.reading(layers, base):
        for files, run in groupby(
            (visible[name] for name in sorted(visible, key=os.fsdecode)), lambda stored: stored.files
        ):
            yield from layer_archives.filled((part for stored in run for part in _parts(stored)), files)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _members(layers: Layers, diff_id: str) -> dict[bytes, _Stored]:
    found, padding = {}, 0
    with layer_archives.reading(layers, diff_id) as layer:
        files = layers.own_files(layer)
        for raw, member in layer_archives.headers(layers.tar_split(layer)):
            if member.name:
                found[member.name.rstrip(b"/")] = _Stored(raw[padding:], member, files)
            padding = -member.size % tarfile.BLOCKSIZE
    return found


def _parts(stored: _Stored) -> tuple[bytes, ArchiveMember, bytes]:
    return stored.header, stored.member, bytes(-stored.member.size % tarfile.BLOCKSIZE)


def _paths_to(name: bytes) -> Iterator[bytes]:
    """The name and its parents."""
    while name:
        yield name
        name = name.rpartition(b"/")[0]
