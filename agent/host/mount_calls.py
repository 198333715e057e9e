"""mount(2) and its successors through the C library."""

import contextlib
import ctypes
import errno
import os
from collections.abc import Sequence
from pathlib import Path

from swarm.host.linux import checked, libc, syscall

MS_RDONLY, MS_REMOUNT, MS_BIND, MS_REC, MS_PRIVATE = 1, 32, 4096, 16384, 1 << 18  # from sys/mount.h
MNT_DETACH = 2
MAX_OPTIONS = 4095  # bytes: one page without the terminating zero
# from asm-generic/unistd.h, linux/fcntl.h and linux/mount.h
_OPEN_TREE, _MOVE_MOUNT, _FSOPEN, _FSCONFIG, _FSMOUNT, _MOUNT_SETATTR = 428, 429, 430, 431, 432, 442
_FS_CLOEXEC, _FSCONFIG_CMD_CREATE = 1, 6
_AT_FDCWD, _AT_EMPTY_PATH, _AT_RECURSIVE = -100, 0x1000, 0x8000
_OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH, _MOUNT_ATTR_RDONLY = 1, 4, 1
_OPENAT2, _RESOLVE_BENEATH, _RESOLVE_IN_ROOT = 437, 0x08, 0x10  # from asm-generic/unistd.h and linux/openat2.h


def mount(source: str | Path | None, target: str | Path, kind: str, flags: int = 0, options: str = "") -> None:
    """Calls mount(2). Raises OSError."""
    from_where = os.fsencode(source) if source is not None else None
    checked(libc.mount(from_where, os.fsencode(target), kind.encode(), flags, os.fsencode(options)), target)


def mount_overlay(target: Path, options: str) -> None:
    """Mounts an overlay file system. Raises OSError."""
    length = len(os.fsencode(options))
    if length > MAX_OPTIONS:
        raise OSError(errno.E2BIG, f"the image has too many layers: {length} bytes of mount options")
    mount("overlay", target, "overlay", 0, options)


def mount_layers(base: Path, lower: Sequence[str], target: Path) -> None:
    """Mounts the layers of an image read-only. Their paths are relative to `base`, which becomes the working directory.
    Raises OSError."""
    os.chdir(base)
    mount_overlay(target, f"lowerdir={':'.join((*lower, str(target)))}")  # the kernel wants at least two


def enter_private_mounts() -> None:
    """Gives this process its own mounts. They disappear when it exits, and the host does not see them. Raises OSError."""
    os.unshare(os.CLONE_NEWNS)
    mount(None, "/", "", MS_REC | MS_PRIVATE)


def clone_tree(descriptor: int, *, read_only: bool) -> int:
    """Copies a directory or file with all mounts below it. `attach_tree` mounts the copy. Raises OSError."""
    tree = syscall(_OPEN_TREE, descriptor, b"", _AT_EMPTY_PATH | _AT_RECURSIVE | _OPEN_TREE_CLONE | os.O_CLOEXEC)
    if read_only:
        wanted = (ctypes.c_uint64 * 4)(_MOUNT_ATTR_RDONLY)  # struct mount_attr
        syscall(_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH | _AT_RECURSIVE, wanted, ctypes.sizeof(wanted))
    return tree


def detached_mount(kind: str) -> int:
    """Mounts a file system of the kernel nowhere. Only the returned descriptor leads to it. Raises OSError."""
    context = syscall(_FSOPEN, kind.encode(), _FS_CLOEXEC)
    try:
        syscall(_FSCONFIG, context, _FSCONFIG_CMD_CREATE, None, None, 0)
        return syscall(_FSMOUNT, context, _FS_CLOEXEC, 0)
    finally:
        os.close(context)


def attach_tree(tree: int, target: str) -> None:
    """Attaches the detached mount with the descriptor `tree` at `target`. Raises OSError."""
    syscall(_MOVE_MOUNT, tree, b"", _AT_FDCWD, os.fsencode(target), _MOVE_MOUNT_F_EMPTY_PATH)


def open_in_root(root: int, path: bytes, flags: int) -> int:
    """Opens `path` as if the directory `root` were `/`, so that links and `..` stay inside it. Raises OSError."""
    return _open_at(root, path, flags, _RESOLVE_IN_ROOT)


def open_beneath(directory: str | Path, path: str) -> int:
    """Opens `path` with O_PATH. Raises OSError, with EXDEV if a link or `..` leads out of `directory`."""
    top = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        return _open_at(top, os.fsencode(path or "."), os.O_PATH, _RESOLVE_BENEATH)
    finally:
        os.close(top)


def _open_at(root: int, path: bytes, flags: int, resolve: int) -> int:
    how = (ctypes.c_uint64 * 3)(flags | os.O_CLOEXEC, 0, resolve)  # struct open_how
    while True:
        with contextlib.suppress(BlockingIOError):  # a mount or a rename anywhere on the host disturbed the lookup
            return syscall(_OPENAT2, root, path, how, ctypes.sizeof(how))
