"""Says whether a file system is local or shared between hosts, and reads when a file was created."""

import ctypes
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from swarm.host.linux import libc
from swarm.host.mount_table import Mount, read_mounts

_AT_FDCWD, _STATX_BTIME = -100, 0x800  # from linux/fcntl.h and linux/stat.h
_STATX = struct.Struct("=I76xqI164x")  # struct statx: its mask, and the seconds and nanoseconds of the birth
# A type that is in neither list may be either, as most FUSE file systems.
_LOCAL = (
    "bcachefs btrfs exfat ext2 ext3 ext4 f2fs hfsplus jfs nilfs2 ntfs ntfs3 overlay ramfs reiserfs tmpfs vfat xfs zfs"
)
_SHARED = (
    "9p afs beegfs ceph cifs gfs2 gpfs lustre nfs nfs4 ocfs2 smb3 virtiofs fuse.ceph-fuse fuse.gcsfuse fuse.glusterfs "
    "fuse.juicefs fuse.mfs fuse.rclone fuse.s3fs fuse.seaweedfs fuse.sshfs"
)


@dataclass(frozen=True)
class Storage:
    """What the files below a path are stored on."""

    path: Path  # without links
    local: tuple[Path, ...]  # the path and the mount points below it, as far as they are local
    is_shared: bool


def storage_of(path: Path) -> Storage:
    """The storage that holds the path. Raises OSError, and hangs if the path is on a file server that is gone."""
    return storage_in(read_mounts(), path.resolve())


def storage_in(mounts: Iterable[Mount], path: Path) -> Storage:
    kinds = {Path(each.point): each.kind for each in mounts}
    own = next((kinds[each] for each in (path, *path.parents) if each in kinds), "")
    parts = {path: own} | {point: kind for point, kind in kinds.items() if path in point.parents}
    local = tuple(point for point, kind in parts.items() if kind in _LOCAL.split())
    return Storage(path, local, own in _SHARED.split())


def birth_time(path: Path) -> float | None:
    """When the file was created. None if it is missing, or its file system does not record that."""
    found = ctypes.create_string_buffer(_STATX.size)
    has_failed = libc.statx(_AT_FDCWD, bytes(path), 0, _STATX_BTIME, found) != 0
    mask, seconds, nanoseconds = _STATX.unpack(found.raw)
    return None if has_failed or not mask & _STATX_BTIME else seconds + nanoseconds / 1e9
