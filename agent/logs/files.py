"""The files of one container's log.

`log` is the file that the monitor writes to. `log.N` are the numbered files, oldest first. The monitor starts a new file
by opening `log.tmp` and renaming it to `log`. So that this deletes nothing, both are also hard links of numbered files.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import NamedTuple


class NumberedFile(NamedTuple):
    number: int
    path: Path
    inode: int
    size: int


def numbered(log: Path, number: int) -> Path:
    return log.with_name(f"{log.name}.{number}")


def numbered_files(log: Path) -> list[NumberedFile]:
    """Oldest first. The last ones may be `log` itself and its empty successor."""
    found = []
    with contextlib.suppress(FileNotFoundError), os.scandir(log.parent) as entries:
        for entry in entries:
            name, _, number = entry.name.rpartition(".")
            if name == log.name and number.isdecimal() and (status := status_of(Path(entry))):
                found.append(NumberedFile(int(number), Path(entry), status.st_ino, status.st_size))
    return sorted(found)


def status_of(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except FileNotFoundError:
        return None


def size_and_time(log: Path) -> tuple[int, float]:
    """The bytes of all files, and the time of the last output. Zeros if there is no log."""
    sizes = {file.inode: file.size for file in numbered_files(log)}
    current = status_of(log)
    if current is not None:
        sizes[current.st_ino] = current.st_size
    return sum(sizes.values()), current.st_mtime if current else 0.0


def remove(log: Path) -> None:
    """Removes the log of a container that has exited."""
    for path in (*(file.path for file in numbered_files(log)), log):
        path.unlink(missing_ok=True)
