"""Reads or writes the files of a container, whether it runs or not: `copier ORDERS`, with the orders as JSON.

This process makes the container's files its own `/`, so it sees the volumes, and links cannot lead out. It runs no binary
from there, so any image works. After entering, it must not import modules, and libraries must not look up users or
groups. Both would read the container's files.

The tar archive is on standard input or output, unless the orders name a pipe. The action selects the rules:

* `status`, `read` and `write` follow Docker's API. The response is a line of JSON, which precedes the archive.
* `pack`, `follow`, `unpack` and `extract` follow `cp -r`, for `swarmctl cp`. `follow` packs the target of a link, and `extract`
  keeps the owners. Errors go to standard error.
"""

import bz2  # noqa: F401 – tarfile imports these when it needs them, and then the container's files would come first
import errno
import gzip  # noqa: F401
import json
import lzma  # noqa: F401
import os
import stat
import sys
import tarfile
import zlib  # noqa: F401
from typing import IO, Any

from swarm.basics.errors import (
    InternalError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
)
from swarm.host import copying, footprint
from swarm.host.unpacking import EXACT, SHARED, Unpacker

from agent.host import mount_calls

_CP_ACTIONS = ("pack", "follow", "unpack", "extract")
_KINDS: dict[type[OSError], type[SwarmError]] = {
    FileNotFoundError: NotFound,
    NotADirectoryError: InvalidArgument,
    IsADirectoryError: InvalidArgument,
}


def enter_process(pid: int, cgroup: str) -> None:
    """Enters the mount namespace and root directory of a running container. `cgroup` shows whether the pid was reused."""
    namespace = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY)
    root = os.open(f"/proc/{pid}/root", os.O_RDONLY | os.O_DIRECTORY)
    with open(f"/proc/{pid}/cgroup") as file:  # noqa: PTH123
        if cgroup not in file.read():
            raise ProcessLookupError(errno.ESRCH, "the container has exited")
    sys.meta_path.clear()
    os.setns(namespace, os.CLONE_NEWNS)
    os.fchdir(root)
    os.chroot(".")


def enter_rootfs(rootfs: str, mounts: list[tuple[str, str, bool]], volumes: str, *, read_only: bool) -> None:
    """Mounts the files of a container that need not run, and enters them. `mounts` are (source, target, read-only)."""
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
        _create_mount_point(target, is_directory)
        mount_calls.attach_tree(tree, target)
    if read_only:
        mount_calls.mount(None, "/", "", mount_calls.MS_REMOUNT | mount_calls.MS_BIND | mount_calls.MS_RDONLY)


def _opened(source: str, volumes: str) -> int:
    """Opens the source of a mount. Follows no link out of a volume, because a container may have made it."""
    if not source.startswith(f"{volumes}/"):
        return os.open(source, os.O_PATH)
    name, _, subpath = source.removeprefix(f"{volumes}/").partition("/")
    return mount_calls.open_beneath(f"{volumes}/{name}", subpath)


def _create_mount_point(target: str, is_directory: bool) -> None:
    """Creates what the runtime would create at the container's first start."""
    if os.path.exists(target):  # noqa: PTH110
        return
    os.makedirs(target if is_directory else os.path.dirname(target), exist_ok=True)  # noqa: PTH103, PTH120
    if not is_directory:
        os.close(os.open(target, os.O_CREAT | os.O_WRONLY, 0o755))


def examine(path: str) -> tuple[str, dict[str, Any]]:
    """Returns the normalized path of a file, and its status. Docker's rules: a trailing slash follows a link, and a dot
    means only the content of a directory. Raises OSError."""
    only_content = path.rstrip("/").rpartition("/")[2] == "."
    follow = only_content or path.endswith("/")
    place = os.path.normpath(f"/{path.lstrip('/')}")
    name = "." if only_content else place.rpartition("/")[2] or "/"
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


def unpack(stream: IO[bytes], path: str, owner: tuple[int, int] | None, *, replace: bool) -> None:
    """Extracts an archive into an existing directory. Raises OSError, TarError."""
    place, status = examine(f"{path}/")
    if not stat.S_ISDIR(status["mode"]):
        raise NotADirectoryError(errno.ENOTDIR, "extraction point is not a directory", path)
    target = os.path.realpath(place).strip("/")
    with Unpacker("/", owner, EXACT, replace=replace) as unpacker:
        try:
            copying.extract(stream, unpacker, lambda name: _below(target, name), compressed=True)
        except NotADirectoryError as error:  # Compose matches these words
            raise OSError(error.errno, "cannot overwrite non-directory with directory", error.filename) from error


def _below(target: str, name: str) -> str:
    return f"{target}{os.path.normpath(f'/{name}')}".strip("/")


def serve(orders: dict[str, Any]) -> None:
    action, path = orders["action"], orders["path"]
    writes = action in ("write", "unpack", "extract")
    archive: IO[bytes] = sys.stdin.buffer if writes else sys.stdout.buffer
    if pipe := orders.get("pipe"):
        if not os.readlink(pipe).startswith("pipe:"):  # noqa: PTH115
            raise NotADirectoryError(errno.ENOTDIR, "this is not a pipe", pipe)
        archive = open(pipe, "rb" if writes else "wb")  # noqa: PTH123, SIM115 - until this process exits
    copying.without_names()
    if "pid" in orders:
        enter_process(orders["pid"], orders["group"])
    else:
        enter_rootfs(orders["rootfs"], orders["mounts"], orders["volumes"], read_only=orders["read_only"])
    if action in ("pack", "follow"):
        copying.pack(path, archive, follow_link=action == "follow")
    elif action == "unpack":
        copying.unpack(archive, path, (0, 0), SHARED)
    elif action == "extract":
        copying.unpack(archive, path, None, EXACT)
    elif action == "write":
        unpack(archive, path, orders["owner"] and tuple(orders["owner"]), replace=orders["replace"])
        _respond({})
    else:
        place, status = examine(path)
        _respond(status)
        if action == "read":
            copying.write_archive(place, status["name"], archive)
    if not writes:
        archive.flush()


def _respond(response: dict[str, Any]) -> None:
    sys.stdout.buffer.write(json.dumps(response).encode() + b"\n")
    sys.stdout.buffer.flush()


def explained(error: Exception, path: str) -> SwarmError:
    if not isinstance(error, OSError):
        return InvalidArgument(str(error))
    reason = f"{error.filename or path}: {error.strerror}"
    if error.errno == errno.EROFS:
        return PermissionDenied(f"{reason}; the container or the mount there is read-only")
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return ResourceExhausted(reason)
    return _KINDS.get(type(error), InternalError)(reason)


def main() -> None:
    orders = json.loads(sys.argv[1])
    footprint.bound_heaps()  # else each piece of a large file gets fresh pages
    try:
        serve(orders)
    except BrokenPipeError:
        os._exit(1)  # the client has gone
    except (OSError, tarfile.TarError) as error:
        found = explained(error, orders["path"])
        if orders["action"] in _CP_ACTIONS:
            sys.stderr.write(f"Error: in the container: {found}\n")
            sys.stderr.flush()
        else:
            _respond({"error": found.kind, "message": str(found)})
        os._exit(1)
    os._exit(0)  # a normal exit could import modules from the container


if __name__ == "__main__":
    main()
