"""Reads the files of /proc and of cgroups that the agent checks regularly. Opening one costs as much as reading it."""

import os
from pathlib import Path

PROC = Path("/proc")
_CHUNK_BYTES = 8192


class KernelFiles:
    """The kernel's files below a directory. Each stays open from its first read until this object is dropped.

    A file about the network stays with the namespace of its first read. Only one thread may read at a time."""

    def __init__(self, directory: Path = PROC) -> None:
        self._directory = os.fspath(directory)
        self._descriptors: dict[str, int] = {}

    def __del__(self) -> None:
        for descriptor in self._descriptors.values():
            os.close(descriptor)

    def read(self, name: str) -> str:
        """The current text of a file, or "" if it cannot be read."""
        if name in self._descriptors:
            try:
                return _text(self._descriptors[name])
            except OSError:  # its cgroup or module was removed, and may be back
                os.close(self._descriptors.pop(name))
        try:
            self._descriptors[name] = os.open(f"{self._directory}/{name}", os.O_RDONLY)
            return _text(self._descriptors[name])
        except OSError:
            return ""


def _text(descriptor: int) -> str:
    data = b""
    while chunk := os.pread(descriptor, _CHUNK_BYTES, len(data)):
        data += chunk
    return data.decode(errors="replace")
