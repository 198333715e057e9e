"""Compares a container's files with its image, in a separate process: `differences changes|layer`.

An overlay keeps what the container wrote in the directory `upper`. A deleted file is a device with the number 0 there, and an
"opaque" directory hides that of the image. The vfs driver has no such directory, so whole trees are compared.

This process mounts the image in a private mount namespace.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import sys
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, Any

from swarm.basics.errors import FailedPrecondition
from swarm.host.copying import without_names
from swarm.host.operations import Operations, Values, main

from agent.host.mount_calls import enter_private_mounts, mount_layers
from agent.images.changes import Change, ChangeKind

# The OCI runtime creates these empty mount points.
MOUNT_POINTS = frozenset(
    ("/dev", "/etc", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf", "/proc", "/sbin", "/sbin/docker-init", "/sys")
)
_WHITEOUT = ".wh."  # before the name of a deleted file in a layer
_CAPABILITY = "security.capability"  # the only extended attribute that images keep, as in Docker
_OPAQUE = "trusted.overlay.opaque"
_DEPTH = 10_000  # nested directories


def compare(written: str, image: str, *, whole: bool, exact: bool = False) -> list[Change]:
    """Returns how a container's files differ from those of its image, sorted by path.

    `written` is the overlay's `upper`. With `whole` it is the container's whole file tree. `exact` also compares the
    contents of files with equal size and time, and reports empty mount points."""
    return sorted(_compare(written, image, "", whole, whole, exact=exact))


def _compare(
    written: str, image: str | None, inside: str, hidden: bool, whole: bool, *, exact: bool
) -> Iterator[Change]:
    """`image` is the same directory of the image, if it has one. `hidden`: its files do not show through."""
    names = set()
    with os.scandir(written) as entries:
        for entry in entries:
            names.add(entry.name)
            path, status = f"{inside}/{entry.name}", entry.stat(follow_symlinks=False)
            before = _status(f"{image}/{entry.name}") if image is not None else None
            kind = ChangeKind.ADDED if before is None else ChangeKind.MODIFIED
            if stat.S_ISCHR(status.st_mode) and status.st_rdev == 0:
                if before is not None:
                    yield Change(path, ChangeKind.DELETED)
            elif stat.S_ISDIR(status.st_mode):
                below = f"{image}/{entry.name}" if before is not None and stat.S_ISDIR(before.st_mode) else None
                covers = hidden or _attribute(entry.path, _OPAQUE) == b"y"
                inner = list(_compare(entry.path, below, path, covers, whole, exact=exact))
                if inner or (exact or path not in MOUNT_POINTS if before is None else _owned(before) != _owned(status)):
                    yield Change(path, kind)
                yield from inner
            elif whole and before is not None and _content(before) == _content(status):
                if exact and not _same_data(entry.path, f"{image}/{entry.name}", status):
                    yield Change(path, kind)
            elif exact or before is not None or status.st_size or path not in MOUNT_POINTS:
                yield Change(path, kind)
    if hidden and image is not None:
        with os.scandir(image) as entries:
            yield from (
                Change(f"{inside}/{entry.name}", ChangeKind.DELETED) for entry in entries if entry.name not in names
            )


def _status(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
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
        same = hashlib.file_digest(first, "sha256").digest() == hashlib.file_digest(second, "sha256").digest()
    return same and _attribute(one, _CAPABILITY) == _attribute(other, _CAPABILITY)


def _attribute(path: str, name: str) -> bytes:
    try:
        return os.getxattr(path, name, follow_symlinks=False)
    except OSError:
        return b""


class _Hashed:
    """A file that computes the digest of the data written to it."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.sha256 = hashlib.sha256()
        self.size = 0

    def tell(self) -> int:
        return self.size

    def write(self, data: bytes) -> int:
        self.sha256.update(data)
        self.size += len(data)
        return self._file.write(data)


class _Padded:
    """Pads short reads with zeros, because the container may truncate the file meanwhile."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file

    def read(self, size: int) -> bytes:
        return self._file.read(size).ljust(size, b"\0")


def pack(changes: Iterable[Change], tree: Path, archive: IO[bytes]) -> _Hashed:
    """Writes a layer with these changes. The files come from `tree`. Files that have vanished are left out."""
    target = _Hashed(archive)
    without_names()
    stream: Any = target  # it has all methods that are called
    with tarfile.open(fileobj=stream, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for path, kind in changes:
            name = path.removeprefix("/")
            if kind is ChangeKind.DELETED:
                parent, slash, last = name.rpartition("/")
                tar.addfile(tarfile.TarInfo(f"{parent}{slash}{_WHITEOUT}{last}"))
                continue
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                _add(tar, tree / name, name)
    return target


def _add(tar: tarfile.TarFile, source: Path, name: str) -> None:
    member: Any = tar.gettarinfo(source, name)
    if member is None:  # a socket
        return
    capability = _attribute(str(source), _CAPABILITY)
    if capability and member.isreg():
        member.pax_headers[f"SCHILY.xattr.{_CAPABILITY}"] = capability.decode("utf-8", "surrogateescape")
    if member.isreg():
        with source.open("rb") as content:
            tar.addfile(member, _Padded(content))  # type: ignore[arg-type]
    else:
        tar.addfile(member)


# ------------------------------------------------------------------------------------------------------- in the other process


def _changes(values: Values) -> list[Change]:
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


def _layer(values: Values) -> Values:
    changes = _changes(values)
    try:
        with open(values["archive"], "wb") as archive:  # noqa: PTH123
            written = pack(changes, Path(values["merged"]), archive)
    except OSError as error:
        raise FailedPrecondition(f"the container's files cannot be copied: {error}") from error
    return {"digest": written.sha256.hexdigest(), "size": written.size}


OPERATIONS: Operations = {"changes": lambda values: {"changes": _changes(values)}, "layer": _layer}


if __name__ == "__main__":
    main(OPERATIONS)
