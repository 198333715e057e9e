"""File operations for the journal (the Raft log on disk) and the Raft snapshots, in one flat directory.

File contents are durable only after `StoredFile.sync`, and file names only after `RaftDirectory.sync`. The simulator
replaces both classes by versions that lose, tear and reorder unsynced writes. Callers allocate space before they write,
so a full disk raises `DiskFull` at a safe moment and never in the middle of a record.
"""

import os
from pathlib import Path
from typing import Protocol

from swarm.basics.errors import ResourceExhausted, is_disk_full
from swarm.host import durable
from swarm.host.paths import is_file


class DiskFull(ResourceExhausted):
    """The disk has no room for another record. The manager refuses writes until space is freed."""


class StoredFile(Protocol):
    """An open file."""

    def read(self, offset: int, length: int) -> bytes: ...

    def write(self, offset: int, data: bytes) -> None: ...

    def allocate(self, size: int) -> None:
        """Allocates zeroed space up to `size` bytes. Raises DiskFull if the disk has no room."""
        ...

    def truncate(self, size: int) -> None: ...

    def size(self) -> int: ...

    def sync(self) -> None: ...

    def close(self) -> None: ...


class RaftDirectory(Protocol):
    """A flat directory."""

    def names(self) -> list[str]: ...

    def open(self, name: str, *, create: bool = False) -> StoredFile: ...

    def rename(self, old: str, new: str) -> None: ...

    def remove(self, name: str) -> None: ...

    def sync(self) -> None: ...


class LocalFile:
    """A file on this host."""

    def __init__(self, path: Path, *, create: bool) -> None:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_TRUNC if create else 0)
        self._path = path
        try:
            self._descriptor = os.open(path, flags, 0o600)
        except OSError as error:  # the disk may have no room for the name or the inode
            raise self._as_disk_full_error(error) from error

    def read(self, offset: int, length: int) -> bytes:
        return os.pread(self._descriptor, length, offset)

    def write(self, offset: int, data: bytes) -> None:
        view = memoryview(data)
        while view:
            try:
                written = os.pwrite(self._descriptor, view, offset)
            except OSError as error:
                raise self._as_disk_full_error(error) from error
            view, offset = view[written:], offset + written

    def allocate(self, size: int) -> None:
        try:
            os.posix_fallocate(self._descriptor, 0, size)
        except OSError as error:
            raise self._as_disk_full_error(error) from error

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def sync(self) -> None:
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _as_disk_full_error(self, error: OSError) -> Exception:
        """DiskFull if `error` means that the disk is full, and otherwise `error` itself."""
        if is_disk_full(error):
            return DiskFull(
                f"the disk that holds {self._path.parent} is full; free some space, and the manager will accept writes again"
            )
        return error


class LocalDirectory:
    """A directory on this host. Created with mode 0700 if it is missing."""

    def __init__(self, path: Path) -> None:
        durable.make_directory(path, 0o700)
        self.path = path

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self.path.iterdir() if is_file(entry))

    def open(self, name: str, *, create: bool = False) -> LocalFile:
        return LocalFile(self.path / name, create=create)

    def rename(self, old: str, new: str) -> None:
        (self.path / old).replace(self.path / new)

    def remove(self, name: str) -> None:
        (self.path / name).unlink(missing_ok=True)

    def sync(self) -> None:
        durable.sync(self.path)
