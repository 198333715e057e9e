"""How a container's files differ from its image."""

import enum
import os
from typing import NamedTuple

CAPABILITY = "security.capability"  # the only extended attribute that images keep, as in Docker


class ChangeKind(enum.IntEnum):
    """How a path differs from the image, with Docker's numbers."""

    MODIFIED = 0
    ADDED = 1
    DELETED = 2


class ChangedPath(NamedTuple):
    path: str
    kind: ChangeKind


def attribute(path: str, name: str) -> bytes:
    """The value of an extended attribute. Empty if the file has none of this name."""
    try:
        return os.getxattr(path, name, follow_symlinks=False)
    except OSError:
        return b""
