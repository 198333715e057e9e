"""What clients and nodes agree on when an image is uploaded: the limits, and the parts of its configuration that count."""

import json
import re
from dataclasses import dataclass

from swarm.basics.errors import InvalidArgument
from swarm.specs.images.platforms import architecture_of
from swarm.v1.types_pb2 import Platform

MAX_CONFIG_BYTES = 3 << 20
MAX_LAYERS = 500  # overlayfs mounts no more

_DIFF_ID = re.compile(r"sha256:[0-9a-f]{64}")


@dataclass(frozen=True)
class ImageConfiguration:
    platform: Platform
    variant: str  # of the architecture, such as v7
    diff_ids: tuple[str, ...]


def parse_configuration(config: bytes) -> ImageConfiguration:
    """Parses the configuration document of an uploaded image. Raises InvalidArgument."""
    if len(config) > MAX_CONFIG_BYTES:
        raise InvalidArgument(f"the image's configuration is larger than {MAX_CONFIG_BYTES >> 20} MiB")
    try:
        document = json.loads(config)
        diff_ids = tuple(document["rootfs"].get("diff_ids") or ())
        if not all(_DIFF_ID.fullmatch(each) for each in diff_ids):
            raise ValueError(diff_ids)
        architecture = architecture_of(document.get("architecture") or "")
        platform = Platform(os=document.get("os") or "linux", architecture=architecture)
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise InvalidArgument("the image's configuration is damaged; build or pull the image again") from error
    if len(diff_ids) > MAX_LAYERS:
        raise InvalidArgument(f"the image has {len(diff_ids)} layers, and at most {MAX_LAYERS} are allowed")
    return ImageConfiguration(platform, str(document.get("variant") or ""), diff_ids)
