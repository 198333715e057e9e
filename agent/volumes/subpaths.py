"""Directories inside volumes, as mounts of containers.

A container that has the whole volume could put a symbolic link in place of such a directory, and another container would then
get a directory of the host. So this module opens each directory without following links, and mounts it at a path that no
container can change. The runtime mounts it from there.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from swarm.errors import NotFound

from agent.host.mounting import bind, unmount
from agent.runtime.interface import BindMount, TmpfsMount

Mounts = Sequence[BindMount | TmpfsMount]


@contextmanager
def pinned_subpaths(mounts: Mounts, volumes: Path, places: Path) -> Iterator[tuple[BindMount | TmpfsMount, ...]]:
    """Returns the mounts. Those of directories inside volumes get a source below `places`. Raises NotFound."""
    release_subpaths(places)
    try:
        yield tuple(
            replace(mount, source=_pinned(mount.source, volumes, places / str(number)))
            if isinstance(mount, BindMount) and volumes in mount.source.parent.parents
            else mount
            for number, mount in enumerate(mounts)
        )
    finally:
        release_subpaths(places)


def release_subpaths(places: Path) -> None:
    """Unmounts everything at `places`. Removes only directories that are empty then: these are mounts of users' data."""
    for place in places.glob("*"):
        unmount(place)
        place.rmdir()
    if places.exists():
        places.rmdir()


def _pinned(source: Path, volumes: Path, place: Path) -> Path:
    name, *parts = source.relative_to(volumes).parts
    with ExitStack() as opened:
        descriptor = os.open(volumes / name, os.O_PATH | os.O_DIRECTORY)
        opened.callback(os.close, descriptor)
        for part in parts:
            try:
                descriptor = os.open(part, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
            except OSError as error:
                raise NotFound(f"the volume {name} has no directory {'/'.join(parts)}: {error.strerror}") from error
            opened.callback(os.close, descriptor)
        place.mkdir(parents=True)
        bind(Path(f"/proc/self/fd/{descriptor}"), place)
    return place
