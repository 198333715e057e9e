"""Warns if a service has no lasting mount for a `VOLUME` of its image.

Docker Compose gives a new container the anonymous volumes of the old one. On a swarm they are removed with their task.
"""

from __future__ import annotations

import json
from pathlib import PurePosixPath

from swarm.basics.names import some_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1 import types_pb2 as types


def needs_volume_check(spec: types.ServiceSpec, before: types.ServiceSpec) -> bool:
    """Whether the image's volumes must be checked against the mounts.

    Registries limit their requests, so only a new image or a removed mount causes a check."""
    new, old = spec.task.container, before.task.container
    if is_job(spec) or not new.image_digest:
        return False
    return new.image_digest != old.image_digest or not _mounted(old) <= _mounted(new)


def volume_warnings(spec: types.ServiceSpec, config: str) -> list[str]:
    """Warns if the image has a VOLUME whose data the service would lose. `config` is the image's configuration as JSON."""
    try:
        paths = {PurePosixPath("/", path) for path in json.loads(config)["Volumes"]}
    except (ValueError, LookupError, TypeError, RecursionError):  # an image may have any configuration
        return []
    lost = sorted(str(path)[:200] for path in paths - _mounted(spec.task.container))
    if not lost:
        return []
    problem = f"{spec.name} loses the data in {some_of(lost, 5)} at each update or restart"
    return [f"{problem}; its image has a VOLUME there, so mount a named volume"]


def _mounted(container: types.ContainerSpec) -> set[PurePosixPath]:
    """The targets of all mounts but anonymous volumes. A tmpfs says that the data may be lost."""
    chosen = (mount for mount in container.mounts if mount.source or mount.type == types.MOUNT_TYPE_TMPFS)
    return {PurePosixPath(mount.target) for mount in chosen}
