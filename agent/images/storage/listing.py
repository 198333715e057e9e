"""One of the store's two JSON lists, in memory. The file keeps buildah's format.

An entry is parsed once. A change by this process encodes only the changed entries, and does not read the file again.
Threads share a listing, so a `Version` never changes.
"""

import json
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarm.basics.errors import InternalError
from swarm.host import durable

type Entry = dict[str, Any]


@dataclass(frozen=True)
class Version[T]:
    """The entries by their ids, in the order of the file."""

    stamp: object
    texts: dict[str, str]
    items: dict[str, T]
    views: dict[object, Any] = field(default_factory=dict)


class Listing[T]:
    """The methods raise InternalError if the file cannot be read."""

    def __init__(self, path: Path, parse: Callable[[Entry], T]) -> None:
        self._path, self._parse = path, parse
        self._known = Version[T](None, {}, {})
        self._lock = threading.Lock()  # for `_known`; it is not held while the file is written

    def stamp(self) -> object:
        """A value that changes whenever the file does."""
        try:
            status = self._path.stat()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise self._unreadable(error) from error
        return status.st_ino, status.st_mtime_ns, status.st_size

    def current(self) -> Version[T]:
        with self._lock:
            if (stamp := self.stamp()) != self._known.stamp:
                try:
                    self._known = self._read(stamp)
                except (OSError, ValueError, KeyError) as error:
                    raise self._unreadable(error) from error
            return self._known

    def _read(self, stamp: object) -> Version[T]:
        before, found = self._known, Version[T](stamp, {}, {})
        for entry in json.loads(self._path.read_bytes() or b"[]") if stamp else ():
            id_ = entry["id"]
            text = found.texts[id_] = json.dumps(entry)
            found.items[id_] = before.items[id_] if before.texts.get(id_) == text else self._parse(entry)
        return found

    def view[V](self, derive: Callable[[Mapping[str, T]], V]) -> V:
        """Calls `derive` once for each version. Callers must not change the result."""
        version = self.current()
        if derive not in version.views:
            version.views[derive] = derive(version.items)
        result: V = version.views[derive]
        return result

    def entry(self, id_: str) -> Entry:
        return dict(json.loads(self.current().texts[id_]))

    def write(self, entries: Iterable[Entry] = (), removed: Collection[str] = ()) -> None:
        """Adds or replaces entries, and removes others. Hold `lists.locked`. Blocks, and raises OSError."""
        changed = {entry["id"]: entry for entry in entries}
        texts = self.current().texts | {id_: json.dumps(entry) for id_, entry in changed.items()}
        for id_ in removed:
            texts.pop(id_, None)
        if changed or removed:
            durable.write_atomically(self._path, f"[{', '.join(texts.values())}]".encode())
            with self._lock:
                items = self._known.items | {id_: self._parse(entry) for id_, entry in changed.items()}
                for id_ in removed:
                    items.pop(id_, None)
                self._known = Version(self.stamp(), texts, items)

    def parse_again(self, id_: str) -> None:
        """Parses one entry again. Call this when other files have changed that `parse` reads for the entry."""
        with self._lock:
            if (text := (known := self._known).texts.get(id_)) is not None:
                self._known = Version(known.stamp, known.texts, known.items | {id_: self._parse(json.loads(text))})

    def _unreadable(self, error: Exception) -> InternalError:
        if isinstance(error, OSError):
            return InternalError(f"the image store's file {self._path} cannot be read: {error.strerror}")
        return InternalError(f"the image store's file {self._path} cannot be parsed: {error!r}")
