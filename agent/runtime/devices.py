"""Finds the host devices that a container gets in addition to the default ones."""

import os
import stat
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.v1 import types_pb2 as types

_PER_CONTAINER = frozenset(("console", "fd", "mqueue", "ptmx", "pts", "shm"))  # below /dev


@dataclass(frozen=True)
class DeviceNode:
    """A device node to create in the container, and the access that the container gets."""

    path: str  # in the container
    kind: str  # c(haracter) or b(lock)
    major: int
    minor: int
    mode: int
    uid: int
    gid: int
    access: str


def find_devices(wanted: Iterable[types.Device], advice: str = "check its path") -> tuple[DeviceNode, ...]:
    """Returns the device nodes to create. Raises InvalidArgument with the `advice` if this host lacks a device."""
    found: list[DeviceNode] = []
    for device in wanted:
        nodes = list(_nodes(device))
        if not nodes:
            raise InvalidArgument(f"there is no device {device.host} on this node; {advice}")
        found += nodes
    return tuple(found)


def _nodes(device: types.Device) -> Iterator[DeviceNode]:
    host = Path(device.host)
    if host.is_dir():  # for example /dev/snd: all devices in it
        paths = [path for path in sorted(host.rglob("*")) if not _is_own_stream(path)]
        places = {path: f"{device.container.rstrip('/')}/{path.relative_to(host)}" for path in paths}
    else:
        places = {host: device.container}
    for path, target in places.items():
        try:
            status = path.stat()
        except OSError:
            continue
        kind = "c" if stat.S_ISCHR(status.st_mode) else "b" if stat.S_ISBLK(status.st_mode) else ""
        if kind:
            major, minor = os.major(status.st_rdev), os.minor(status.st_rdev)
            mode = stat.S_IMODE(status.st_mode)
            yield DeviceNode(target, kind, major, minor, mode, status.st_uid, status.st_gid, device.access)


def _is_own_stream(path: Path) -> bool:
    """Whether the path is a link such as /dev/stdin, which means something else in each process."""
    try:
        return str(path.readlink()).startswith(("/proc/", "fd/"))
    except OSError:  # it is no link
        return False


def all_devices() -> tuple[DeviceNode, ...]:
    """Returns the host's devices for a privileged container, without those that each container has of its own."""
    device = types.Device(host="/dev", container="/dev", access="rwm")
    return tuple(node for node in _nodes(device) if node.path.split("/")[2] not in _PER_CONTAINER)
