"""Keeps the mount points that the OCI runtime creates for a step out of the step's layer."""

import contextlib
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

from agent.runtime.spec.users import path_in_root


@contextlib.contextmanager
def removed_afterwards(root: Path, targets: Iterable[str]) -> Iterator[None]:
    """Creates the parents of missing mount points. Removes both if they are empty at the end of the block.

    No process of the step may run by then."""
    missing = {path for target in targets for path in _missing(root, target)}
    for parent in sorted(missing & {path.parent for path in missing}):  # crun would make them sticky
        with contextlib.suppress(OSError):  # the runtime reports a target that cannot exist
            parent.mkdir()
            parent.chmod(0o755)
    yield
    for path in sorted(missing, reverse=True):
        # The step may have replaced a parent with a link that leads out of the root.
        if path_in_root(root, str(path.relative_to(root))) == path:
            with contextlib.suppress(OSError):  # the runtime did not create it, or the step put files into it
                _remove_empty(path)


def _missing(root: Path, target: str) -> Iterator[Path]:
    path = path_in_root(root, target)
    while path is not None and not os.path.lexists(path):
        yield path
        path = path.parent


def _remove_empty(path: Path) -> None:
    status, parent = path.lstat(), path.parent.stat()
    if stat.S_ISDIR(status.st_mode):
        path.rmdir()
    elif not status.st_size:
        path.unlink()
    os.utime(path.parent, ns=(parent.st_atime_ns, parent.st_mtime_ns))
