"""Creates the mount points that lie in read-only bind mounts. The OCI runtime creates the others, but cannot write there."""

import contextlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path, PurePosixPath

from agent.host.mount_calls import open_in_root
from agent.runtime.interface import BindMount, TmpfsMount


def provide(mounts: Sequence[BindMount | TmpfsMount]) -> None:
    """Creates the mount points that are inside read-only bind mounts.

    `mounts` are in the order of mounting. If a mount point cannot be created, the runtime will report it."""
    for position, mount in enumerate(mounts):
        target = PurePosixPath(mount.target)
        outer = next((one for one in reversed(mounts[:position]) if target.is_relative_to(one.target)), None)
        if isinstance(outer, BindMount) and outer.read_only:
            is_file = isinstance(mount, BindMount) and not mount.source.is_dir()
            with contextlib.suppress(OSError):
                _create(outer.source, target.relative_to(outer.target), is_file=is_file)


def _create(source: Path, path: PurePosixPath, *, is_file: bool) -> None:
    """Creates a mount point inside `source`. Other containers may write to `source`, so its links must not lead out of it."""
    with contextlib.ExitStack() as opened:
        root = os.open(source, os.O_PATH | os.O_DIRECTORY)
        opened.callback(os.close, root)
        for above, name in zip(reversed(path.parents), path.parts, strict=True):
            parent = open_in_root(root, bytes(above), os.O_PATH | os.O_DIRECTORY)
            opened.callback(os.close, parent)
            with contextlib.suppress(FileExistsError):
                if is_file and above == path.parent:
                    os.mknod(name, stat.S_IFREG | 0o644, dir_fd=parent)
                else:
                    os.mkdir(name, 0o755, dir_fd=parent)
