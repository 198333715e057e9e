"""Reads images, their configuration and the directories of their layers from the image store's files.

The store belongs to containers/storage, the library that buildah uses. It replaces its JSON files atomically, so we can
read them at any time without a lock. Running buildah instead would take 40 ms per query.

    DRIVER-images/images.json        id, digest, names, top layer, and the names of its "big data"
    DRIVER-images/ID/=BASE64(key)    big data: the configuration (key: sha256:ID) and manifests
    DRIVER-layers/layers.json        id, parent, size
    DRIVER-layers/LAYER.tar-split.gz what is needed to rebuild the layer's archive from its files
    overlay/LAYER/link, lower        the short names (in overlay/l) of the layer and of the layers below it
    vfs/dir/LAYER                    a copy of the whole file tree
"""

import asyncio
import base64
import json
import os
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

from swarm.basics.errors import InternalError
from swarm.concurrency.cancellation import run_shielded
from swarm.host.paths import exists
from swarm.images.documents import digest_of
from swarm.specs.images.references import repository_of, split_reference

from agent.images.interface import Image, ImageConfig, ImageDetails, StoredImage
from agent.images.reference import normal_name
from agent.images.storage import pins
from agent.images.storage.listing import Listing

# An image that a user removed while containers use it is kept under a name with this prefix. Users do not see
# these names.
KEPT = "localhost/swarm-kept/"
# buildah gives every image from a directory a name. Names with this part below `localhost` are hidden.
NAMELESS = "swarm-nameless"
# The comment of the builder's entries in a history. Tools recognize the format of `created_by` by it.
BUILDER_COMMENT = "buildkit.dockerfile.v0"
# Before `created_by` of a layer that has only the changes of a step since the layer below (`flattening`).
PATCH = "(changes) "
ID_LENGTH = 64


@dataclass(frozen=True)
class ImageRecord:
    """One image of the store."""

    id: str  # hexadecimal
    digest: str
    digests: frozenset[str]  # of all its stored manifests, including the list for several platforms
    names: tuple[str, ...]
    layer: str  # id of the top layer; "" for an image without layers
    created_at: float
    pins: tuple[str, ...] = ()  # those of `names` that buildah does not know (`pins`)

    @property
    def visible_names(self) -> tuple[str, ...]:
        """The names that users gave the image."""
        return tuple(name for name in self.names if not name.startswith(KEPT))

    @property
    def repositories(self) -> set[str]:
        """The REGISTRY/PATH of its names, in the normal form."""
        return set(map(repository_of, self.visible_names))

    @property
    def all_digests(self) -> list[str]:
        """Its id, and then the digests of its indexes and manifests."""
        named = {split_reference(name).digest for name in self.names} - {""}
        return [f"sha256:{self.id}", *sorted(self.digests | named)]

    def is_of(self, repository: str) -> bool:
        """Whether it has a name in any spelling of REGISTRY/PATH."""
        return repository_of(repository) in self.repositories

    def has_digest(self, digest: str) -> bool:
        """Whether the digest is that of an index, a manifest or the configuration of this image."""
        own = digest in self.digests or digest == f"sha256:{self.id}"
        return own or any(name.endswith(f"@{digest}") for name in self.names)


@dataclass(frozen=True)
class Layer:
    """One layer of the store."""

    id: str
    parent: str
    diff_id: str
    size: int  # of its uncompressed archive
    key: str  # unlike the id, it changes if the layer is removed and stored again
    is_complete: bool = True  # buildah has finished it


class Layers:
    """Reads the store in `root` (buildah's --root). `driver` is overlay or vfs."""

    def __init__(self, root: Path, driver: str) -> None:
        self.root = root
        self.driver = driver
        self.image_list = self._images_directory / "images.json"
        self.layer_list = root / f"{driver}-layers" / "layers.json"
        self.images = Listing(self.image_list, lambda entry: _record(entry, pins.names(self.directory_of(entry["id"]))))
        self.layers = Listing(self.layer_list, _layer)
        self.suspects: set[str] = set()  # the ids of layers that could not be read; the next pull checks them
        self._listed_labels: dict[str, dict[str, str]] = {}

    @property
    def _images_directory(self) -> Path:
        return self.root / f"{self.driver}-images"

    def records(self) -> list[ImageRecord]:
        """Returns all images, in the order in which they were stored."""
        return list(self.images.current().items.values())

    def kept(self) -> Sequence[ImageRecord]:
        """Returns the images that were removed while they were in use."""
        return self.images.view(_kept)

    def directory_of(self, image_id: str) -> Path:
        return self._images_directory / image_id

    def big_data(self, image_id: str, key: str) -> Path:
        """The file with one of the image's documents."""
        return self.directory_of(image_id) / (key if key.isalpha() else f"={base64.b64encode(key.encode()).decode()}")

    async def set_pins(self, image_id: str, names: Sequence[str], documents: Iterable[bytes] = ()) -> None:
        """Replaces the image's pins, and adds documents. Raises OSError."""
        try:
            await run_shielded(asyncio.to_thread(pins.write, self.directory_of(image_id), names, documents))
        finally:
            self.images.parse_again(image_id)

    def last_used(self, record: ImageRecord) -> float:
        """Returns when a container last started or stopped using the image, or else when the image was stored.

        The modification time of the image's directory holds this time. It survives restarts, and it is removed with the
        image.
        """
        try:
            return (self._images_directory / record.id).stat().st_mtime
        except OSError:
            return 0.0

    def record_use(self, image_id: str) -> None:
        """Records that the image was used now."""
        with suppress(OSError):
            os.utime(self._images_directory / image_id)

    def mark_deployed(self, image_id: str, names: Sequence[str], *, by_deployment: bool) -> None:
        """Records whether a deployment or a user has just built the image under these names."""
        before = self._deployed(image_id)[0]
        after = before.union(names) if by_deployment else before.difference(names)
        if by_deployment or after != before:
            with suppress(OSError):
                (self._images_directory / image_id / "deployed").write_text("\n".join(sorted(after)))

    def deployed_names(self, record: ImageRecord, until: float) -> set[str]:
        """Returns the names that deployments gave the image; none if the last one did so after the time `until`."""
        names, at = self._deployed(record.id)
        return names if at <= until else set()

    def _deployed(self, image_id: str) -> tuple[set[str], float]:
        path = self._images_directory / image_id / "deployed"
        try:
            return set(path.read_text(errors="replace").split()), path.stat().st_mtime
        except OSError:
            return set(), 0.0

    def is_deployed(self, image_id: str) -> bool:
        """Whether a deployment, an upload or a task has brought the image here, with or without a name."""
        return exists(self._images_directory / image_id / "deployed")

    def mark_pulled(self, image_id: str) -> None:
        """Records that a user has pulled the image by its digest. Tasks give such names too."""
        with suppress(OSError):
            (self._images_directory / image_id / "pulled").touch()

    def is_pulled(self, image_id: str) -> bool:
        return exists(self._images_directory / image_id / "pulled")

    def note_push(self, image_id: str, digest: str) -> None:
        """Records the digest of the manifest that a push of the image has made."""
        with suppress(OSError):
            (self._images_directory / image_id / "pushed").write_text(digest)

    def registry_digests(self, image_id: str) -> list[str]:
        """Returns the digests of the manifests with which the image was last pushed and pulled."""
        directory, found = self._images_directory / image_id, list[str]()
        with suppress(OSError, ValueError):
            found += (directory / "pushed").read_text().split()
        with suppress(OSError):
            if not self._is_uncompressed(image_id):
                found.append(digest_of((directory / "manifest").read_bytes()))
        return list(dict.fromkeys(found))

    def mark_superseded(self, image_id: str) -> None:
        """Records that a build has just taken a tag from the image."""
        with suppress(OSError):
            (self._images_directory / image_id / "superseded").touch()

    def superseded_at(self, record: ImageRecord) -> float:
        """Returns when a build last took a tag from the image, or 0."""
        try:
            return (self._images_directory / record.id / "superseded").stat().st_mtime
        except OSError:
            return 0.0

    def is_build_result(self, record: ImageRecord) -> bool:
        """Whether the image is the result of a whole build. Nodes of feature level 4 also stored an image for each step."""
        try:
            return bool(self.document(record.id)["history"][-1]["comment"] == BUILDER_COMMENT)
        except InternalError, LookupError, TypeError:
            return False

    def note_steps(self, image_id: str, entries: Iterable[str]) -> None:
        """Records the entries of the build cache from which the image was built, in all stages."""
        with suppress(OSError):
            (self._images_directory / image_id / "steps").write_text("\n".join(entries))

    def noted_steps(self) -> set[str]:
        """Returns the entries of `note_steps` for all images."""
        found: set[str] = set()
        for path in self._images_directory.glob("*/steps"):
            with suppress(OSError, ValueError):
                found.update(path.read_text().split())
        return found

    def by_name(self, name: str) -> ImageRecord | None:
        """Finds an image by its fully qualified name with a tag or digest, or else by another spelling of that name."""
        return self.images.view(_by_name).get(name) or self.images.view(_by_normal_name).get(normal_name(name))

    def names(self) -> Collection[str]:
        return self.images.view(_by_name).keys()

    def by_digest(self, digest: str) -> ImageRecord | None:
        own = self.images.current().items.get(digest.removeprefix("sha256:")) if ":" in digest else None
        return own or next((record for record in self.records() if record.has_digest(digest)), None)

    def by_id(self, prefix: str) -> ImageRecord | None:
        """Finds an image by its id or by a unique prefix."""
        if len(prefix) == ID_LENGTH:
            return self.images.current().items.get(prefix)
        found = [record for record in self.records() if record.id.startswith(prefix)]
        return found[0] if len(found) == 1 else None

    def image(self, record: ImageRecord, reference: str, digest: str = "") -> Image:
        """Returns the image with its configuration. `digest` is the requested digest, if there was one."""
        return Image(f"sha256:{record.id}", digest or record.digest, reference, self._configuration(record.id))

    def labels(self, record: ImageRecord) -> dict[str, str]:
        """Returns the image's labels. A damaged image has none, so that it can be pruned."""
        try:
            return self._configuration(record.id).labels
        except InternalError:
            return {}

    def listed_labels(self, records: Iterable[ImageRecord]) -> Mapping[str, dict[str, str]]:
        """Returns the labels of the undamaged ones. An id is the digest of the configuration, so the last list's still hold."""
        known, self._listed_labels = self._listed_labels, {}
        for id_ in (record.id for record in records):
            with suppress(InternalError):
                self._listed_labels[id_] = known[id_] if id_ in known else self._configuration(id_).labels
        return self._listed_labels

    def _configuration(self, image_id: str) -> ImageConfig:
        try:
            return parse_configuration(self.document(image_id))
        except (TypeError, ValueError, AttributeError) as error:  # the configuration is untrusted
            raise _damaged(image_id, f"its configuration cannot be parsed: {error}") from error

    def document(self, image_id: str) -> dict[str, Any]:
        """Returns the image's whole configuration. Raises InternalError."""
        return self._sized_document(image_id)[0]

    def _sized_document(self, image_id: str) -> tuple[dict[str, Any], int]:
        path = self.big_data(image_id, f"sha256:{image_id}")
        try:
            document = json.loads(content := path.read_bytes())
        except (OSError, ValueError) as error:
            raise _damaged(image_id, error) from error
        if not isinstance(document, dict):
            raise _damaged(image_id, "its configuration is not an object")
        return document, len(content)

    def details(self, record: ImageRecord) -> ImageDetails:
        """Returns the image with details from its configuration."""
        (document, document_bytes), sizes = self._sized_document(record.id), self.sizes()
        return ImageDetails(
            self._stored(record, sizes),
            architecture=str(document.get("architecture") or ""),
            system=str(document.get("os") or ""),
            layers=tuple((document.get("rootfs") or {}).get("diff_ids") or ()),
            config=dict(document.get("config") or {}),
            built_here=not record.pins and self._is_uncompressed(record.id),
            document=document,
            document_bytes=document_bytes,
            digests=tuple(sorted({*record.digests, *(split_reference(name).digest for name in record.pins)} - {""})),
            layer_sizes=tuple(reversed([sizes[layer][1] for layer in chain(record.layer, sizes)])),
        )

    def _is_uncompressed(self, image_id: str) -> bool:
        """Whether the image's layers are uncompressed. Only images that were built here have such layers."""
        try:
            manifest = json.loads((self._images_directory / image_id / "manifest").read_bytes())
            return any(str(layer["mediaType"]).endswith("tar") for layer in manifest["layers"])
        except OSError, ValueError, KeyError, TypeError:
            return False

    def stored(self, records: list[ImageRecord] | None = None) -> list[StoredImage]:
        """Returns the images of `records`, or all. buildah may change the store between two calls of `self.records`."""
        records = self.records() if records is None else records
        sizes = self.sizes()
        return [self._stored(record, sizes) for record in records]

    def size_of(self, record: ImageRecord) -> int:
        """Returns the bytes of the image's layers."""
        return self._size(record.layer, self.sizes())

    def _stored(self, record: ImageRecord, sizes: Mapping[str, tuple[str, int]]) -> StoredImage:
        layers = {layer: sizes[layer][1] for layer in chain(record.layer, sizes)}
        id_, size = f"sha256:{record.id}", sum(layers.values())
        return StoredImage(id_, record.visible_names, record.digest, size, record.created_at, layers=layers)

    def parents(self) -> dict[str, str]:
        """Returns a map from each layer to the layer below it."""
        return {layer: parent for layer, (parent, _) in self.sizes().items()}

    def sizes(self) -> Mapping[str, tuple[str, int]]:
        """Returns a map from each layer to (layer below it, own size in bytes)."""
        return self.layers.view(_sizes)

    def sizes_by_digest(self) -> Mapping[str, int]:
        """Returns the size of each layer's uncompressed archive, by the digest of that archive (the diff id)."""
        return self.layers.view(_sizes_by_digest)

    def of_images(self, records: Iterable[ImageRecord]) -> list[Layer]:
        """Returns their complete layers."""
        sizes = self.sizes()
        ids = {layer for record in records for layer in chain(record.layer, sizes)}
        return [layer for layer in self.complete() if layer.id in ids]

    def diff_ids(self, records: Iterable[ImageRecord]) -> set[str]:
        return {layer.diff_id for layer in self.of_images(records)}

    def with_diff_id(self, diff_id: str) -> str:
        """Returns the id of a complete layer that was made from this archive, or ""."""
        return next((layer.id for layer in self.complete() if layer.diff_id == diff_id), "")

    def stored_chain(self, diff_ids: Iterable[str]) -> list[str]:
        """Returns the ids of an image's layers from the bottom up, as far as they are stored on top of each other."""
        known = self.layers.view(_complete_by_origin)
        found, top = [], ""
        for diff_id in diff_ids:
            if not (top := known.get((top, diff_id), "")):
                break
            found.append(top)
        return found

    def complete(self) -> list[Layer]:
        """Returns the layers that buildah has finished."""
        return [layer for layer in self.layers.current().items.values() if layer.is_complete]

    def layer_directory(self, layer: str) -> Path:
        """Returns the directory with all that the driver stores for the layer."""
        return self.root / "overlay" / layer if self.driver == "overlay" else self.tree(layer)

    def tar_split(self, layer: str) -> Path:
        return self.root / f"{self.driver}-layers" / f"{layer}.tar-split.gz"

    def own_files(self, layer: str) -> Path:
        """Returns a directory with the files of the layer's archive."""
        return self.root / "overlay" / layer / "diff" if self.driver == "overlay" else self.tree(layer)

    @staticmethod
    def _size(layer: str, sizes: Mapping[str, tuple[str, int]]) -> int:
        return sum(sizes[each][1] for each in chain(layer, sizes))

    def lower_directories(self, layer: str) -> list[str]:
        """Returns an image's layers, top layer first, as short paths relative to ROOT/overlay. Raises InternalError."""
        if not layer:
            return []
        directory = self.root / "overlay" / layer
        try:
            link = (directory / "link").read_text().strip()
            lower = directory / "lower"
            below = lower.read_text().strip().split(":") if exists(lower) else []
        except OSError as error:
            self.suspects.add(layer)
            raise InternalError(f"the layer {layer[:12]} of the image is damaged; pull it again: {error}") from error
        return [f"l/{link}", *(name for name in below if name)]

    def tree(self, layer: str) -> Path:
        """Returns the directory with the image's whole file tree. Only for the vfs driver."""
        return self.root / "vfs" / "dir" / layer


def chain(layer: str, sizes: Mapping[str, tuple[str, int]]) -> Iterator[str]:
    """Yields a layer and those below it."""
    while layer in sizes:
        yield layer
        layer = sizes[layer][0]


def _by_name(records: Mapping[str, ImageRecord]) -> dict[str, ImageRecord]:
    """The records by each of their names. If two images have the same pin, the older one counts."""
    return {name: record for record in reversed(list(records.values())) for name in record.names}


def _by_normal_name(records: Mapping[str, ImageRecord]) -> dict[str, ImageRecord]:
    return {normal_name(name): record for name, record in _by_name(records).items()}


def _kept(records: Mapping[str, ImageRecord]) -> list[ImageRecord]:
    return [record for record in records.values() if record.names and not record.visible_names]


def _sizes(layers: Mapping[str, Layer]) -> dict[str, tuple[str, int]]:
    return {layer.id: (layer.parent, layer.size) for layer in layers.values()}


def _sizes_by_digest(layers: Mapping[str, Layer]) -> dict[str, int]:
    return {layer.diff_id: layer.size for layer in layers.values() if layer.diff_id}


def _complete_by_origin(layers: Mapping[str, Layer]) -> dict[tuple[str, str], str]:
    return {(layer.parent, layer.diff_id): layer.id for layer in layers.values() if layer.is_complete}


def _damaged(image_id: str, reason: object) -> InternalError:
    return InternalError(f"the image {image_id[:12]} is damaged; remove and pull it again: {reason}")


def _layer(entry: dict[str, Any]) -> Layer:
    size, key = int(entry.get("diff-size", 0)), f"{entry['id']}@{entry.get('created')}"
    is_complete = not entry.get("flags", {}).get("incomplete")
    return Layer(entry["id"], entry.get("parent", ""), entry.get("diff-digest", ""), size, key, is_complete)


def _record(entry: dict[str, Any], pinned: tuple[str, ...]) -> ImageRecord:
    digests = {
        str(digest)
        for key, digest in (entry.get("big-data-digests") or {}).items()
        if key == "manifest" or key.startswith("manifest-")
    }
    own = str(entry.get("digest", ""))
    names = [name for name in entry.get("names") or () if not name.startswith(f"localhost/{NAMELESS}/")]
    return ImageRecord(
        id=str(entry["id"]),
        digest=split_reference(pinned[0]).digest if pinned else own,
        digests=frozenset(digests | ({own} if own else set())),
        names=tuple(dict.fromkeys((*names, *pinned))),
        layer=str(entry.get("layer", "")),
        created_at=_seconds(str(entry.get("created", ""))),
        pins=tuple(name for name in pinned if name not in names),
    )


def _seconds(text: str) -> float:
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return 0.0


def parse_configuration(document: dict[str, Any]) -> ImageConfig:
    """Parses an image's configuration. Docker's and OCI's formats use the same names for these fields."""
    config = document.get("config") or {}
    health = config.get("Healthcheck")
    return ImageConfig(
        entrypoint=tuple(config.get("Entrypoint") or ()),
        command=tuple(config.get("Cmd") or ()),
        environment=tuple(config.get("Env") or ()),
        directory=config.get("WorkingDir") or "/",
        user=config.get("User") or "",
        stop_signal=config.get("StopSignal") or "",
        volumes=tuple(sorted(config.get("Volumes") or {})),
        healthcheck=dict(health) if health else None,
        shell=tuple(config.get("Shell") or ImageConfig.shell),
        labels=dict(config.get("Labels") or {}),
        exposed=tuple(sorted(config.get("ExposedPorts") or {})),
    )
