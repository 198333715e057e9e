"""Finds the files of a new image in the version of it that this node already stores.

A match is only a guess, from sizes and the checksums in tar-split. The digest of the new layer decides.
"""

import os
import stat
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from swarm.rpc.frames import PIECE_BYTES
from swarm.v1.image_peers_pb2 import LayerEntry

from agent.host.mount_calls import open_in_root
from agent.images.storage import layer_archives
from agent.images.storage.layers import Layers, chain

MAX_FILES = 250_000  # each takes about 400 bytes of memory during the transfer


class StoredFile(NamedTuple):
    layer: str
    name: bytes
    size: int


def replaced_layers(layers: Layers, repository: str, diff_ids: Collection[str]) -> list[str]:
    """The layers of the repository's last stored image that the new image, with these `diff_ids`, does not have.

    The last used image is often older, because an update stops the old task after it has started the new one.
    Other repositories do not count, because a peer learns which of its files this node has."""
    versions = [record for record in layers.records() if record.is_of(repository)]
    if not versions:
        return []
    replaced = {layer.id for layer in layers.complete() if layer.diff_id not in diff_ids}
    return [layer for layer in chain(versions[-1].layer, layers.sizes()) if layer in replaced]


class EarlierFiles:
    """The non-empty files of some stored layers. The constructor and the reads block. Call `close` at the end."""

    def __init__(self, layers: Layers, ids: Sequence[str]) -> None:
        self._layers = layers
        self._by_content: dict[int, StoredFile] = {}
        self._opened: dict[tuple[str, bytes], int] = {}  # the last directory; files mostly follow their neighbours
        for layer in ids:
            with suppress(*layer_archives.READ_ERRORS):
                self._index(layer)

    def with_content(self, entry: LayerEntry) -> StoredFile | None:
        file = self._by_content.get(entry.crc)
        return file if file is not None and file.size == entry.size else None

    def read_ahead(self, files: Iterable[StoredFile]) -> None:
        """Lets the disk read the files together. This halves the wait for those that are not in the page cache."""
        for file in files:
            descriptor = self._open(file)
            try:
                os.posix_fadvise(descriptor, 0, PIECE_BYTES, os.POSIX_FADV_WILLNEED)
            finally:
                os.close(descriptor)

    def read(self, file: StoredFile) -> Iterator[bytes]:
        descriptor, left = self._open(file), file.size
        try:
            while left:
                if not (data := os.read(descriptor, min(left, PIECE_BYTES))):
                    raise ValueError(f"the stored file {file.name!r} is too short")
                left -= len(data)
                yield data
        finally:
            os.close(descriptor)

    def _open(self, file: StoredFile) -> int:
        """Opens only regular files inside their layer. Raises OSError and ValueError."""
        parent, _, name = file.name.rpartition(b"/")
        if (file.layer, parent) not in self._opened:
            self.close()
            root = os.open(self._layers.own_files(file.layer), os.O_PATH | os.O_DIRECTORY)
            try:
                self._opened[file.layer, parent] = open_in_root(root, parent or b".", os.O_PATH | os.O_DIRECTORY)
            finally:
                os.close(root)
        directory = self._opened[file.layer, parent]
        status = os.lstat(name, dir_fd=directory)
        if not stat.S_ISREG(status.st_mode) or status.st_size != file.size:
            raise ValueError(f"the stored file {file.name!r} has changed")
        return os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NOATIME, dir_fd=directory)

    def close(self) -> None:
        while self._opened:
            os.close(self._opened.popitem()[1])

    def _index(self, layer: str) -> None:
        found = {}  # by name, because a later entry of an archive replaces an earlier one
        for _, member in layer_archives.headers(self._layers.tar_split(layer)):
            found[member.name] = member
            if len(found) + len(self._by_content) > MAX_FILES:
                return
        for member in found.values():
            if member.size:
                self._by_content[member.crc] = StoredFile(layer, member.name, member.size)
