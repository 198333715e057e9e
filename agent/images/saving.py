"""Writes images to an archive as `docker save` does: in OCI's layout, with Docker's list of images (manifest.json) beside it.

Configurations and layers are written byte for byte, so an image keeps its id. Each file is in the archive once.
"""

import json
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from typing import Any

from swarm.basics.errors import NotFound
from swarm.images import archive as tar
from swarm.images.documents import INDEX, MANIFEST, blob_path, descriptor, digest_of, manifest_of
from swarm.specs.images.references import ImageReference, parse_image_reference, repository_of, split_reference

from agent.images.reference import image_id
from agent.images.storage import layer_archives, lookup
from agent.images.storage.layers import ImageRecord, Layers

type Names = Mapping[str, ImageReference]  # by the name as the user wrote it, with its tag


def chosen(layers: Layers, texts: Sequence[str], parse: lookup.Parse) -> Mapping[str, Names]:
    """The images that a user means, by their ids. Raises SwarmError."""
    images: dict[str, dict[str, ImageReference]] = {}
    for text in texts:
        for record, names in _meant(layers, text, parse):
            images.setdefault(record.id, {}).update(names)
    return images


def archive_of(layers: Layers, images: Mapping[str, Names]) -> AsyncGenerator[bytes]:
    """Yields the archive in pieces of at most PIECE_BYTES. Reserve the images first. Raises SwarmError."""
    return layer_archives.on_threads(layer_archives.in_pieces(_parts(layers, images)), bytes)


def _meant(layers: Layers, text: str, parse: lookup.Parse) -> list[tuple[ImageRecord, Names]]:
    """A repository without a tag stands for all of its tags. An image that is named by its id or digest gets no name."""
    if not image_id(text) and not (written := parse_image_reference(text)).tag and not written.digest:
        repository = repository_of(parse(text).name)
        tagged = sorted((name, record.id, record) for record in layers.records() for name in record.visible_names)
        found: list[tuple[ImageRecord, Names]] = [
            (record, {f"{text}:{split_reference(name).tag}": parse(name)})
            for name, _, record in tagged
            if repository_of(name) == repository and split_reference(name).tag
        ]
        if found:
            return found
    record, wanted = lookup.by_id_or_name(layers, text, parse)
    if wanted is None or wanted.digest:
        return [(record, {})]
    return [(record, {split_reference(text).tagged: wanted})]


def _parts(layers: Layers, images: Mapping[str, Names]) -> Iterator[bytes]:
    """Yields the bytes of an archive with these images. Blocks."""
    stored = layers.sizes_by_digest()
    documents: dict[str, bytes] = {}
    needed: dict[str, int] = {}
    listed: list[dict[str, Any]] = []
    indexed: list[dict[str, Any]] = []

    for id_, names in images.items():
        config = layer_archives.configuration(layers, id_)
        diff_ids: list[str] = json.loads(config).get("rootfs", {}).get("diff_ids") or []
        if missing := [each for each in diff_ids if each not in stored]:
            raise NotFound(f"the layer {missing[0][7:19]} of the image {id_[:12]} is not on this node; pull it again")
        needed |= {each: stored[each] for each in diff_ids}
        manifest = _encoded(manifest_of(config, diff_ids, stored))
        documents |= {blob_path(digest_of(data)): data for data in (config, manifest)}
        entry = descriptor(MANIFEST, manifest)
        indexed += [entry | {"annotations": _annotations(name)} for name in names.values()] or [entry]
        paths = [blob_path(each) for each in diff_ids]
        listed.append({"Config": blob_path(f"sha256:{id_}"), "RepoTags": list(names) or None, "Layers": paths})
    documents["index.json"] = _encoded({"schemaVersion": 2, "mediaType": INDEX, "manifests": indexed})
    documents["manifest.json"] = _encoded(listed)
    documents["oci-layout"] = _encoded({"imageLayoutVersion": "1.0.0"})

    yield tar.directory("blobs") + tar.directory("blobs/sha256")
    for diff_id, size in needed.items():
        yield tar.header(blob_path(diff_id), size)
        yield from layer_archives.read_layer(layers, diff_id)
        yield tar.padding(size)
    for path, data in documents.items():
        yield tar.file(path, data)
    yield tar.END


def _annotations(name: ImageReference) -> dict[str, str]:
    return {"io.containerd.image.name": name.tagged, "org.opencontainers.image.ref.name": name.tag}


def _encoded(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()
