"""Remembers what was read from the entries of a directory, so that a question about all of them costs one system call."""

import os
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path


class DirectoryCache[T]:
    """For files that only this process changes. It notices by itself which entries come and go. Threads may share it.

    `read` gets the name of an entry that ends with `suffix`. If it returns None, the entry is left out and read again later."""

    def __init__(self, directory: Path, read: Callable[[str], T | None], suffix: str = "") -> None:
        self._directory, self._read, self._suffix = directory, read, suffix
        self._names: list[str] = []
        self._known: dict[str, T] = {}
        self._is_complete = False  # all `_names` are known
        self._lock = threading.Lock()

    def all(self) -> Mapping[str, T]:
        """The values by the sorted names of the entries. Never modify them. Raises OSError."""
        with self._lock:
            names, known = [], self._known
            with suppress(FileNotFoundError, NotADirectoryError):
                names = os.listdir(self._directory)  # noqa: PTH208 – a Path is slow to build
            if names != self._names or not self._is_complete:
                wanted = sorted(name for name in names if name.endswith(self._suffix))
                found = {name: known[name] if name in known else self._read(name) for name in wanted}
                self._known = {name: value for name, value in found.items() if value is not None}
                self._names, self._is_complete = names, len(self._known) == len(found)
            return self._known

    def forget(self, name: str) -> None:
        """Call this after each change of the entry."""
        with self._lock:
            self._known, self._is_complete = dict(self._known), False
            self._known.pop(name, None)

    def clear(self) -> None:
        with self._lock:
            self._known, self._is_complete = {}, False
