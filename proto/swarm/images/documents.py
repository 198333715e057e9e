"""The JSON documents of OCI images, and their digests."""

from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import Any

INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"
LAYER = "application/vnd.oci.image.layer.v1.tar"


def digest_of(data: bytes) -> str:
    return f"sha256:{sha256(data).hexdigest()}"


def descriptor(media_type: str, data: bytes) -> dict[str, Any]:
    """The entry with which another document refers to `data`."""
    return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}


def manifest_of(config: bytes, diff_ids: Sequence[str], sizes: Mapping[str, int]) -> dict[str, Any]:
    """The manifest of an image whose layers are uncompressed."""
    layers = [{"mediaType": LAYER, "digest": each, "size": sizes[each]} for each in diff_ids]
    return {"schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor(CONFIG, config), "layers": layers}


def blob_path(digest: str) -> str:
    """The path of a document or layer in OCI's layout."""
    return f"blobs/{digest.replace(':', '/')}"
