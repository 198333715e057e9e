"""The paths of secrets and configs in containers. This is separate from `files`, because agents need only this part."""

import posixpath

from swarm.v1 import types_pb2 as types

SECRETS, CONFIGS = "/run/secrets", "/"  # relative targets start here
DEFAULT_MODE = 0o444


def files_of(container: types.ContainerSpec) -> list[tuple[str, types.FileReference]]:
    """The path of each secret and config in the container, secrets first."""
    return [
        (posixpath.normpath(posixpath.join(directory, reference.target or reference.name)), reference)
        for directory, references in ((SECRETS, container.secrets), (CONFIGS, container.configs))
        for reference in references
    ]


def mode_of(reference: types.FileReference) -> int:
    return 0 if reference.mode_is_zero else reference.mode or DEFAULT_MODE
