"""Remembers under which digests repositories have the layers that this node has pulled or pushed.

The store keeps no compressed archives, and compressing a layer again gives another digest. Manifests are no source for this,
because a pull does not check what they claim about a layer that it skips. A lost entry only costs an upload.
"""

import json
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarm.host import durable

MAX_BLOBS = 1000


class KnownBlob(NamedTuple):
    """A blob whose gzip data this node has seen to be the layer with `diff_id`."""

    diff_id: str
    digest: str
    size: int
    registry: str
    repository: str


class KnownBlobs:
    """The newest MAX_BLOBS. Both methods block."""

    def __init__(self, file: Path) -> None:
        self._file, self._writing = file, threading.Lock()

    def read(self) -> list[KnownBlob]:
        """The newest come first."""
        try:
            return [KnownBlob(*each) for each in json.loads(self._file.read_bytes())]
        except OSError, ValueError, TypeError:
            return []

    def add(self, blobs: Iterable[KnownBlob]) -> None:
        with self._writing, suppress(OSError):
            newest = list(dict.fromkeys([*blobs, *self.read()]))[:MAX_BLOBS]
            durable.write_atomically(self._file, json.dumps(newest).encode(), synced=False)
