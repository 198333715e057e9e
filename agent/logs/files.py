"""The files of one container's log.

`log` is the file that the monitor writes to. `log.N` are the numbered files, oldest first. The monitor starts a new file
by opening `log.tmp` and renaming it to `log`. So that this deletes nothing, both are also hard links of numbered files.

`log.N.gz` replaces `log.N` when it is complete. If both exist, the plain file counts.
"""

import contextlib
import io
import os
from pathlib import Path
from typing import BinaryIO, NamedTuple

from agent.logs import compressed


class NumberedFile(NamedTuple):
    number: int
    path: Path  # of the plain file, also if only the compressed one exists
    inode: int
    size: int  # uncompressed bytes
    is_compressed: bool = False

    @property
    def compressed_path(self) -> Path:
        return self.path.with_name(f"{self.path.name}.gz")

    def open(self) -> BinaryIO:
        """Opens the uncompressed contents, also if the file was compressed meanwhile. Raises OSError."""
        try:
            return self.path.open("rb", buffering=8192)  # a search reads little at each place; the default is 128 kB
        except FileNotFoundError:
            return io.BufferedReader(compressed.DecompressingReader(io.FileIO(self.compressed_path)))

    def delete(self) -> None:
        self.compressed_path.unlink(missing_ok=True)
        self.path.unlink(missing_ok=True)


def numbered(log: Path, number: int) -> Path:
    return log.with_name(f"{log.name}.{number}")


def draft(log: Path) -> Path:
    """Where rotation writes the replacement of a numbered file."""
    return log.with_name(f"{log.name}.draft")


def numbered_files(log: Path) -> list[NumberedFile]:
    """The numbered files of a log, oldest first. The last ones may be `log` itself and its empty successor."""
    names = (path.name.removesuffix(".gz").rpartition(".") for path in _paths(log))
    numbers = {int(number) for name, _, number in names if name == log.name and number.isdecimal()}
    return [file for number in sorted(numbers) if (file := _numbered_file(log, number))]


def files_with_output(log: Path) -> list[NumberedFile]:
    """The files of a log that are not empty, each once and oldest first.

    The current one has the number 0 if it has none yet."""
    current = status_of(log)  # before the others, so that none of them can be missed
    files = {file.inode: file for file in numbered_files(log) if file.size}
    if current is not None and current.st_size:
        files.setdefault(current.st_ino, NumberedFile(0, log, current.st_ino, current.st_size))
    return list(files.values())


def _numbered_file(log: Path, number: int) -> NumberedFile | None:
    file = NumberedFile(number, numbered(log, number), 0, 0)
    if status := status_of(file.path):
        return file._replace(inode=status.st_ino, size=status.st_size)
    with (
        contextlib.suppress(FileNotFoundError),
        compressed.DecompressingReader(io.FileIO(file.compressed_path)) as reader,
    ):
        return file._replace(inode=os.fstat(reader.fileno()).st_ino, size=reader.size, is_compressed=True)
    return None


def _paths(log: Path) -> list[Path]:
    """All files of the log, also those that a crash has left."""
    try:
        return [log.with_name(name) for name in os.listdir(log.parent) if f"{name}.".startswith(f"{log.name}.")]  # noqa: PTH208
    except FileNotFoundError:
        return []


def status_of(path: Path) -> os.stat_result | None:
    try:
        return path.stat()
    except FileNotFoundError:
        return None


def size_and_time(log: Path) -> tuple[int, float]:
    """The bytes of all files on disk, and the time of the last output. Zeros if there is no log."""
    found = {status.st_ino: status for path in _paths(log) if (status := status_of(path))}.values()
    times = [status.st_mtime for status in found if status.st_size] or [status.st_mtime for status in found]
    return sum(status.st_size for status in found), max(times, default=0.0)


def remove(log: Path) -> None:
    """Removes the log of a container that has exited."""
    for path in _paths(log):
        path.unlink(missing_ok=True)
