"""Reads the platforms and the layers of an image from its manifest, in the formats of OCI and Docker."""

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from swarm.v1.types_pb2 import Platform

from agent.images.messages import UnknownFormat, unusable

MAX_PLATFORMS = 64
MANIFESTS = ", ".join(
    (
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.docker.distribution.manifest.v2+json",
    )
)
SHA256 = re.compile(r"sha256:[0-9a-f]{64}")
_WORD = re.compile(r"[A-Za-z0-9_.\-]{0,32}")


def require_known_format(document: bytes, subject: str) -> None:
    """Raises UnknownFormat if an index or manifest is valid, but has a form that only buildah reads."""
    with suppress(ValueError, TypeError, AttributeError, RecursionError):  # the caller reports a malformed one
        found = json.loads(document)
        parts = [*(found.get("manifests") or ()), found.get("config") or {}, *(found.get("layers") or ())]
        if found.get("schemaVersion") == 1:
            raise unusable(subject, "its manifest has the obsolete schema 1", UnknownFormat)
        if any(part.get("urls") for part in parts):
            raise unusable(subject, "it has layers outside its registry", UnknownFormat)
        if any(part.get("digest", "").startswith("sha512:") for part in parts):
            raise unusable(subject, "it has SHA-512 digests", UnknownFormat)


def config_digest(manifest: Any) -> str:
    """The digest of the image's configuration. Empty for an index, which lists its platforms itself."""
    config = manifest.get("config") if isinstance(manifest, dict) else None
    digest = config.get("digest") if isinstance(config, dict) else None
    return digest if isinstance(digest, str) else ""


def layer_digests(manifest: Any) -> list[str]:
    """The digests of a manifest's layers, from the lowest to the top one. The registry wrote them, so check their form."""
    match manifest:
        case {"layers": list(layers)}:
            return [str(layer.get("digest")) if isinstance(layer, dict) else "" for layer in layers]
    return []


def platforms_of(manifest: Any, config: Any) -> Sequence[Platform]:
    """Returns the platforms, or nothing if they are unknown, so that every node may try the image.

    The arguments are parsed JSON. `config` is the blob that `config_digest` names, or None.
    """
    entries = manifest.get("manifests") if isinstance(manifest, dict) else None
    if isinstance(entries, list):
        return _known(entry.get("platform") if isinstance(entry, dict) else None for entry in entries)
    return _known([config])


def variants_of(digest: str, manifest: Any, config: Any) -> list[tuple[str, dict[str, Any]]]:
    """Returns the digest of each image's own manifest, with the description of its platform. See `platforms_of`."""
    entries = manifest.get("manifests") if isinstance(manifest, dict) else None
    if not isinstance(entries, list):
        entries = [{"digest": digest, "platform": config}]
    found = [(entry.get("digest"), entry.get("platform")) for entry in entries if isinstance(entry, dict)]
    return [(own, platform) for own, platform in found if isinstance(own, str) and isinstance(platform, dict)]


def _known(descriptions: Iterable[Any]) -> Sequence[Platform]:
    """Returns the platforms without duplicates. Variants such as arm/v7 count as one."""
    found: dict[str, Platform] = {}
    for each in descriptions:
        words = [each.get(key) for key in ("architecture", "os")] if isinstance(each, dict) else []
        texts = [word for word in words if isinstance(word, str) and _WORD.fullmatch(word)]
        if texts == ["unknown", "unknown"]:
            continue  # a build attestation, not an image
        if len(texts) < 2:
            return ()  # nodes take a manifest without a platform if no other one fits
        found["/".join(texts)] = Platform(architecture=texts[0], os=texts[1])
    return tuple(found.values()) if len(found) <= MAX_PLATFORMS else ()
