"""Reads or writes files of a container that people run by hand, whether it runs or not: `copier ORDERS`.

This program makes mounts of its own: the container's root filesystem, with its volumes and bind mounts. The directory that
it sees as `/` is the container's, so links cannot lead out. It runs no program from there.

It answers with a line of JSON. When it reads files, a tar archive follows. When it writes files, the archive comes on its
standard input. The orders may name a pipe for the archive instead.
"""

from __future__ import annotations

import bz2  # noqa: F401 – tarfile imports these when it needs them, and then the container's files would come first
import gzip  # noqa: F401
import json
import lzma  # noqa: F401
import os
import stat
import sys
import tarfile
import zlib  # noqa: F401
from typing import IO, Any

from swarm.errors import InternalError, InvalidArgument, NotFound, PermissionDenied, ResourceExhausted, SwarmError
from swarm.host import copying, footprint
from swarm.host.unpacking import EXACT, Unpacker

from agent.exec import archiver
from agent.host import mount_calls

_KINDS: dict[type[OSError], type[SwarmError]] = {
    FileNotFoundError: NotFound,
    NotADirectoryError: InvalidArgument,
    IsADirectoryError: InvalidArgument,
}


def enter(rootfs: str, mounts: list[tuple[str, str, bool]], volumes: str, *, read_only: bool) -> None:
    """Makes the container's files this process's `/`. `mounts` are (source, target, whether it is read-only)."""
    copying.without_names()
    mount_calls.enter_private_mounts()
    trees = [
        (mount_calls.clone_tree(_opened(source, volumes), read_only=only), os.path.isdir(source), target)  # noqa: PTH112
        for source, target, only in mounts
    ]
    root = mount_calls.clone_tree(os.open(rootfs, os.O_PATH), read_only=False)
    mount_calls.attach_tree(root, rootfs)
    os.chroot(rootfs)
    os.chdir("/")
    sys.meta_path.clear()
    for tree, is_directory, target in trees:
        _make_place(target, is_directory)
        mount_calls.attach_tree(tree, target)
    if read_only:
        mount_calls.mount(None, "/", "", mount_calls.MS_REMOUNT | mount_calls.MS_BIND | mount_calls.MS_RDONLY)


def _opened(source: str, volumes: str) -> int:
    """Opens the source of a mount. Follows no links inside volumes, because containers may have made them."""
    if not source.startswith(f"{volumes}/"):
        return os.open(source, os.O_PATH)
    name, *parts = source.removeprefix(f"{volumes}/").split("/")
    here = os.open(f"{volumes}/{name}", os.O_PATH)
    for part in parts:
        here = os.open(part, os.O_PATH | os.O_NOFOLLOW, dir_fd=here)
    return here


def _make_place(target: str, is_directory: bool) -> None:
    """Creates what the runtime would create at the container's first start."""
    if os.path.exists(target):  # noqa: PTH110
        return
    os.makedirs(target if is_directory else os.path.dirname(target), exist_ok=True)  # noqa: PTH103, PTH120
    if not is_directory:
        os.close(os.open(target, os.O_CREAT | os.O_WRONLY, 0o755))


def examine(path: str) -> tuple[str, dict[str, Any]]:
    """Returns the place of a file, and its status. Docker's rules: a slash at the end follows a link, and a dot means only
    the content of a directory. Raises OSError."""
    follow = path.endswith(("/", "/.")) or path == "."
    place = os.path.normpath(f"/{path.lstrip('/')}")
    name = "." if path.endswith("/.") or path == "." else place.rpartition("/")[2] or "/"
    found = os.stat(f"{place}/.") if follow else os.lstat(place)  # noqa: PTH116
    is_link = stat.S_ISLNK(found.st_mode)
    status = {
        "name": name,
        "size": found.st_size,
        "mode": found.st_mode,
        "modified_ns": found.st_mtime_ns,
        "link_target": os.path.realpath(place) if is_link else "",
    }
    return f"{place}/." if follow else place, status


def pack(place: str, name: str, stream: IO[bytes]) -> None:
    """Writes an archive of a file, or of a directory with its content. `name` is what the place has as name there."""

    def renamed(member: tarfile.TarInfo) -> tarfile.TarInfo:
        if name == "/":  # tarfile removes this slash, but Docker's clients expect it
            member.name = f"/{member.name}"
            member.linkname = f"/{member.linkname}" if member.islnk() else member.linkname
        return member

    with copying.writing(stream) as tar:
        tar.add(place, arcname="" if name == "/" else name, filter=renamed)


def unpack(stream: IO[bytes], path: str, owner: tuple[int, int] | None, *, replace: bool) -> None:
    """Extracts an archive into an existing directory. Raises OSError, TarError."""
    place, status = examine(f"{path}/")
    if not stat.S_ISDIR(status["mode"]):
        raise NotADirectoryError(20, "extraction point is not a directory", path)
    target = os.path.realpath(place).strip("/")
    with (
        Unpacker("/", owner, EXACT, replace=replace) as unpacker,
        tarfile.open(fileobj=stream, mode="r|*", bufsize=copying.PIECE) as tar,
    ):
        while (member := copying.next_member(tar)) is not None:
            member.name = _below(target, member.name)
            member.linkname = _below(target, member.linkname) if member.islnk() else member.linkname
            unpacker.add(member, tar.extractfile(member) if member.isreg() else None)
    while stream.read(1 << 16):  # read the padding too, so that the writer does not get a broken pipe
        pass


def _below(target: str, name: str) -> str:
    return f"{target}{os.path.normpath(f'/{name}')}".strip("/")


def serve(orders: dict[str, Any], requests: IO[bytes], answers: IO[bytes]) -> None:
    path = orders["path"]
    writes = orders["action"] == "write"
    archive = requests if writes else answers
    if pipe := orders.get("pipe"):
        if not os.readlink(pipe).startswith("pipe:"):  # noqa: PTH115
            raise NotADirectoryError(20, "this is no pipe", pipe)
        archive = open(pipe, "rb" if writes else "wb")  # noqa: PTH123, SIM115 - until this process ends
    if "pid" in orders:
        archiver.enter(orders["pid"], orders["group"])
    else:
        enter(orders["rootfs"], orders["mounts"], orders["volumes"], read_only=orders["read_only"])
    if writes:
        unpack(archive, path, orders["owner"] and tuple(orders["owner"]), replace=orders["replace"])
        answers.write(b"{}\n")
        return
    place, status = examine(path)
    answers.write(json.dumps(status).encode() + b"\n")
    if orders["action"] == "read":
        answers.flush()
        pack(place, status["name"], archive)
        archive.flush()


def explained(error: Exception, path: str) -> SwarmError:
    if not isinstance(error, OSError):
        return InvalidArgument(str(error))
    reason = f"{error.filename or path}: {error.strerror}"
    if error.errno == 30:  # EROFS
        return PermissionDenied(f"{reason}; the container or the mount there is read-only")
    if error.errno in (28, 122):  # ENOSPC, EDQUOT
        return ResourceExhausted(reason)
    return _KINDS.get(type(error), InternalError)(reason)


def main() -> None:
    orders = json.loads(sys.argv[1])
    footprint.bound_heaps(8 << 20)  # else each piece of a large file gets fresh pages
    try:
        serve(orders, sys.stdin.buffer, sys.stdout.buffer)
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        os._exit(1)  # the client has gone
    except (OSError, tarfile.TarError) as error:
        found = explained(error, orders["path"])
        sys.stdout.buffer.write(json.dumps({"error": found.kind, "message": str(found)}).encode() + b"\n")
        sys.stdout.buffer.flush()
        os._exit(1)
    os._exit(0)  # a normal exit could import modules from the container


if __name__ == "__main__":
    main()
