"""Follows a digest down to an image's configuration. Pure.

A digest names an index (choose the platform and go on), a manifest (go on to its configuration) or a configuration. Documents
are looked up by the digest of their content, so a peer cannot change any of them.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from swarm.basics.errors import FailedPrecondition
from swarm.images.documents import digest_of
from swarm.specs.images.platforms import also_runs, architecture_of

from agent.images.messages import NoVariant

MAX_DEPTH = 4  # documents
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
# The variants that a processor runs, the best first. An entry without a variant comes after these.
_VARIANTS = {
    "aarch64": ("v8", "v7", "v6", "v5"),
    "armv8l": ("v8", "v7", "v6", "v5"),
    "armv7l": ("v7", "v6", "v5"),
    "armv6l": ("v6", "v5"),
    "x86_64": ("v1",),
}


@dataclass(frozen=True)
class Chain:
    """The documents from a digest down, as far as they are known."""

    documents: tuple[bytes, ...]
    missing: str = ""  # the digest of the next document; empty if the last one is the configuration
    layers: tuple[str, ...] = ()  # diff ids
    registry_bytes: int = 0  # of the layers in a registry, if there is a manifest


def follow(digest: str, documents: Iterable[bytes], machine: str) -> Chain:
    """Follows the documents from `digest` to the image for this processor.

    `machine` is the processor as the kernel names it. Raises NoVariant, and FailedPrecondition for unusable documents."""
    known = {digest_of(data): data for data in documents}
    chain: list[bytes] = []
    registry_bytes = 0
    try:
        while digest in known and len(chain) < MAX_DEPTH:
            chain.append(known[digest])
            document = json.loads(known[digest])
            if "rootfs" in document:
                layers = tuple(map(_checked, document["rootfs"].get("diff_ids") or ()))
                return Chain(tuple(chain), "", layers, registry_bytes)
            if "manifests" in document:
                digest = _checked(_entry_for(machine, document["manifests"])["digest"])
            else:
                registry_bytes = sum(int(layer["size"]) for layer in document["layers"] or ())
                digest = _checked(document["config"]["digest"])
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError, OverflowError) as error:
        raise FailedPrecondition(f"its document {digest[7:19]} is no index, manifest or configuration") from error
    return Chain(tuple(chain), digest)


def leads_to(digest: str, image_id: str, documents: Iterable[bytes], machine: str) -> bool:
    """Whether the documents show that the digest means this image on the processor `machine`. `image_id` is hexadecimal."""
    try:
        chain = follow(digest, documents, machine)
    except FailedPrecondition:
        return False
    return not chain.missing and [*map(digest_of, chain.documents[-1:])] == [f"sha256:{image_id}"]


def _checked(digest: str) -> str:
    """Returns the digest, or raises ValueError if it is malformed, because digests become file names."""
    if not _DIGEST.fullmatch(digest):
        raise ValueError(digest)
    return digest


def _entry_for(machine: str, entries: list[Any]) -> Any:
    for architecture in filter(None, (architecture_of(machine), also_runs(machine))):
        for variant in (*_VARIANTS.get(machine, ()), ""):
            for entry in entries:
                platform = entry.get("platform") or {}
                found = (platform.get("os"), platform.get("architecture"), platform.get("variant") or "")
                if found == ("linux", architecture, variant):
                    return entry
    for entry in entries:
        if not entry.get("platform") and not entry.get("artifactType"):  # such an image is for all platforms
            return entry
    raise NoVariant(f"it does not exist for linux/{architecture_of(machine)}")
