"""Patterns of volumes, such as `jupyterhub-user-*`. They give copies and backups to the volumes whose names match. Pure."""

import re
from fnmatch import fnmatchcase

from swarm.specs.storage.volumes import check_volume_spec, is_directory
from swarm.specs.syntax.checks import refuse
from swarm.v1.types_pb2 import VolumeSpec

KIND = "volume-pattern"
_PATTERN = re.compile(r"[A-Za-z0-9*][A-Za-z0-9_.*-]{0,127}")


def is_pattern(name: str) -> bool:
    return "*" in name


def matches(pattern: str, name: str) -> bool:
    return fnmatchcase(name, pattern)


def precision(pattern: str) -> tuple[int, str]:
    """The sort key. Of several patterns that match a name, the greatest applies."""
    return len(pattern.replace("*", "")), pattern


def check_pattern(name: str) -> None:
    """Raises InvalidArgument unless the name is a pattern of volumes."""
    if not (is_pattern(name) and _PATTERN.fullmatch(name)):
        raise refuse("name", f"{name[:80]!r} is not a pattern; write the name of a volume, with * for any characters")


def check_pattern_spec(spec: VolumeSpec) -> None:
    """Raises InvalidArgument unless a pattern may have these settings."""
    if not is_directory(spec):
        raise refuse("options", "a pattern applies to volumes that exist, so it cannot choose their driver or options")
    check_volume_spec(spec)
