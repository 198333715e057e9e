"""What a node needs beyond `swarm.specs.images.references`: qualified names, image ids, and registries on this host."""

import ipaddress
import re
from functools import lru_cache

from swarm.specs.images.references import ImageReference, parse_image_reference, split_reference

_IMAGE_ID = re.compile(r"(?:sha256:)?([0-9a-f]{12,64})")


def parse(text: str, default_registry: str = "") -> ImageReference:
    """The qualified reference for what a user has written. Raises InvalidArgument if a part is malformed."""
    reference = parse_image_reference(text).qualified(default_registry)
    return reference.with_digest(reference.digest) if reference.digest else reference


@lru_cache(maxsize=4096)
def normal_name(name: str) -> str:
    """The form in which the names of stored images are compared. The store keeps the spelling that it was given."""
    return split_reference(name).normalized().pullable


def is_loopback(registry: str) -> bool:
    """Whether the registry HOST[:PORT] runs on this host. It may then work without TLS."""
    host = re.sub(r":[0-9]+$", "", registry)
    try:
        return host == "localhost" or ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


def image_id(text: str) -> str:
    """Returns the hexadecimal digits if `text` looks like an image id or the beginning of one, else ""."""
    found = _IMAGE_ID.fullmatch(text)
    return found[1] if found is not None else ""


def is_image_id(text: str) -> bool:
    """Whether `text` is a complete id, with its algorithm."""
    return re.fullmatch(r"sha256:[0-9a-f]{64}", text) is not None
