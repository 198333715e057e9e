"""Adds an image whose new layers are unpacked already, by moving their directories into the store.

buildah takes only archives, which it copies and then unpacks. This module writes what buildah would have written (`layers`).
Like buildah, it syncs only lists and documents; `integrity` does the rest.
"""

import base64
import json
import os
import secrets
import shutil
import stat
from collections.abc import Collection, Mapping, Sequence, Set
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Any

from swarm.basics.errors import NotFound
from swarm.host import durable
from swarm.host.paths import exists
from swarm.images.documents import digest_of, manifest_of

from agent.images.reference import normal_name
from agent.images.storage import lists, loans
from agent.images.storage.layers import NAMELESS, Layers
from agent.images.storage.listing import Entry


@dataclass(frozen=True)
class UnpackedLayer:
    """A layer that is unpacked, but not in the store yet.

    Its creator has checked that `files` and `tar_split` add up to the layer's digest."""

    files: Path  # in the format of an overlay's layer
    tar_split: Path
    size: int  # of the archive
    is_exact: bool = True  # False: `files` has the right contents, but unpacking the archive would give another tree
    is_lent: bool = False  # see `loans`


type Unpacked = Mapping[int, UnpackedLayer]  # by their positions in an image


def place_images(layers: Layers, images: Mapping[bytes, Unpacked]) -> bool:
    """Adds images, given by their configurations, and writes each list once. Returns whether all are now stored.

    It places an image's layers from the bottom up, and leaves the image out at the first one that buildah must unpack.
    Blocks. Raises OSError and InternalError."""
    if layers.driver != "overlay":
        return False
    with lists.locked(layers):
        new = [
            config for config in images if layers.by_id(sha256(config).hexdigest()) is None
        ]  # else a pull was faster
        added: dict[str, Entry] = {}
        with ExitStack() as undo:
            tops = {config: _place_layers(layers, _diff_ids(config), images[config], added, undo) for config in new}
            layers.layers.write(added.values())
            undo.pop_all()
        layers.images.write([_new_record(layers, config, top) for config, top in tops.items() if top is not None])
    return None not in tops.values()


def add_names(layers: Layers, owners: Mapping[str, str]) -> None:
    """Gives fully qualified names to the images with these ids, like `buildah tag`. Blocks. Raises OSError and NotFound."""
    with lists.locked(layers):
        if gone := next((id_ for id_ in owners.values() if layers.by_id(id_) is None), None):
            raise NotFound(f"the image {gone[:12]} was removed before it got its name; try again")
        ids = {normal_name(name): id_ for name, id_ in owners.items()}
        # Another spelling of a name must not go on to mean the earlier image.
        outdated = {
            name for one in layers.records() for name in one.names if ids.get(normal_name(name), one.id) != one.id
        }
        entries = _without_names(layers, owners.keys() | outdated)
        for name, id_ in reversed(list(owners.items())):
            entry = entries[id_] = entries.get(id_) or layers.images.entry(id_)
            entry["names"] = [name, *(entry.get("names") or ())]
        layers.images.write(entries.values())


def add_manifests(layers: Layers, image_id: str, manifests: Sequence[bytes], *, replace: bool) -> None:
    """Records an image's index and manifest from a registry, like `buildah pull`. Blocks. Raises OSError.

    The first one becomes the image's digest if it is new. With `replace`, the image loses its other digests."""
    documents = {f"manifest-{digest_of(each)}": each for each in manifests} | {"manifest": manifests[-1]}
    with lists.locked(layers):
        if (record := layers.by_id(image_id)) is None:
            return  # naming it reports that
        for key, data in documents.items():
            durable.write_atomically(layers.big_data(image_id, key), data)
        entry = layers.images.entry(image_id)
        kept = [key for key in entry.get("big-data-names") or () if not (replace and key.startswith("manifest"))]
        earlier = {key: path.read_bytes() for key in kept if exists(path := layers.big_data(image_id, key))}
        if digest_of(manifests[0]) not in record.digests:
            entry["digest"] = digest_of(manifests[0])
        layers.images.write([entry | _big_data_fields(earlier | documents)])


def remove_names(layers: Layers, names: Collection[str]) -> None:
    """Removes these names, and keeps their images. Blocks. Raises OSError."""
    with lists.locked(layers):
        layers.images.write(_without_names(layers, set(names)).values())


def _without_names(layers: Layers, names: Set[str]) -> dict[str, Entry]:
    """The changed entries of the images that have any of these names, by their ids."""
    entries = {one.id: layers.images.entry(one.id) for one in layers.records() if not names.isdisjoint(one.names)}
    for entry in entries.values():
        entry["names"] = [name for name in entry.get("names") or () if name not in names]
    return entries


def _diff_ids(config: bytes) -> list[str]:
    return json.loads(config)["rootfs"].get("diff_ids") or []


def _place_layers(
    layers: Layers, diff_ids: Sequence[str], unpacked: Unpacked, added: dict[str, Entry], undo: ExitStack
) -> str | None:
    """Returns the id of the image's top layer, or None if a layer is left. `added` has the entries that are not listed yet."""
    chain = layers.stored_chain(diff_ids)
    top = chain[-1] if chain else ""
    for position in range(len(chain), len(diff_ids)):
        parent, top, layer = top, _layer_id(top, diff_ids[position]), unpacked.get(position)
        if top in added:
            continue
        # If it is listed, a killed buildah left it incomplete, and the next one removes it.
        if layer is None or top in layers.sizes() or not layer.is_exact or not _can_move(layer.files, layers.root):
            return None
        undo.callback(_take_out, layers, top)
        _move_in(layers, layer, top, parent)
        added[top] = _layer_entry(top, parent, diff_ids[position], layer.size)
    return top


def _layer_id(parent: str, diff_id: str) -> str:
    """The id that buildah would choose, so that its pulls reuse the layer."""
    own = diff_id.removeprefix("sha256:")
    return sha256(f"{parent}+{own}".encode()).hexdigest() if parent else own


def _can_move(directory: Path, root: Path) -> bool:
    return not directory.is_symlink() and _mount_id(directory) == _mount_id(root)


def _mount_id(directory: Path) -> str:
    """The id of the mount that has the directory.

    A rename cannot leave its mount, even for another one of the same file system."""
    descriptor = os.open(directory, os.O_PATH)
    try:
        return Path(f"/proc/self/fdinfo/{descriptor}").read_text().partition("mnt_id:")[2].split()[0]
    finally:
        os.close(descriptor)


def _move_in(layers: Layers, layer: UnpackedLayer, id_: str, parent: str) -> None:
    directory, files = layers.layer_directory(id_), layers.own_files(id_)
    _take_out(layers, id_)  # what a killed daemon left
    for path in (directory.parent, directory.parent / "l"):
        durable.make_directory(path, 0o700)
    for name in ("", "work", "merged") if parent else ("", "work", "merged", "empty"):
        (directory / name).mkdir(0o700)
    link = base64.b32encode(secrets.token_bytes(16)).decode().rstrip("=")
    (directory / "link").write_text(link)
    (directory.parent / "l" / link).symlink_to(Path("..", id_, files.name))
    owner, mode = (0, 0), 0o755
    if parent:
        (directory / "lower").write_text(":".join(layers.lower_directories(parent)))
        below = layers.own_files(parent).stat()
        owner, mode = (below.st_uid, below.st_gid), stat.S_IMODE(below.st_mode)
    os.chown(layer.files, *owner)
    layer.files.chmod(mode)
    shutil.copyfile(layer.tar_split, layers.tar_split(id_))
    if layer.is_lent:
        loans.lend(layer.files, files)
    else:
        layer.files.rename(files)


def _take_out(layers: Layers, id_: str) -> None:
    """Removes the files of a layer, unless it is listed."""
    directory = layers.layer_directory(id_)
    if exists(directory) and id_ not in layers.sizes():
        loans.return_to_lender(layers.own_files(id_))
        with suppress(OSError, ValueError):
            (directory.parent / "l" / (directory / "link").read_text()).unlink()
        layers.tar_split(id_).unlink(missing_ok=True)
        shutil.rmtree(directory)


def _layer_entry(id_: str, parent: str, diff_id: str, size: int) -> dict[str, Any]:
    return {
        "id": id_,
        "parent": parent,
        "created": datetime.now(UTC).isoformat(),
        "compressed-diff-digest": diff_id,
        "compressed-size": size,
        "diff-digest": diff_id,
        "diff-size": size,
    }


def _new_record(layers: Layers, config: bytes, top_layer: str) -> Entry:
    """Stores the image's documents, and returns its entry for the list."""
    image_id = sha256(config).hexdigest()
    manifest = json.dumps(manifest_of(config, _diff_ids(config), layers.sizes_by_digest())).encode()
    documents = {digest_of(config): config, f"manifest-{digest_of(manifest)}": manifest, "manifest": manifest}
    directory = layers.directory_of(image_id)
    directory.mkdir(0o700, exist_ok=True)
    for key, data in documents.items():
        layers.big_data(image_id, key).write_bytes(data)
    durable.sync(*directory.iterdir(), directory)
    return {
        "id": image_id,
        "digest": digest_of(manifest),
        "names": [f"localhost/{NAMELESS}/placed:{image_id}"],
        "layer": top_layer,
        "metadata": "{}",
        **_big_data_fields(documents),
        "created": _created(config).isoformat(),
    }


def _big_data_fields(documents: Mapping[str, bytes]) -> Entry:
    return {
        "big-data-names": list(documents),
        "big-data-sizes": {key: len(data) for key, data in documents.items()},
        "big-data-digests": {key: digest_of(data) for key, data in documents.items()},
    }


def _created(config: bytes) -> datetime:
    """A time that buildah cannot parse would make the whole list unreadable."""
    try:
        return datetime.fromisoformat(json.loads(config)["created"]).astimezone(UTC)
    except KeyError, TypeError, ValueError, OverflowError:
        return datetime.now(UTC)
