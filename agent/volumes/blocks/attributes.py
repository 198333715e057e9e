"""Reads and writes a file's owner, mode, times and extended attributes (which include ACLs). The functions raise OSError."""

import errno
import os
import stat
from pathlib import Path

from swarm.v1.copies_pb2 import FileAttributes

from agent.volumes.blocks.files import ignoring_errnos


def read_attributes(path: str, status: os.stat_result) -> FileAttributes:
    found = FileAttributes(uid=status.st_uid, gid=status.st_gid, mode=status.st_mode)
    found.accessed.seconds, found.accessed.nanos = divmod(status.st_atime_ns, 10**9)
    found.modified.seconds, found.modified.nanos = divmod(status.st_mtime_ns, 10**9)
    with ignoring_errnos(errno.ENOTSUP):
        for name in sorted(os.listxattr(path)):
            found.extended.add(name=os.fsencode(name), value=os.getxattr(path, name))
    return found


def write_attributes(path: Path, attributes: FileAttributes, *, is_new: bool = True) -> None:
    """Sets the owner, mode, times and extended attributes of a file.

    Unless the file `is_new`, its existing extended attributes are removed first."""
    os.lchown(path, attributes.uid, attributes.gid)  # first, because it clears setuid and capabilities
    with ignoring_errnos(errno.ENOTSUP):
        for name in () if is_new else os.listxattr(path):
            with ignoring_errnos(errno.EACCES):  # SELinux keeps its label
                os.removexattr(path, name)
    for each in attributes.extended:
        with ignoring_errnos(errno.ENOTSUP):  # the source may be on another kind of file system
            os.setxattr(path, each.name, each.value, follow_symlinks=False)
    if not stat.S_ISLNK(attributes.mode):
        path.chmod(stat.S_IMODE(attributes.mode))
    write_times(path, attributes, follow_symlinks=False)


def write_times(path: Path, attributes: FileAttributes, *, follow_symlinks: bool) -> None:
    accessed, modified = (time.seconds * 10**9 + time.nanos for time in (attributes.accessed, attributes.modified))
    os.utime(path, ns=(accessed, modified), follow_symlinks=follow_symlinks)
