"""Tells the file systems that only this host has from those that several hosts share."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from agent.host.mounting import file_system_types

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
    """Raises OSError, and hangs if the path is on a file server that is gone."""
    return storage_in(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"), path.resolve())


def storage_in(mountinfo: str, path: Path) -> Storage:
    kinds = file_system_types(mountinfo)
    own = next((kinds[each] for each in (path, *path.parents) if each in kinds), "")
    parts = {path: own} | {point: kind for point, kind in kinds.items() if path in point.parents}
    local = tuple(point for point, kind in parts.items() if kind in _LOCAL.split())
    return Storage(path, local, own in _SHARED.split())
