"""Walks the files of a directory that a container may change meanwhile."""

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple


class FoundFile(NamedTuple):
    path: str  # relative to the root
    status: os.stat_result
    directory: os.stat_result


def regular_files(root: Path, is_cancelled: Callable[[], bool] = lambda: False) -> Iterator[FoundFile]:
    """The regular files at or below `root`. It follows no link, and stays on one file system. Raises OSError."""
    try:
        top = root.stat()
    except FileNotFoundError:
        return
    if stat.S_ISREG(top.st_mode):
        yield FoundFile("", top, top)
    directories = [("", top)]
    while directories and not is_cancelled():
        prefix, directory = directories.pop()
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(root / prefix) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    found = entry.stat(follow_symlinks=False)
                    if stat.S_ISDIR(found.st_mode) and found.st_dev == top.st_dev:
                        directories.append((f"{prefix}{entry.name}/", found))
                    elif stat.S_ISREG(found.st_mode):
                        yield FoundFile(prefix + entry.name, found, directory)
