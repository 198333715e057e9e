"""Mounts volumes that have options, as Docker's `local` driver does: without helpers such as mount.nfs.

The options may contain the password of a file server, and every user of a host can read command lines. So `mount` gets
them in a file in memory.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.host import linux
from swarm.host.mount_table import mount_points
from swarm.host.process import run
from swarm.specs.storage.volumes import differences, plugin_of
from swarm.text.host_names import in_ascii
from swarm.v1.types_pb2 import VolumeSpec

MOUNT_TIMEOUT = 60.0  # a file server may be slow, or gone
CHECK_TIMEOUT = 10.0
COPY_TIMEOUT = 600.0
_WINDOWS_SHARES = ("cifs", "smb3")

log = logging.getLogger(__name__)


def check_same_driver_and_options(wanted: VolumeSpec, existing: VolumeSpec, *, is_lenient: bool) -> None:
    """Raises FailedPrecondition if the existing volume has another driver or other options than the wanted one.

    If `is_lenient`, it only logs a warning, as in Docker, unless `wanted` names a plugin that is not the volume's driver."""
    if not (found := differences(wanted, existing)):
        return
    problem = f"the volume {wanted.name} exists on this node with {found}"
    if is_lenient and plugin_of(wanted) in ("", plugin_of(existing)):
        log.warning("%s; it keeps its driver and options, and the requested ones are ignored", problem)
        return
    mounts_device = existing.options and not plugin_of(existing)
    effect = "keeps the files on the device that it mounts" if mounts_device else "deletes its files"
    raise FailedPrecondition(
        f"{problem}; choose another name, or remove the services and containers that use it, and then the volume "
        f"(removing it {effect})"
    )


async def mount_volume(spec: VolumeSpec, target: Path, image: Path | None) -> None:
    """Mounts the volume at `target`. If the volume is empty, copies the contents of the directory `image` into it.

    It does nothing if `target` is mounted already. Raises FailedPrecondition if the mount fails."""
    options = dict(spec.options)
    if is_mounted(target):
        return
    try:
        await mount(options, target)
    except FailedPrecondition as error:
        raise FailedPrecondition(
            f"the volume {spec.name} ({options['type']} {options['device']}) cannot be mounted on this node: {error}"
        ) from error
    if image is not None:
        await fill_if_empty(image, target)


async def mount(options: Mapping[str, str], target: Path, timeout: float = MOUNT_TIMEOUT) -> None:
    """Mounts `device` with the file system `type` and the mount options `o` at `target`.

    Raises FailedPrecondition if the mount fails. The message never quotes the options, because they may contain a password."""
    chosen = await resolve_server_address(options)
    table = linux.memfd_create("fstab")
    try:
        os.write(table, fstab_line(chosen, target).encode())
        done = await run(
            ["mount", "--internal-only", "--fstab", f"/proc/self/fd/{table}", target],
            timeout=timeout,
            check=False,
            # mount(2), as in Docker. With the newer system calls, the error could quote a part of a password.
            env={"LIBMOUNT_FORCE_MOUNT2": "always"},
            pass_fds=[table],
        )
    except DeadlineExceeded as error:
        raise FailedPrecondition(
            f"mounting took longer than {timeout:g} s; check that this node can reach the file server"
        ) from error
    finally:
        os.close(table)
    if done.exit_code != 0:
        raise FailedPrecondition(done.complaint.partition("\n")[0].removeprefix(f"mount: {target}: "))


def fstab_line(options: Mapping[str, str], target: Path) -> str:
    """The line of an fstab that mounts a volume."""
    words = (options["device"], str(target), options["type"], options.get("o") or "defaults", "0", "0")
    return " ".join(map(_escape_for_fstab, words)) + "\n"


def _escape_for_fstab(word: str) -> str:
    return "".join(f"\\{ord(character):03o}" if character in " \t\n\\#" else character for character in word)


async def resolve_server_address(options: Mapping[str, str]) -> dict[str, str]:
    """Returns a copy of the options in which `addr=` is the file server's IP address, because the kernel resolves no names.

    The name is in `addr=`. For Windows shares it may also be in the device, `//HOST/SHARE`."""
    words = options.get("o", "").split(",")
    for position, word in enumerate(words):
        key, _, host = word.partition("=")
        if key == "addr" and host:
            words[position] = f"addr={await _address_of(host)}"
            break
    else:
        host = options["device"].removeprefix("//").partition("/")[0]
        if options["type"] in _WINDOWS_SHARES and host and not any(word.startswith("ip=") for word in words):
            words = [*filter(None, words), f"addr={await _address_of(host)}"]
    return {**options, "o": ",".join(words)}


async def _address_of(host: str) -> str:
    try:
        found = await asyncio.get_running_loop().getaddrinfo(in_ascii(host), None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise FailedPrecondition(f"the file server {host!r} was not found: {error.strerror}") from error
    except UnicodeError as error:
        raise FailedPrecondition(f"the file server {host!r} was not found: it is not a valid host name") from error
    return str(found[0][4][0])


def is_mounted(path: Path, *, whole: bool = False) -> bool:
    """Whether the path is a mount point. It reads only the mount table, because looking into a mount may hang.

    With `whole`, a bind mount of a subdirectory gives False: the root of a file system must be mounted there."""
    directory = path.parent.resolve()
    return directory / path.name in mount_points(directory, whole=whole)


async def is_dead_mount(path: Path) -> bool:
    """Whether the process behind the FUSE mount at `path` has exited. False if the mount only hangs, because it may
    recover."""
    with suppress(DeadlineExceeded):
        done = await run(["stat", "--file-system", path], timeout=CHECK_TIMEOUT, check=False, env={"LC_ALL": "C"})
        return os.strerror(errno.ENOTCONN) in done.complaint
    return False


async def fill_if_empty(image: Path, target: Path) -> None:
    if (await run(["find", target, "-maxdepth", "0", "-empty"], timeout=MOUNT_TIMEOUT)).text:
        await fill_from_image_directory(image, target)


async def fill_from_image_directory(image: Path, target: Path) -> None:
    """Copies the content of the directory `image` into `target`. `target` also gets the owner and mode of `image`."""
    await run(["cp", "-a", f"{image}/.", target], timeout=COPY_TIMEOUT)
