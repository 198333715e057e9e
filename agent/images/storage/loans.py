"""Lets a layer and an entry of the build cache share one directory. All functions block, and raise OSError.

The cache *lends* its directory: that moves into the store, and leaves a symbolic link. If the layer is removed while the link
exists, the directory moves back. Neither move disturbs a running build, and the store never depends on the cache.

Hard links would be simpler, but containers would see them. gzip and cron, for example, refuse files with several links.
"""

import os
from contextlib import suppress
from pathlib import Path

from agent.host.disk import exchange

_LENDER = "swarm-lender"  # beside the layer's files: a link to the directory from which they came


def lend(files: Path, in_store: Path) -> None:
    here, there = files.resolve(), in_store.resolve()
    there.with_name(_LENDER).symlink_to(os.path.relpath(here, there.parent))
    there.symlink_to(os.path.relpath(there, here.parent))
    exchange(here, there)


def lender(in_store: Path) -> Path | None:
    """The link that `lend` left, if it still exists."""
    with suppress(FileNotFoundError):
        link = in_store.parent / in_store.with_name(_LENDER).readlink()
        if link.is_symlink():
            return link
    return None


def return_to_lender(in_store: Path) -> bool:
    """Moves a lent directory back to the build cache. Returns False if no lender wants the files."""
    with suppress(FileNotFoundError):  # the cache is removing its entry
        if link := lender(in_store):
            exchange(link, in_store)
            return True
    return False
