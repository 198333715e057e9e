"""Finds out whether a stored layer or image is damaged. The functions block, and return what is wrong, or "".

A power cut leaves files that are missing or too short, so comparing sizes finds its damage. A *thorough* check also reads
all files, and looks for links and empty files. A damaged image gets deleted, so an error that may pass, such as a lack of
memory, never counts as damage.
"""

import gzip
import logging
import os
import zlib
from hashlib import sha256
from pathlib import Path

from swarm.host.paths import exists

from agent.host.mount_calls import open_in_root
from agent.images.storage import layer_archives
from agent.images.storage.layers import ImageRecord, Layer, Layers, chain

log = logging.getLogger(__name__)

_SIGNS = (FileNotFoundError, gzip.BadGzipFile, zlib.error, EOFError, ValueError)
_TYPE = slice(-356, -355)  # of the raw bytes before a member, which end with its header
_ALWAYS_UNPACKED = (b"0", b"\0", b"1", b"2")  # the types of files and links; not every host makes devices


def of_image(layers: Layers, image_id: str) -> str:
    """Checks the configuration, but not the layers. Raises OSError."""
    path = layers.big_data(image_id, f"sha256:{image_id}")
    return "" if exists(path) and path.read_bytes().strip(b"\0") else "its configuration is missing"


def of_chain(layers: Layers, record: ImageRecord) -> str:
    """Compares the image's layers with those that its configuration lists. Raises InternalError."""
    diff_ids = {layer.id: layer.diff_id for layer in layers.complete()}
    stored = [diff_ids.get(layer) for layer in chain(record.layer, layers.sizes())][::-1]
    rootfs = layers.document(record.id).get("rootfs")
    if not all(stored):  # one was not made from an archive
        return ""
    is_listed = isinstance(rootfs, dict) and (rootfs.get("diff_ids") or []) == stored
    return "" if is_listed else "its layers do not match its configuration"


def of_layer(layers: Layers, layer: Layer, *, thorough: bool) -> str:
    try:
        return _of_links(layers, layer) or _of_files(layers, layer, thorough)
    except _SIGNS as error:
        return str(error)
    except OSError as error:
        log.warning("cannot check the layer %s: %s", layer.id[:12], error)
        return ""


def _of_links(layers: Layers, layer: Layer) -> str:
    for name in ("link", "lower") if layer.parent else ("link",):
        if layers.driver == "overlay" and not (layers.layer_directory(layer.id) / name).read_bytes().strip(b"\0"):
            return f"its file {name!r} is empty"
    return ""


def _of_files(layers: Layers, layer: Layer, thorough: bool) -> str:
    if not layer.size:  # it was not made from an archive
        return ""
    sizes, described = _expected_sizes(layers.tar_split(layer.id))
    if not described:
        return "its list of files is empty"
    root = os.open(layers.own_files(layer.id), os.O_PATH | os.O_DIRECTORY)
    try:
        for name, size in sizes.items():
            if size and _size(root, name) < size:
                return f"{os.fsdecode(name)!r} is too short"
            if thorough and not size:
                os.close(open_in_root(root, name, os.O_PATH | os.O_NOFOLLOW))
    finally:
        os.close(root)
    # Otherwise even intact files do not add up to the archive: it had sparse files, or some were replaced.
    if thorough and described + sum(sizes.values()) == layer.size:
        checksum = sha256()
        for part in layer_archives.parts(layers.tar_split(layer.id), layers.own_files(layer.id)):
            checksum.update(part)
        if f"sha256:{checksum.hexdigest()}" != layer.diff_id:
            return "its files have changed"
    return ""


def _expected_sizes(tar_split: Path) -> tuple[dict[bytes, int], int]:
    """The sizes of the files and links that unpacking leaves, and the bytes of the archive's headers and padding."""
    members: dict[bytes, tuple[int, int]] = {}  # path → position in the archive, size; without directories
    described, header, optional = 0, b"", set[int]()
    for position, entry in enumerate(layer_archives.entries(tar_split)):
        if isinstance(entry, bytes):
            described, header = described + len(entry), entry
            continue
        path = os.path.normpath(b"/" + entry.name.lstrip(b"/"))
        if entry.name.endswith(b"/") or b"/.wh." in path:
            members.pop(path.replace(b"/.wh.", b"/"), None)
        else:
            members[path] = position, entry.size
            if not entry.size and header[_TYPE] not in _ALWAYS_UNPACKED:
                optional.add(position)

    def is_replaced(path: bytes, position: int) -> bool:
        while path := path.rpartition(b"/")[0]:
            if path in members and members[path][0] > position:
                return True
        return False

    left = {path: size for path, (at, size) in members.items() if at not in optional and not is_replaced(path, at)}
    return left, described


def _size(root: int, name: bytes) -> int:
    found = open_in_root(root, name, os.O_PATH)
    try:
        return os.fstat(found).st_size
    finally:
        os.close(found)
