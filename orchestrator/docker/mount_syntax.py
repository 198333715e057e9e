"""How `docker run` writes mounts: `-v SOURCE:TARGET:OPTIONS` and `--tmpfs TARGET:OPTIONS`."""

import re
from collections.abc import Iterable, Iterator

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.fields import ATIME_OPTIONS, PROPAGATIONS, propagation
from swarm.specs.syntax.quantities import byte_count
from swarm.v1 import types_pb2 as types

from orchestrator.docker.parts import Json

_WITHOUT_EFFECT = ("rw", "z", "Z", "cached", "delegated", "consistent", "default")  # there are no SELinux labels
_TMPFS_DEFAULTS = ("rw", "noexec", "nosuid", "nodev", "async", "relatime")


def bind(text: str) -> types.Mount:
    """A path of the host, or the name of a volume. Without a source it is an anonymous volume. Raises InvalidArgument."""
    parts = text.split(":")
    if len(parts) > 3 or not all(parts):
        raise InvalidArgument(f"invalid volume specification: {text[:200]!r}")
    source, target = (parts[0], parts[1]) if len(parts) > 1 else ("", parts[0])
    if not target.startswith("/"):
        raise InvalidArgument(
            f"invalid volume specification: {text[:200]!r}: invalid mount path: {target!r} mount path must be absolute"
        )
    made = types.Mount(type=types.MOUNT_TYPE_VOLUME, source=source, target=target)
    if source.startswith("/"):
        made.type, made.create_source = types.MOUNT_TYPE_BIND, True
    if len(parts) <= 2:
        return made
    for word in parts[2].split(","):
        if word == "ro":
            made.read_only = True
        elif word in PROPAGATIONS and made.create_source:
            made.propagation = propagation(word)
        elif word == "nocopy" and not made.create_source:
            made.volume.no_copy = True
            made.volume.spec.SetInParent()  # as mounts of services have it
        elif word not in _WITHOUT_EFFECT:
            raise InvalidArgument(f"invalid volume specification: {text[:200]!r}: invalid mode: {word}")
    return made


def tmpfs(target: str, options: str) -> types.Mount:
    """The mount for a tmpfs with Docker's options. Raises InvalidArgument."""
    made = types.Mount(type=types.MOUNT_TYPE_TMPFS, target=target)
    for option in filter(None, options.split(",")):
        name, _, value = option.partition("=")
        if name == "size" and not value.endswith("%"):
            made.tmpfs_size_bytes = byte_count(value, f"size of the tmpfs {target}")
        elif name == "mode" and re.fullmatch("[0-7]{1,5}", value):
            made.tmpfs_mode = int(value, 8)
            made.tmpfs_mode_is_zero = made.tmpfs_mode == 0
        elif name in ("uid", "gid") and re.fullmatch("[0-9]{1,9}", value):
            setattr(made, f"tmpfs_{name}", int(value))
        elif option == "exec":
            made.tmpfs_exec = True
        elif option == "ro":
            made.read_only = True
        elif option in ATIME_OPTIONS:
            made.tmpfs_atime.append(option)
        elif option not in _TMPFS_DEFAULTS:
            raise InvalidArgument(f"the tmpfs {target[:200]}: the option {option[:80]!r} is not known")
    return made


def mounts_of(binds: Iterable[str], temporary: Json, anonymous: Json) -> Iterator[types.Mount]:
    """The mounts for Docker's binds, tmpfs and volumes.

    `anonymous`: the paths that are volumes if nothing else is mounted there."""
    taken = set()
    for made in (*map(bind, binds), *(tmpfs(target, options or "") for target, options in temporary.items())):
        taken.add(made.target.rstrip("/"))
        yield made
    for target in anonymous:
        if target.rstrip("/") not in taken:
            yield bind(target)


def modes(binds: Iterable[str]) -> dict[str, str]:
    """The options as the user wrote them, by target."""
    return {parts[1]: parts[2] for parts in (text.split(":") for text in binds) if len(parts) == 3}
