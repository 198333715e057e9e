"""Finds the signatures of an image in its repository, in both of cosign's formats. Nothing here is trusted yet.

* cosign 2 writes a manifest with the tag `sha256-HEX.sig`. Each layer is a payload, whose annotations hold the signature.
* cosign 3 writes a Sigstore bundle as a referrer of the image. If the registry has no referrers API, the tag `sha256-HEX`
  lists the referrers. Its artifact types are unreliable, so each manifest is opened.
"""

import base64
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from swarm.basics.errors import NotFound, PermissionDenied, SwarmError

from agent.images.messages import RateLimited, Unsupported

type Read = Callable[[str], Awaitable[bytes]]  # takes a path below the repository, as in manifests/TAG
type Signature = dict[str, Any]  # `content` in base64; in the format of cosign 2 also `annotations`

MAX_ENTRIES = 50  # of a manifest or an index; the last ones are the newest
MAX_CONTENT = 64 << 10  # bytes; larger bundles are attestations
MAX_TOTAL = 768 << 10  # bytes of all signatures
_PAYLOAD, _BUNDLE = "application/vnd.dev.cosign.simplesigning", "application/vnd.dev.sigstore.bundle"


async def find_signatures(read: Read, digest: str) -> list[Signature]:
    """Downloads the signatures of the image with this digest. Raises SwarmError if the registry fails."""
    found, size = [], 0
    async for layer in _layers(read, digest):
        kind, length = str(layer.get("mediaType")), layer.get("size")
        if kind.startswith((_PAYLOAD, _BUNDLE)) and isinstance(length, int) and length <= MAX_CONTENT:
            content = await _if_present(read, f"blobs/{layer['digest']}")
            signature: Signature = {"content": base64.b64encode(content).decode()}
            if kind.startswith(_PAYLOAD):
                signature["annotations"] = layer.get("annotations")
            if (size := size + len(json.dumps(signature))) <= MAX_TOTAL:
                found.append(signature)
    return found


async def _layers(read: Read, digest: str) -> AsyncIterator[dict[str, Any]]:
    tag = digest.replace(":", "-")
    layers = _entries(await _if_present(read, f"manifests/{tag}.sig"), "layers")
    for layer in layers:
        yield layer
    referrers, failure = [], None
    try:
        referrers = _entries(await read(f"referrers/{digest}"), "manifests")
    except NotFound, PermissionDenied, Unsupported:  # the registry lacks this API
        pass
    except RateLimited:
        raise
    except SwarmError as error:  # it may always fail, so the signatures in tags must still count
        failure = error
    referrers = referrers or _entries(await _if_present(read, f"manifests/{tag}"), "manifests")
    if failure and not (layers or referrers):
        raise failure
    for referrer in referrers:
        if attached := _entries(await _if_present(read, f"manifests/{referrer['digest']}"), "layers"):
            yield attached[0]


async def _if_present(read: Read, path: str) -> bytes:
    try:
        return await read(path)
    except NotFound:
        return b""


def _entries(document: bytes, key: str) -> list[dict[str, Any]]:
    """The descriptors in a manifest or an index, the newest first. A malformed one has none."""
    try:
        entries = json.loads(document)[key][::-1][:MAX_ENTRIES]
        return [entry for entry in entries if re.fullmatch("sha256:[0-9a-f]{64}", entry["digest"])]
    except ValueError, LookupError, TypeError, RecursionError:
        return []
