"""Removes our mounts, directories and sockets."""

import contextlib
import errno
import socket
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.host.mount_table import mount_points

from agent.host import mounting
from agent.host.disk import remove_tree
from agent.host.layout import Directories
from agent.node.options import Options

# Only these go, because the operator may keep other files in the state directory. Without the first, it is no member's.
_STATE = (
    "node.json", "manager", "certificates", "assignments", "tasks", "containers", "rootfs", "engine", "network", "firewall",
    "images", "images-held", "images-named", "images-temporary", "uploads", "build-cache", "build-contexts", "build-work",
    "volumes-expected", "logs", "crun", "seccomp.bpf", "swarmd.lock", "ipv6-ports", "images-private", "trust-rules",
    "usage-history", "rebooted-from", "vrrp", "paths-expected", "addresses", "images-partial", "cleanup-delay",
)  # fmt: skip
_BUILDAH = Path("/var/lib/containers")  # buildah has a cache here, which it shares with Podman


async def remove(options: Options, *, volumes: bool) -> list[str]:
    """Returns a sentence for each thing that stays."""
    state, run = options.state, options.run
    directories = Directories(state, run)
    volumes_directory = directories.volumes
    ours = [*(state / name for name in _STATE), *directories.trash, volumes_directory]
    notes = []
    if "swarm" in str(run) and not state.is_relative_to(run):
        ours.append(run)
    elif run.exists():  # it may be /run itself
        notes.append(f"{run} stays with its mounts, because it may not belong to swarmd alone.")
    for directory in ours:
        _unmount_below(directory)
    has_volumes = any(any(volumes_directory.glob(pattern)) for pattern in ("[!.]*", ".copies/*", ".plugins/*/*"))
    if has_volumes and not volumes:
        ours.remove(volumes_directory)
        notes.append(f"The volumes stay in {volumes_directory}. A new installation finds them there.")
    for path in ours:
        await remove_tree(path)
    if [path.name for path in _BUILDAH.glob("*")] == ["cache"]:
        await remove_tree(_BUILDAH / "cache")
    if options.docker_socket is not None and _is_dead(options.docker_socket):
        options.docker_socket.unlink()
    with contextlib.suppress(OSError):
        state.rmdir()
    left = sorted(path.name for path in state.glob("*") if path != volumes_directory or path in ours)
    return [*notes, f"These stay in {state}: {', '.join(left)}."] if left else notes


def _unmount_below(directory: Path) -> None:
    """Unmounts everything below the directory.

    A volume may be a mount of the user's own directory or of a file server, whose files must not be removed. The directory
    itself may be the operator's disk, and stays mounted."""
    for _ in range(10):  # a mount may hide another one
        points = mount_points(directory.resolve())
        if not points:
            return
        for point in sorted(points, reverse=True):
            mounting.unmount(point)
    raise FailedPrecondition(f"{min(points)} cannot be unmounted; unmount it, and repeat the command")


def _is_dead(path: Path) -> bool:
    """Whether the path is a socket at which nothing listens. Docker's own daemon may serve the socket."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return path.is_socket() and probe.connect_ex(str(path)) == errno.ECONNREFUSED
