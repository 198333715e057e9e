"""Reads the platforms of an image from its manifest, in the formats of OCI and Docker."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from swarm.v1.types_pb2 import Platform

MAX_PLATFORMS = 64
MANIFESTS = ", ".join(
    (
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.docker.distribution.manifest.v2+json",
    )
)
_WORD = re.compile(r"[A-Za-z0-9_.\-]{0,32}")


def platforms_of(manifest: Any, configuration: Callable[[str], Any]) -> Sequence[Platform]:
    """Returns the platforms, or nothing if they are unknown, so that every node may try the image.

    `manifest` is the parsed JSON. `configuration` gets a digest and returns an image's parsed configuration. It is only
    called for an image with a single platform, because an index lists its platforms itself.
    """
    if not isinstance(manifest, dict):
        return ()
    entries = manifest.get("manifests")
    if isinstance(entries, list):
        return _known(entry.get("platform") if isinstance(entry, dict) else None for entry in entries)
    config = manifest.get("config")
    digest = config.get("digest") if isinstance(config, dict) else None
    return _known([configuration(digest)]) if isinstance(digest, str) else ()


def _known(descriptions: Iterable[Any]) -> Sequence[Platform]:
    """Returns the platforms without duplicates. Variants such as arm/v7 count as one."""
    found: dict[str, Platform] = {}
    for each in descriptions:
        words = [each.get(key) for key in ("architecture", "os")] if isinstance(each, dict) else []
        texts = [word for word in words if isinstance(word, str) and _WORD.fullmatch(word)]
        if texts == ["unknown", "unknown"]:
            continue  # this is no image but says how one was built
        if len(texts) < 2:
            return ()  # nodes take a manifest without a platform if no other one fits
        found["/".join(texts)] = Platform(architecture=texts[0], os=texts[1])
    return tuple(found.values()) if len(found) <= MAX_PLATFORMS else ()
