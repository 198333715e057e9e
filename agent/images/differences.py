"""Compares a container's files with its image, in a separate process: `differences changes`.

An overlay keeps what the container wrote in the directory `upper`. A deleted file is a device with the number 0 there, and an
"opaque" directory hides that of the image. The vfs driver has no such directory, so whole trees are compared.

This process mounts the image in a private mount namespace.
"""

import os
import stat
import sys
from collections.abc import Iterator
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.host.operations import Values, main

from agent.host.mount_calls import enter_private_mounts, mount_layers
from agent.images.changes import CAPABILITY, ChangedPath, ChangeKind, attribute

# The OCI runtime creates these empty mount points.
MOUNT_POINTS = frozenset(
    ("/dev", "/etc", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf", "/proc", "/sbin", "/sbin/docker-init", "/sys")
)
_OPAQUE = "trusted.overlay.opaque"
_PIECE = 1 << 20  # bytes that are compared at once
_DEPTH = 10_000  # nested directories


def compare(written: str, image: str, *, whole: bool, exact: bool = False) -> list[ChangedPath]:
    """Returns how a container's files differ from those of its image, sorted by path.

    `written` is the overlay's `upper`. With `whole` it is the container's whole file tree. `exact` also compares the
    contents of files with equal size and time, and reports empty mount points."""
    return sorted(_compare(written, image, "", whole, whole, exact=exact))


def _compare(
    written: str, image: str | None, inside: str, hidden: bool, whole: bool, *, exact: bool
) -> Iterator[ChangedPath]:
    """Yields the paths below the directory `written` that differ from the image.

    `image` is the same directory of the image, if it has one. `hidden`: its files do not show through."""
    names = set()
    with os.scandir(written) as entries:
        for entry in entries:
            names.add(entry.name)
            path, status = f"{inside}/{entry.name}", entry.stat(follow_symlinks=False)
            before = _status(f"{image}/{entry.name}") if image is not None else None
            kind = ChangeKind.ADDED if before is None else ChangeKind.MODIFIED
            if stat.S_ISCHR(status.st_mode) and status.st_rdev == 0:
                if before is not None:
                    yield ChangedPath(path, ChangeKind.DELETED)
            elif stat.S_ISDIR(status.st_mode):
                below = f"{image}/{entry.name}" if before is not None and stat.S_ISDIR(before.st_mode) else None
                covers = hidden or attribute(entry.path, _OPAQUE) == b"y"
                inner = list(_compare(entry.path, below, path, covers, whole, exact=exact))
                if inner or (exact or path not in MOUNT_POINTS if before is None else _owned(before) != _owned(status)):
                    yield ChangedPath(path, kind)
                yield from inner
            elif whole and before is not None and _content(before) == _content(status):
                if exact and not _same_data(entry.path, f"{image}/{entry.name}", status):
                    yield ChangedPath(path, kind)
            elif exact or before is not None or status.st_size or path not in MOUNT_POINTS:
                yield ChangedPath(path, kind)
    if hidden and image is not None:
        with os.scandir(image) as entries:
            yield from (
                ChangedPath(f"{inside}/{entry.name}", ChangeKind.DELETED)
                for entry in entries
                if entry.name not in names
            )


def _status(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None


def _owned(status: os.stat_result) -> tuple[int, ...]:
    return status.st_mode, status.st_uid, status.st_gid


def _content(status: os.stat_result) -> tuple[int, ...]:
    return *_owned(status), status.st_size, status.st_mtime_ns, status.st_rdev


def _same_data(one: str, other: str, status: os.stat_result) -> bool:
    if stat.S_ISLNK(status.st_mode):
        return Path(one).readlink() == Path(other).readlink()
    if not stat.S_ISREG(status.st_mode):
        return True
    with Path(one).open("rb") as first, Path(other).open("rb") as second:
        same = all(piece == second.read(len(piece)) for piece in iter(lambda: first.read(_PIECE), b""))
    return same and attribute(one, CAPABILITY) == attribute(other, CAPABILITY)


# ------------------------------------------------------------------------------------------------------- in the other process


def mount_and_compare(values: Values) -> list[ChangedPath]:
    """Mounts the image and compares. See `container_files` for the values."""
    sys.setrecursionlimit(_DEPTH)
    try:
        image = values["tree"]
        if values["lower"]:
            image = values["point"]
            enter_private_mounts()
            mount_layers(Path(values["base"]), values["lower"], Path(image))
        return compare(values["written"], image, whole=values["whole"])
    except (OSError, RecursionError) as error:
        raise FailedPrecondition(f"the container's files cannot be compared with its image: {error}") from error


if __name__ == "__main__":
    main({"changes": lambda values: {"changes": mount_and_compare(values)}})
