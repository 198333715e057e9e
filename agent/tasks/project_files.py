"""Finds data that a task writes to a path at which its Compose file mounts the project directory, as in `.:/code`.

The swarm omits these mounts, so the data goes to the task's root filesystem and is lost when the task is replaced.
`swarmctl status` warns of that. The search reads the upper directory of the container's overlayfs, which holds only the files
that the task has changed.
"""

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.host.paths import is_dir
from swarm.specs.storage.writers import holds_data, image_volume, is_data_file

from agent.containers.backends import Backends
from agent.containers.container import Container
from agent.host.mount_calls import open_beneath
from agent.runtime.spec.users import path_in_root

INTERVAL = 10.0  # seconds between two scans
MAX_EXAMINED = 10_000  # files in each scan


async def watch_written_project_files(
    container: Container, backends: Backends, paths: Callable[[], Iterable[str]]
) -> AsyncIterator[list[str]]:
    """Scans the container's `paths` repeatedly. Each scan yields a list with one data file per path that the task wrote to."""
    while True:
        with suppress(OSError, SwarmError):  # this must not fail the task
            rootfs, since = await backends.images.mount(container.id), container.view.created_at.seconds
            found = [await asyncio.to_thread(find_written_data_file, rootfs, path, since) for path in list(paths())]
            yield list(filter(None, found))
        await backends.sleep(INTERVAL)


def find_written_data_file(rootfs: Path, path: str, since: float) -> str:
    """The path in the container of a data file below `path` that was written after `since`. Empty if there is none."""
    upper, resolved = rootfs.with_name("upper"), path_in_root(rootfs, path) or rootfs / path.lstrip("/")
    try:
        top = open_beneath(upper if is_dir(upper) else rootfs, str(resolved.relative_to(rootfs)))
    except FileNotFoundError:
        return ""
    try:
        for name, file in islice(_data_files(top, Path(path)), MAX_EXAMINED):
            if stat.S_ISREG(file.st_mode) and file.st_size and file.st_mtime >= since:
                return _decode_path(name)
        return ""
    finally:
        os.close(top)


def _data_files(top: int, path: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Walks the directory tree below `path`, and yields the container path and the `stat` of each file that may hold data.

    `top` is an open descriptor of that directory. No symbolic link is followed, because the container can change links
    meanwhile."""
    for relative, below, names, directory in os.fwalk(dir_fd=top):
        below[:] = sorted(name for name in below if holds_data(image_volume(_decode_path(path / relative / name))))
        for name in sorted(names):
            if is_data_file(_decode_path(inside := path / relative / name)):
                with suppress(FileNotFoundError):
                    yield inside, os.stat(name, dir_fd=directory, follow_symlinks=False)


def _decode_path(path: Path) -> str:
    return os.fsencode(path).decode(errors="replace")
